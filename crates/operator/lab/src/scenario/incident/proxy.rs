//! Incidents behind the virtual IP: slow servers, expired certificates, a proxy out of file
//! descriptors.

use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use super::{Diagnosis, Scenario};
use crate::cluster::Cluster;
use crate::subject::Subject;
use crate::visitor::Browser;
use crate::{LabError, demo};

/// A certificate for www.example.com that was valid only in 2024, with its key.
const EXPIRED: &str = include_str!("expired.pem");
const CERTIFICATE: &str = "/etc/haproxy/site.pem";

/// The proxy of n1.
const PROXY: &str = "global
    log stdout format raw daemon
defaults
    mode http
    log global
    option httplog
    timeout connect 1s
    timeout client 60s
    timeout server 200ms
    retries 0
frontend web
    bind :80
    default_backend app
backend app
    server web1 198.51.100.2:80
";

/// Two hosts: n1 has the proxy, and n2 its server.
fn pair(subjects: [&Subject; 2], proxy: &str, server: &str) -> Result<Cluster, LabError> {
    let proxies = [subjects[0].proxy()?, subjects[1].proxy()?];
    let mut cluster = Cluster::build(2, &[&proxies[0], &proxies[1]], false)?;
    for number in [1, 2] {
        cluster.lab().write(number, CERTIFICATE, EXPIRED)?;
    }
    cluster.start(2, &proxies[1], server)?;
    cluster.start(1, &proxies[0], proxy)?;
    Ok(cluster)
}

/// Requests some pages from n1 and checks that all requests fail.
fn expect_failed_requests(cluster: &Cluster) -> Result<(), LabError> {
    let pages = cluster.lab().client().run(|| {
        let mut browser = Browser::new(([198, 51, 100, 1], 80).into());
        (0..5).map(|_| browser.page()).collect::<Vec<_>>()
    });
    match pages.into_iter().find_map(Result::ok) {
        Some(page) => {
            Err(cluster.timeout_error(&format!("the client's request fails, but it got {page:?}")))
        }
        None => Ok(()),
    }
}

/// Clients that send requests until the lab stops.
const REQUEST_LOOP: &str = "for i in 1 2 3 4; do
    while :; do curl -s -m 2 http://198.51.100.1/; done >/dev/null 2>&1 </dev/null &
done";

pub(super) const SLOW: Scenario = Scenario {
    name: "slow",
    about: "n1 has a proxy. The application on n2 accepts requests but never responds.",
    build: |subjects| {
        let busy = demo::WEB
            .replace("http-request return", "timeout tarpit 60s\n    http-request tarpit #");
        pair(subjects, PROXY, &busy)
    },
    play: |cluster, narrator| {
        expect_failed_requests(cluster)?;
        cluster.lab().client().run_with_input(&["sh", "-c", REQUEST_LOOP], "")?;
        narrator.line("Clients get status 504.")
    },
    diagnoses: &[
        Diagnosis {
            node: 1,
            command: "timeline",
            expected: &["failed with a 5xx status", "did not respond in time", "slow queries"],
        },
        Diagnosis {
            node: 1,
            command: "explain app/web1",
            expected: &["did not respond in time", "504", "slow queries"],
        },
        Diagnosis {
            node: 1,
            command: "explain app",
            expected: &["web1", "did not respond in time", "slow queries"],
        },
        Diagnosis {
            node: 1,
            command: "explain sH--",
            expected: &["did not respond in time", "timeout server"],
        },
        Diagnosis {
            node: 1,
            command: "doctor",
            expected: &["app/web1", "did not respond in time", "since", "slow queries"],
        },
    ],
};

pub(super) const CERTIFICATES: Scenario = Scenario {
    name: "certificate",
    about: "n1 has a proxy whose certificate has expired.",
    build: |subjects| {
        let secure = format!("    bind :80\n    bind :443 ssl crt {CERTIFICATE}\n");
        pair(subjects, &PROXY.replace("    bind :80\n", &secure), demo::WEB)
    },
    play: |cluster, narrator| {
        let client = cluster.lab().client();
        client.write("/run/ca.pem", EXPIRED)?;
        for _ in 0..4 {
            client.output(&["curl", "-sS", "--cacert", "/run/ca.pem", "https://198.51.100.1/"])?;
        }
        narrator.line("Browsers refuse to connect.")
    },
    diagnoses: &[
        Diagnosis {
            node: 1,
            command: "explain web",
            expected: &["refuse the certificate", "expired"],
        },
        Diagnosis {
            node: 1,
            // The proxy logged it at startup.
            command: "timeline --since 1h",
            expected: &["site.pem", "the certificate has expired", "renew it"],
        },
        Diagnosis {
            node: 1,
            command: "doctor",
            expected: &["site.pem expired", "handshakes fail"],
        },
    ],
};

pub(super) const SERVER_CERTIFICATE: Scenario = Scenario {
    name: "server-certificate",
    about: "n1 has a proxy. The certificate of the server behind it has expired.",
    build: |subjects| {
        let verified = format!("198.51.100.2:443 ssl verify required ca-file {CERTIFICATE}");
        let secure = format!("bind :443 ssl crt {CERTIFICATE}");
        pair(
            subjects,
            &PROXY.replace("198.51.100.2:80", &verified),
            &demo::WEB.replace("bind :80", &secure),
        )
    },
    play: |cluster, narrator| {
        expect_failed_requests(cluster)?;
        narrator.line("Clients get status 503.")
    },
    diagnoses: &[
        Diagnosis {
            node: 1,
            command: "explain app/web1",
            expected: &["its certificate has expired", "renewed"],
        },
        Diagnosis {
            node: 1,
            command: "doctor",
            expected: &["app/web1", "its certificate has expired", "since", "renewed"],
        },
    ],
};

/// A limit on open files that is far too low.
const DESCRIPTORS: usize = 64;

pub(super) const OUT_OF_DESCRIPTORS: Scenario = Scenario {
    name: "descriptors",
    about: "n1 has a proxy with a limit of 64 open files, and many clients.",
    build: |subjects| pair(subjects, PROXY, demo::WEB),
    play: |cluster, narrator| {
        // The effect of a unit file without LimitNOFILE=, scaled down to fewer clients.
        for worker in cluster.program(1, "haproxy")?.roles() {
            let limit = format!("--nofile={DESCRIPTORS}:{DESCRIPTORS}");
            // Run outside the machine, where this pid is valid.
            let set = Command::new("prlimit").args(["--pid", &worker.to_string(), &limit]).status();
            set.map_err(|source| LabError::Io { what: "run prlimit".into(), source })?;
        }
        open_idle_connections(cluster);
        narrator.line("New clients cannot connect.")
    },
    diagnoses: &[
        Diagnosis {
            node: 1,
            command: "timeline",
            expected: &["Too many open files", "LimitNOFILE"],
        },
        Diagnosis {
            node: 1,
            command: "explain web",
            expected: &["no file descriptors left", "LimitNOFILE"],
        },
        Diagnosis { node: 1, command: "doctor", expected: &["descriptors", "LimitNOFILE"] },
    ],
};

pub(super) const MAXCONN: Scenario = Scenario {
    name: "maxconn",
    about: "n1 has a proxy with a small maxconn, and many clients.",
    build: |subjects| {
        pair(subjects, &PROXY.replace("global\n", "global\n    maxconn 50\n"), demo::WEB)
    },
    play: |cluster, narrator| {
        open_idle_connections(cluster);
        narrator.line("New clients hang.")
    },
    diagnoses: &[
        Diagnosis {
            node: 1,
            command: "timeline",
            expected: &["maxconn 50 reached", "new clients wait"],
        },
        Diagnosis {
            node: 1,
            command: "explain web",
            expected: &["no more connections", "maxconn"],
        },
        Diagnosis { node: 1, command: "doctor", expected: &["no more connections", "maxconn"] },
    ],
};

/// Opens many connections that each send an incomplete request.
fn open_idle_connections(cluster: &Cluster) {
    cluster.lab().client().run(|| {
        for _ in 0..2 * DESCRIPTORS {
            let address = ([198, 51, 100, 1], 80).into();
            let connected = TcpStream::connect_timeout(&address, Duration::from_secs(1));
            // The listen backlog is full too.
            let Ok(mut client) = connected else { break };
            let _ = client.write_all(b"GET / HTTP/1.1\r\n");
            // Keep the connection open until the lab stops.
            std::mem::forget(client);
        }
    });
}
