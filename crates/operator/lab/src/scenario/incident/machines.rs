//! Incidents on a node: a flapping check, a clock jump, frozen processes.

use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Diagnosis, Scenario, healthy, vrrp, wait_for_election};
use crate::LabError;
use crate::cluster::{Cluster, LIMIT};
use crate::demo::VIP;
use crate::subject::Subject;

/// Fails every other time.
const CHECK: &str = "#!/bin/sh
if [ -e /tmp/failed ]; then rm /tmp/failed; else touch /tmp/failed; echo 'connection refused'; exit 1; fi
";

pub(super) const SCRIPT: Scenario = Scenario {
    name: "script",
    about: "n1 tracks a script that fails every other time.",
    build: |subjects| {
        let script = "vrrp_script chk_web {
    script /etc/keepalived/check
    interval 0.7
    weight -60
    user root
}
";
        let tracks = vrrp(1, 150, "    track_script {\n        chk_web\n    }\n");
        let mut cluster = Cluster::build(2, &subjects, false)?;
        cluster.lab().write(1, "/etc/keepalived/check", "#!/bin/sh\n")?;
        cluster.start(1, &subjects[0].with_standard_config(), &format!("{script}{tracks}"))?;
        cluster.start(2, &subjects[1].with_standard_config(), &vrrp(2, 100, ""))?;
        wait_for_election(&cluster)?;
        Ok(cluster)
    },
    play: |cluster, narrator| {
        let mut since = cluster.lab().now();
        cluster.lab().write(1, "/etc/keepalived/check", CHECK)?;
        for _ in 0..3 {
            since = cluster.wait_holder(2, VIP.into(), since)?;
            since = cluster.wait_holder(1, VIP.into(), since)?;
        }
        narrator.line(&format!("{VIP} has moved to n2 and back three times."))
    },
    diagnoses: &[
        Diagnosis {
            node: 1,
            command: "explain WEB",
            expected: &["chk_web", "is flapping", "connection refused", "find out why"],
        },
        Diagnosis {
            node: 1,
            command: "timeline",
            expected: &["chk_web", "failed", "exited with status 1", "times within"],
        },
        Diagnosis {
            node: 1,
            command: "doctor",
            expected: &["chk_web", "is flapping", "since", "status 1", "Find out why"],
        },
    ],
};

/// The file from which libfaketime reads the clock offset of n1.
const OFFSET: &str = "/etc/faketimerc";

/// Gives n1 a fake wall clock, which can be set without affecting the real machine.
fn install_faketime(cluster: &Cluster) -> Result<(), LabError> {
    let folders =
        ["/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib", "/usr/lib64"];
    let libraries = folders.map(|folder| format!("{folder}/faketime/libfaketimeMT.so.1"));
    let library = libraries.into_iter().find(|path| Path::new(path).is_file());
    let library = library.ok_or(LabError::NotInstalled("libfaketime (Debian: faketime)"))?;
    cluster.lab().write(1, OFFSET, "+0\n")?;
    cluster.lab().write(1, "/etc/ld.so.preload", &format!("{library}\n"))
}

/// Makes a daemon reread the offset on every call, and keep the real monotonic clocks.
fn with_faketime(subject: &Subject) -> Subject {
    let names = ["FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC"];
    let environment = names.map(|name| (name.to_owned(), "1".to_owned())).to_vec();
    Subject { environment, ..subject.with_standard_config() }
}

pub(super) const CLOCK: Scenario = Scenario {
    name: "clock",
    about: "The nodes sign their adverts (auth_hmac). The clock of n1 jumps by an hour.",
    build: |subjects| {
        let key = "    auth_hmac {\n        key 1 0123456789abcdef0123456789abcdef\n    }\n";
        let mut cluster = Cluster::build(2, &subjects, false)?;
        install_faketime(&cluster)?;
        cluster.start(1, &with_faketime(subjects[0]), &vrrp(1, 150, key))?;
        cluster.start(2, &subjects[1].with_standard_config(), &vrrp(2, 100, key))?;
        wait_for_election(&cluster)?;
        Ok(cluster)
    },
    play: |cluster, narrator| {
        let since = cluster.lab().now();
        cluster.lab().write(1, OFFSET, "+1h\n")?;
        cluster.wait_holder(2, VIP.into(), since)?;
        narrator.line("Each node now rejects the other's adverts: both are MASTER.")
    },
    diagnoses: &[
        Diagnosis { node: 1, command: "explain WEB", expected: &["clock", "NTP"] },
        Diagnosis {
            node: 1,
            command: "timeline",
            expected: &["the clock was set forward by 60 min", "auth_hmac", "NTP"],
        },
        Diagnosis { node: 1, command: "doctor", expected: &["since", "clock", "NTP"] },
        Diagnosis { node: 2, command: "explain WEB", expected: &["3600 s from our clock", "NTP"] },
        Diagnosis { node: 2, command: "timeline", expected: &["s from our clock", "NTP"] },
        Diagnosis { node: 2, command: "doctor", expected: &["since", "s from our clock", "NTP"] },
    ],
};

pub(super) const FROZEN: Scenario = Scenario {
    name: "frozen",
    about: "n1 is MASTER. Its processes are stopped (SIGSTOP), as by a debugger or a hypervisor.",
    build: healthy,
    play: |cluster, narrator| {
        let since = cluster.lab().now();
        signal_all(cluster, Signal::SIGSTOP)?;
        cluster.wait_holder(2, VIP.into(), since)?;
        narrator.line("n2 has taken over. n1 is frozen and still has the address too.")
    },
    diagnoses: &[
        Diagnosis { node: 1, command: "explain WEB", expected: &["is suspended", "kill -CONT"] },
        Diagnosis {
            node: 2,
            command: "explain WEB",
            expected: &["198.51.100.1", "has stopped sending adverts", "standfast status"],
        },
        Diagnosis {
            node: 2,
            command: "doctor",
            expected: &["198.51.100.1", "has stopped sending adverts", "standfast status"],
        },
        Diagnosis {
            node: 2,
            command: "timeline",
            expected: &["MASTER because no advert was received from the master 198.51.100.1"],
        },
    ],
};

pub(super) const AWAKE: Scenario = Scenario {
    name: "awake",
    about: "n1 is paused again, but only briefly, as for a VM snapshot.",
    build: healthy,
    play: |cluster, narrator| {
        let since = cluster.lab().now();
        signal_all(cluster, Signal::SIGSTOP)?;
        cluster.wait_holder(2, VIP.into(), since)?;
        signal_all(cluster, Signal::SIGCONT)?;
        let backup_line =
            cluster.program(2, "keepalived")?.wait_line("Entering BACKUP", since, LIMIT);
        backup_line.ok_or_else(|| cluster.timeout_error("n2 yields"))?;
        narrator.line("n2 took over, and returned the address when n1 resumed.")
    },
    diagnoses: &[
        Diagnosis {
            node: 1,
            command: "timeline",
            expected: &["stalled for", "suspended", "hypervisor"],
        },
        Diagnosis {
            node: 1,
            command: "explain WEB",
            expected: &["stalled for", "ago", "hypervisor"],
        },
        Diagnosis { node: 1, command: "doctor", expected: &["stalled for", "ago", "hypervisor"] },
    ],
};

/// Sends a signal to all processes of n1's daemon.
fn signal_all(cluster: &Cluster, signal: Signal) -> Result<(), LabError> {
    for pid in cluster.program(1, "keepalived")?.tree() {
        let _ = kill(Pid::from_raw(pid), signal);
    }
    Ok(())
}
