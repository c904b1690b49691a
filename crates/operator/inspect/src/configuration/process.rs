//! Reads a haproxy.cfg as a running proxy would at a reload: with its variables, its directory and its options.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use control::inputs::LoadedConfiguration;
use findings::files::ReadError;
use haproxy_cfg::{Environment, Options, PassphraseCommand};

/// What a reload takes from the running process, and not from the files.
#[derive(Debug)]
pub struct Process {
    directory: PathBuf,
    pub(super) options: Options,
    /// `None` if the variables cannot be read. Those of this process and of the service are used then.
    variables: Option<BTreeMap<String, String>>,
}

impl Process {
    pub(crate) fn of(proxy: &LoadedConfiguration) -> Self {
        let reader =
            if proxy.master_worker { sys::process::parent_of(proxy.pid) } else { Some(proxy.pid) };
        let text = reader.and_then(|pid| std::fs::read(format!("/proc/{pid}/environ")).ok());
        let variables = text.map(|text| {
            let text = sample::raw::hide(&text);
            let all = text.split('\0').filter_map(|it| it.split_once('='));
            all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        });
        let options = Options {
            directory: Some(proxy.directory.clone()),
            local_peer: proxy.local_peer.clone(),
            master_worker: proxy.master_worker,
            ignore_unresolved: proxy.ignore_unresolved,
            ..Options::default()
        };
        Self { directory: proxy.directory.clone(), options, variables }
    }
}

/// An environment as a [`Process`] sees it.
pub(super) struct InProcess<'a> {
    pub(super) process: &'a Process,
    pub(super) outer: &'a dyn Environment,
    /// The configuration files, which are named relative to our own directory.
    pub(super) named: &'a [PathBuf],
}

impl InProcess<'_> {
    fn resolve(&self, path: &Path) -> PathBuf {
        match self.named.iter().any(|it| it == path) {
            true => path.to_owned(),
            false => self.process.directory.join(path),
        }
    }
}

impl Environment for InProcess<'_> {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        self.outer.read(&self.resolve(path))
    }

    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        let entries = self.outer.folder(&self.resolve(path))?;
        Some(entries.iter().filter_map(|it| it.file_name()).map(|it| path.join(it)).collect())
    }

    fn variable(&self, name: &str) -> Option<String> {
        match &self.process.variables {
            Some(variables) => variables.get(name).cloned(),
            None => self.outer.variable(name),
        }
    }

    fn user(&self, name: &str) -> Option<u32> {
        self.outer.user(name)
    }

    fn group(&self, name: &str) -> Option<u32> {
        self.outer.group(name)
    }

    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        self.outer.addresses(host)
    }

    fn host_name(&self) -> String {
        self.outer.host_name()
    }

    fn passphrase(&self, command: &PassphraseCommand, key: &Path) -> Result<Vec<u8>, String> {
        self.outer.passphrase(command, &self.resolve(key))
    }

    fn has_namespace(&self, name: &str) -> bool {
        self.outer.has_namespace(name)
    }

    fn seconds(&self) -> Option<i64> {
        self.outer.seconds()
    }
}
