//! Trackers when descriptors run out. The limit applies to the whole process, so this test has its own binary.

mod support;

use std::fs;
use std::process::Command;

use journal::retry::RetryPolicy;
use journal::webhook::{WebhookConfig, Webhooks};
use keepalived_conf::model::webhook::Webhooks as Settings;
use keepalived_conf::model::{TrackFile, TrackProcess};
use standfast_notify::event::{NotifyKind, Report, TrackKind, TrackerState};
use standfast_notify::settings::{ScriptCommand, WorkerConfig};
use support::{Harness, entered, instance, script};

#[test]
fn trackers_survive_descriptor_exhaustion() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "1").unwrap();
    let process = fs::read_to_string("/proc/self/comm").unwrap().trim().to_owned();
    let processes = vec![TrackProcess { process, ..TrackProcess::new("p".into()) }];
    let mut config = WorkerConfig { processes, ..WorkerConfig::default() };
    let harness = Harness::start(config.clone());
    assert_eq!(harness.tracker().state, TrackerState::Up);

    lower_descriptor_limit();
    config.files.push(TrackFile { path: file.path().into(), ..TrackFile::new("f".into()) });
    config.limits.queue = 1;
    harness.worker.reload(config.clone());
    // A dropped script shows that the reload, which scans the processes, is over.
    let scripts = vec![script(ScriptCommand::new("/bin/true")); 3];
    harness.worker.notify(entered(&instance("a"), NotifyKind::Master, scripts));
    let report = harness.report();
    assert!(matches!(report, Report::ScriptDropped { .. }), "{report:?}");
    // The failure must reach the caller, so that it can retry.
    let webhooks = WebhookConfig { settings: Settings::default(), retry: RetryPolicy::default() };
    assert!(Webhooks::start(webhooks, file.path().join("progress"), 0).is_err());

    sys::limits::raise_descriptors(u64::MAX).unwrap();
    assert_eq!(harness.tracker().id.kind, TrackKind::File);

    // A file that cannot be opened must not count as 0, which would end a maintenance. Changing its definition forces a
    // read. A tracker with an invalid path needs no descriptor, and shows that the reload is complete.
    lower_descriptor_limit();
    config.files[0].weight.value += 1;
    config.files.push(TrackFile { path: "\0".into(), ..TrackFile::new("next".into()) });
    harness.worker.reload(config);
    let report = harness.tracker();
    sys::limits::raise_descriptors(u64::MAX).unwrap();
    assert_eq!(report.id.name, "next");
    fs::write(&file, "2").unwrap();
    harness.until_tracker("f", TrackerState::Value(2));
}

fn lower_descriptor_limit() {
    let own = format!("--pid={}", std::process::id());
    assert!(Command::new("prlimit").args([&own, "--nofile=3:"]).status().unwrap().success());
}
