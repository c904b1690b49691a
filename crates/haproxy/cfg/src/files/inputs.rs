//! The inventory of a configuration: every file and directory that loading it has read or looked for. All reads pass
//! through the overlay, which records them here, so a new keyword needs no code to be listed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use findings::files::ReadError;

use crate::{Config, Environment, Memory, Options};

/// A SHA-256 digest.
pub type Digest = [u8; 32];

/// What a file is used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// haproxy.cfg, or one of its parts.
    Configuration,
    /// A map, or the patterns of an ACL.
    Patterns,
    /// A certificate, usually with its key, or its issuers.
    Certificate,
    /// A private key or another secret in its own file.
    Key,
    /// An OCSP response.
    Ocsp,
    /// `crt-list`
    CertificateList,
    /// `ca-file`, `crl-file`
    Trust,
    /// An error page or another response body.
    Page,
    /// A Lua script, or a file that it loads.
    Lua,
    /// Saved server states or counters.
    State,
    /// A file of the host, such as `/etc/resolv.conf` or the system's CAs.
    System,
    /// Any other file.
    #[default]
    Other,
}

/// A file or directory of the inventory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    /// Its use. For a directory, that of its files.
    pub kind: Kind,
    /// Whether it is a directory. The files that were read from it are listed too.
    pub is_directory: bool,
    /// The digest of the content, or of the names in a directory. `None`: it is optional and was not there.
    pub digest: Option<Digest>,
    /// The running proxy produces it: an ACME certificate or account key, or saved state.
    pub is_generated: bool,
}

/// The inventory of a configuration.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// The base of relative paths.
    pub directory: PathBuf,
    /// The files by absolute path. Symbolic links are not resolved.
    pub files: BTreeMap<PathBuf, Input>,
    /// The paths of maps and ACL files, by their name in the runtime API.
    pub lists: BTreeMap<String, PathBuf>,
    /// The options that it was loaded with.
    pub options: Options,
    /// The files and directories that it was loaded from.
    pub(crate) paths: Vec<PathBuf>,
    /// The inherited variables that were read, the host name and the recorded version.
    pub(crate) environment: Memory,
}

/// The digest that a file or directory would have in the inventory if it were loaded now.
pub fn current_digest(path: &Path, kind: Kind, environment: &dyn Environment) -> Option<Digest> {
    match environment.read(path) {
        Err(ReadError::Directory) => Some(directory_digest(&environment.folder(path)?, kind)),
        content => content.ok().map(|it| sha256(&it)),
    }
}

pub fn sha256(content: &[u8]) -> Digest {
    let mut bytes = Digest::default();
    bytes.copy_from_slice(digest(&SHA256, content).as_ref());
    bytes
}

/// Covers only the entries that would be loaded, so an editor's backup file changes nothing.
fn directory_digest(entries: &[PathBuf], kind: Kind) -> Digest {
    let is_loaded = |entry: &&PathBuf| match kind {
        Kind::Configuration => crate::is_read_from_folder(entry),
        Kind::Trust | Kind::System => crate::tls::is_ca_entry(entry),
        _ => !crate::tls::is_hidden(entry),
    };
    let names = entries.iter().filter(is_loaded).filter_map(|it| it.file_name());
    sha256(&names.map(std::ffi::OsStr::as_encoded_bytes).collect::<Vec<_>>().join(&0))
}

/// Builds the inventory while a configuration is loaded.
#[derive(Default)]
pub(crate) struct Collector {
    kind: Cell<Kind>,
    files: RefCell<BTreeMap<PathBuf, Input>>,
    lists: RefCell<BTreeMap<String, PathBuf>>,
    environment: RefCell<Memory>,
}

/// Restores the previous kind when it is dropped.
#[must_use]
pub(crate) struct KindGuard<'a>(&'a Cell<Kind>, Kind);

impl Drop for KindGuard<'_> {
    fn drop(&mut self) {
        self.0.set(self.1);
    }
}

impl Collector {
    /// Files that are first read while the guard exists have this kind.
    pub(crate) fn reading(&self, kind: Kind) -> KindGuard<'_> {
        KindGuard(&self.kind, self.kind.replace(kind))
    }

    pub(crate) fn file(&self, path: &Path, content: &Result<Vec<u8>, ReadError>) {
        // The host's files are searched in several locations.
        let is_search = content.is_err() && self.kind.get() == Kind::System;
        if !is_search && *content != Err(ReadError::Directory) && path != Path::new("/dev/null") {
            self.add(path, false, || content.as_deref().ok().map(sha256));
        }
    }

    pub(crate) fn directory(&self, path: &Path, entries: &[PathBuf]) {
        self.add(path, true, || Some(directory_digest(entries, self.kind.get())));
    }

    /// Records an inherited variable.
    pub(crate) fn variable(&self, name: &str, value: &str) {
        self.environment.replace(self.environment.take().with_variable(name, value));
    }

    /// Records the version that applies if no variable names one.
    pub(crate) fn version(&self, version: &str) {
        self.environment.replace(self.environment.take().with(crate::VERSION_RECORD, version));
    }

    pub(crate) fn host_name(&self, name: String) {
        self.environment.borrow_mut().host_name = Some(name);
    }

    /// Records the file of a map or an ACL.
    pub(crate) fn list(&self, name: &str, path: PathBuf) {
        self.lists.borrow_mut().entry(name.to_owned()).or_insert(path);
    }

    fn add(&self, path: &Path, is_directory: bool, digest: impl FnOnce() -> Option<Digest>) {
        let (mut files, kind) = (self.files.borrow_mut(), self.kind.get());
        if !files.contains_key(path) {
            let is_generated = kind == Kind::State;
            files.insert(path.into(), Input { kind, is_directory, digest: digest(), is_generated });
        }
    }

    /// `directory` is the base of relative paths.
    pub(crate) fn finish(&self, config: &Config, directory: PathBuf) -> Inputs {
        let mut files = self.files.take();
        let certificates =
            config.managed.iter().map(|it| &it.file).chain(config.other_paths.keys());
        for path in certificates.chain(config.acme_cas.iter().map(|it| &it.account_file)) {
            files.entry(path.clone()).and_modify(|it| it.is_generated = true);
        }
        // Collecting the components removes `.` and repeated slashes.
        let absolute = |path: PathBuf| directory.join(path).components().collect::<PathBuf>();
        let files = files.into_iter().map(|(path, input)| (absolute(path), input)).collect();
        let lists = self.lists.take().into_iter().map(|(name, path)| (name, absolute(path)));
        let (lists, environment) = (lists.collect(), self.environment.take());
        Inputs { lists, files, directory, environment, ..Inputs::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "global\n server-state-file /state\n h1-case-adjust-file /case
listen a\n mode http\n bind :80\n load-server-state-from-file global\n errorfile 503 page
 http-request deny if { src -f /deny.acl } || { path,map(opt@/absent.map) -m found }\n";

    fn files() -> Memory {
        Memory::new()
            .with("/conf/a.cfg", TEXT)
            .with("/case", "abc")
            .with("/state", "1\n")
            .with("/deny.acl", "192.0.2.1\n")
            .with("page", "HTTP/1.0 503 No\r\n\r\n")
    }

    fn inventory(files: &Memory) -> BTreeMap<PathBuf, Input> {
        let options = Options { directory: Some("/base".into()), ..Options::default() };
        let loaded = crate::load(&["/conf".into()], &options, files);
        loaded.config.expect("the configuration is valid").inputs.files.clone()
    }

    #[test]
    fn every_file_is_listed_with_its_kind() {
        let all = inventory(&files());
        let listed = all.iter().map(|(path, it)| {
            (path.to_str().unwrap(), it.kind, it.digest.is_some(), it.is_generated)
        });
        let expected = [
            ("/absent.map", Kind::Patterns, false, false),
            ("/base/page", Kind::Page, true, false),
            ("/case", Kind::Other, true, false),
            ("/conf", Kind::Configuration, true, false),
            ("/conf/a.cfg", Kind::Configuration, true, false),
            ("/deny.acl", Kind::Patterns, true, false),
            ("/state", Kind::State, true, true),
        ];
        assert_eq!(listed.collect::<Vec<_>>(), expected);
        // The test vector of FIPS 180-4.
        assert_eq!(all[Path::new("/case")].digest.unwrap()[..4], [0xba, 0x78, 0x16, 0xbf]);
    }

    #[test]
    fn current_digest_differs_only_after_a_relevant_change() {
        let loaded = inventory(&files());
        let changed = |now: Memory| -> Vec<&str> {
            let all = loaded.iter().filter(|(path, _)| !path.starts_with("/base"));
            all.filter(|(path, it)| current_digest(path, it.kind, &now) != it.digest)
                .map(|(path, _)| path.to_str().unwrap())
                .collect()
        };
        assert!(changed(files().with("/conf/a.cfg~", "")).is_empty());
        assert_eq!(changed(files().with("/conf/b.cfg", "")), ["/conf"]);
        assert_eq!(changed(files().with("/absent.map", "")), ["/absent.map"]);
        assert_eq!(changed(files().with("/deny.acl", "")), ["/deny.acl"]);
    }
}
