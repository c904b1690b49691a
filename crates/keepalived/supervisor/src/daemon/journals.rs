//! Locates the journals and the store of overrides, and starts the processes that access them for unprivileged roles.

use std::ffi::OsString;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use control::journal::OVERRIDES;
use control::supervisor::fd;
use process::{ROLE_WORD, SIGKILL};
use sys::process::Command;

use super::Supervisor;
use super::settings::{Settings, moved_for};
use crate::journal_reader::JOURNAL_READER_WORD;
use crate::options::Options;
use crate::override_store::{OVERRIDE_SENDER_WORD, OVERRIDE_STORE_WORD};

/// Maximum number of helper processes, more than the console has clients. One that waits for a disk outlives its
/// request, and takes a descriptor of the supervisor.
pub(super) const MAX_READERS: usize = 160;

/// The journal of a role. Each daemon on a machine has its own, named like its other files. With a custom pid file, the
/// journals are in its directory, unless that is emptied at each boot.
pub(super) fn path(options: &Options, settings: &Settings, role: &str) -> PathBuf {
    let part = |name: Option<&str>| name.map(|it| format!("_{it}")).unwrap_or_default();
    let Some(pid) = &options.pid_file else {
        let suffix = part(settings.instance.as_deref()) + &part(settings.namespace_with(options));
        return journal::path(&journal::directory(), role, &suffix);
    };
    let name = pid.file_stem().unwrap_or_default().to_string_lossy();
    let is_lost_at_boot = ["/run", "/var/run", "/tmp"].iter().any(|root| pid.starts_with(root));
    let beside = pid.parent().filter(|_| !is_lost_at_boot).map(Path::to_owned);
    let directory = beside.unwrap_or_else(journal::directory);
    let namespace =
        settings.namespace_with(options).filter(|it| moved_for(Some(it), pid).is_some());
    journal::path(&directory, &format!("{}{name}{}.", folders(pid), part(namespace)), role)
}

/// The directories that distinguish a pid file in /run from others of the same name, each followed by `_`. Those in /tmp
/// are left out: they may be new at each start, so journals would accumulate.
fn folders(pid: &Path) -> String {
    let roots = ["/run/keepalived", "/var/run/keepalived", "/run", "/var/run"];
    let below = roots.iter().find_map(|root| pid.parent()?.strip_prefix(root).ok());
    below.into_iter().flatten().map(|folder| folder.to_string_lossy().into_owned() + "_").collect()
}

impl Supervisor {
    /// Starts a process that reads the journals, and returns the connection to it. `None`: too many are running.
    pub(super) fn read_journals(&mut self) -> io::Result<Option<UnixStream>> {
        let journals = [OVERRIDES, "failover", "balancer"];
        let journals = journals.map(|it| path(&self.options, &self.settings, it).into());
        self.connect_helper(JOURNAL_READER_WORD, &journals)
    }

    /// The same for a process that changes the store of overrides.
    pub(super) fn open_override_store(&mut self) -> io::Result<Option<UnixStream>> {
        self.connect_helper(OVERRIDE_STORE_WORD, &self.override_arguments())
    }

    /// Starts a process that sends the overrides to this proxy.
    pub(super) fn start_override_sender(&mut self, proxy: UnixStream) -> io::Result<bool> {
        self.start_helper(OVERRIDE_SENDER_WORD, &self.override_arguments(), proxy)
    }

    fn override_arguments(&self) -> [OsString; 3] {
        let (path, socket) = self.override_store();
        let name = self.settings.router_id.clone().unwrap_or_else(sys::users::host_name);
        [path.into(), socket.into(), name.into()]
    }

    /// The store of overrides, which is named like a journal, and the API socket of this daemon.
    pub(super) fn override_store(&self) -> (PathBuf, PathBuf) {
        let journal = path(&self.options, &self.settings, OVERRIDES);
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        (absolute(journal.with_extension("json")), absolute(self.paths.api.clone()))
    }

    fn connect_helper(&mut self, word: &str, args: &[OsString]) -> io::Result<Option<UnixStream>> {
        let (ours, theirs) = UnixStream::pair()?;
        Ok(self.start_helper(word, args, theirs)?.then_some(ours))
    }

    /// Starts a process that serves `client`. `false`: too many are running.
    fn start_helper(
        &mut self,
        word: &str,
        args: &[OsString],
        client: UnixStream,
    ) -> io::Result<bool> {
        if self.lookups.abandoned().len() >= MAX_READERS {
            return Ok(false);
        }
        let child = Command::itself()
            .args([ROLE_WORD, word])
            .args(args)
            .descriptor(client.into(), fd::CHANNEL)
            .die_with_parent(SIGKILL)
            .block_all_signals()
            .spawn()
            .map_err(io::Error::other)?;
        self.lookups.reap_later(child);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_daemon_has_its_own_journals() {
        let (mut options, mut settings) = (Options::default(), Settings::default());
        let name = |options: &Options, settings: &Settings| {
            let path = path(options, settings, "failover");
            path.file_name().unwrap().to_str().unwrap().to_owned()
        };
        assert_eq!(name(&options, &settings), "failover.journal");
        settings.instance = Some("blue".into());
        settings.namespace = Some("net".into());
        assert_eq!(name(&options, &settings), "failover_blue_net.journal");
        options.pid_file = Some("/run/other.pid".into());
        assert_eq!(name(&options, &settings), "other.failover.journal");
        assert!(path(&options, &settings, "failover").starts_with(journal::directory()));
        options.pid_file = Some("/run/keepalived/k.pid".into());
        assert_eq!(name(&options, &settings), "k_net.failover.journal");
        for pid in ["/run/a/k.pid", "/var/run/keepalived/a/k.pid"] {
            options.pid_file = Some(pid.into());
            assert_eq!(name(&options, &settings), "a_k.failover.journal");
        }
        options.pid_file = Some("/srv/lb/k.pid".into());
        let beside = Path::new("/srv/lb/k.balancer.journal");
        assert_eq!(path(&options, &settings, "balancer"), beside);
    }
}
