//! A node of the pair, as its administrator sees it: the installed binary, two services and the timeline.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use lab::Namespace;
use lab::cluster::Cluster;
use lab::daemon::Daemon;
use serde_json::{Map, Value};

use crate::upgrade::LIMIT;
use crate::upgrade::servers::Webhooks;

/// The path from which the lab starts the program.
const PROGRAM: &str = "/run/lab/standfast";

/// Journal entries by role, each list in the order of its journal.
pub(crate) type Entries = BTreeMap<String, Vec<Value>>;

/// Groups journal entries by their role.
pub(crate) fn by_role(entries: impl IntoIterator<Item = Value>) -> Entries {
    let mut roles = Entries::new();
    for entry in entries {
        roles.entry(entry["role"].as_str().expect("a role").to_owned()).or_default().push(entry);
    }
    roles
}

/// A copy of a binary on one node. It stays open, so that no other file can get its inode number.
pub(crate) struct Binary(File);

impl Binary {
    /// Installs `source` as a package manager does: under another name first, then by a rename.
    pub(crate) fn install(machine: &Namespace, source: &Path) -> Self {
        let path = machine.outer_path(PROGRAM);
        let temporary = path.with_extension("new");
        fs::copy(source, &temporary).expect("the binary is copied");
        fs::rename(&temporary, &path).expect("the binary is renamed");
        Self(File::open(path).expect("the binary is installed"))
    }

    /// The processes that run this file, in ascending order.
    pub(crate) fn processes(&self) -> Vec<i32> {
        let own = self.0.metadata().expect("an open file");
        let runs_it = |pid: &i32| {
            fs::metadata(format!("/proc/{pid}/exe"))
                .is_ok_and(|exe| (exe.dev(), exe.ino()) == (own.dev(), own.ino()))
        };
        let entries = fs::read_dir("/proc").expect("/proc is mounted").flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut pids: Vec<i32> = pids.filter(runs_it).collect();
        pids.sort_unstable();
        pids
    }
}

/// A node on which both services run.
pub(crate) struct Node<'a> {
    pub(crate) machine: &'a Namespace,
    pub(crate) daemon: &'a Daemon,
    pub(crate) proxy: &'a Daemon,
    /// The receiver of its events.
    pub(crate) webhooks: &'a Webhooks,
}

impl<'a> Node<'a> {
    pub(crate) fn new(cluster: &'a Cluster, number: usize, webhooks: &'a Webhooks) -> Self {
        let service = |name| cluster.program(number, name).expect("the service was started");
        let machine = cluster.lab().node(number);
        Self { machine, daemon: service("keepalived"), proxy: service("haproxy"), webhooks }
    }

    /// Its `router_id`.
    pub(crate) fn name(&self) -> &str {
        self.machine.name()
    }

    /// Runs a command of the installed binary, which must succeed, and returns its output.
    pub(crate) fn standfast(&self, arguments: &str) -> String {
        let output = self.machine.command(&format!("{PROGRAM} {arguments}"));
        output.unwrap_or_else(|error| panic!("{error}"))
    }

    /// The events of its services, as the installed binary reads them.
    pub(crate) fn timeline(&self) -> Entries {
        let lines = self.standfast("timeline --json");
        let mut roles = by_role(lines.lines().map(|line| {
            let mut entry: Map<String, Value> = serde_json::from_str(line).expect("a JSON object");
            // Release 0.1.0 omits the format version, which means 1.
            entry.entry("format").or_insert(1.into());
            Value::Object(entry)
        }));
        // No release has posted the events of commands.
        roles.retain(|role, _| !["apply", "overrides"].contains(&role.as_str()));
        roles
    }

    /// Waits until the proxy logs `text` after `since`.
    pub(crate) fn wait_proxy_log(&self, text: &str, since: Duration) {
        let line = self.proxy.wait_line(text, since, LIMIT);
        assert!(line.is_some(), "the proxy of {} did not log {text:?}", self.name());
    }

    /// Does what `systemctl reload standfast-proxy` does, and waits for the result.
    pub(crate) fn reload_proxy(&self) {
        let since = self.proxy.now();
        self.proxy.reload();
        self.wait_proxy_log("Loading success", since);
    }
}
