//! Writes the manifest of a configuration. All reads pass through the overlay, which records them here, so a new keyword
//! needs no code to be listed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use findings::files::ReadError;
pub(crate) use manifest::Kind;
use manifest::{Entry, Manifest, Purpose};

use crate::{Config, Environment, Memory, Options, tls};

/// What a configuration was loaded from.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// The base of relative paths.
    pub directory: PathBuf,
    pub manifest: Manifest,
    /// The paths of maps and ACL files, by their name in the runtime API.
    pub lists: BTreeMap<String, PathBuf>,
    /// The options that it was loaded with.
    pub options: Options,
    /// The files and directories that it was loaded from.
    pub(crate) paths: Vec<PathBuf>,
    /// The inherited variables that were read, the host name and the recorded version.
    pub(crate) environment: Memory,
}

/// The files that have appeared in the directories of a manifest, and that a reload would read.
pub fn new_files(loaded: &Manifest, environment: &dyn Environment) -> Vec<Entry> {
    let mut new = Vec::new();
    let directories = loaded.entries().iter().filter(|it| it.directory);
    for directory in directories.filter(|it| it.counts_for(Purpose::NotReloaded)) {
        let is_read = |path: &PathBuf| match directory.kind {
            Kind::Configuration => crate::is_read_from_folder(path),
            Kind::Trust => tls::is_ca_entry(path),
            _ => tls::is_certificate_entry(path),
        };
        let is_new = |path: &PathBuf| {
            loaded.get(path).is_none() && directory.skipped.binary_search(path).is_err()
        };
        let paths = environment.folder(&directory.path).into_iter().flatten();
        new.extend(
            paths.filter(is_read).filter(is_new).map(|it| Entry::absent(it, directory.kind)),
        );
    }
    if !new.is_empty() {
        // The proxy may have written a file under another path of the same directory.
        let generated = loaded.entries().iter().filter(|it| it.generated);
        let generated: Vec<_> = generated.map(|it| environment.real_path(&it.path)).collect();
        new.retain(|it| !generated.contains(&environment.real_path(&it.path)));
    }
    new
}

pub fn sha256(content: &[u8]) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest(&SHA256, content).as_ref());
    bytes
}

/// A digest as the manifest has it.
pub fn hex(digest: &[u8]) -> String {
    let digits = digest.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

/// Builds the manifest while a configuration is loaded.
#[derive(Default)]
pub(crate) struct Collector {
    kind: Cell<Kind>,
    /// By the path that was read, which may be relative.
    files: RefCell<BTreeMap<PathBuf, Entry>>,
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
            self.add(path, |it| it.digest = content.as_deref().ok().map(|it| hex(&sha256(it))));
        }
    }

    pub(crate) fn directory(&self, path: &Path, entries: &[PathBuf]) {
        self.add(path, |it| (it.directory, it.skipped) = (true, entries.to_vec()));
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

    fn add(&self, path: &Path, complete: impl FnOnce(&mut Entry)) {
        let (mut files, kind) = (self.files.borrow_mut(), self.kind.get());
        if !files.contains_key(path) {
            complete(files.entry(path.into()).or_insert(Entry::absent(path.into(), kind)));
        }
    }

    /// `directory` is the base of relative paths.
    pub(crate) fn finish(
        &self,
        config: &Config,
        directory: PathBuf,
        outer: &dyn Environment,
    ) -> Inputs {
        // Collecting the components removes `.` and repeated slashes.
        let absolute = |path: &PathBuf| directory.join(path).components().collect::<PathBuf>();
        let lists = self.lists.take().into_iter().map(|(name, path)| (name, absolute(&path)));
        let lists: BTreeMap<_, _> = lists.collect();
        let maps = config.lists.iter().filter(|it| it.is_map);
        let maps: BTreeSet<_> = maps.filter_map(|it| lists.get(it.file.as_deref()?)).collect();
        let certificates =
            config.managed.iter().map(|it| &it.file).chain(config.other_paths.keys());
        let accounts = config.acme_cas.iter().map(|it| &it.account_file);
        let written: BTreeSet<_> = certificates.chain(accounts).map(absolute).collect();
        let is_system_ca =
            |path: &Path| [path, &outer.real_path(path)].into_iter().any(tls::is_system_ca);
        let files = self.files.take();
        let entry = |found: &Entry| {
            let path = absolute(&found.path);
            let kind = match found.kind {
                _ if maps.contains(&path) => Kind::Map,
                Kind::Trust if is_system_ca(&path) => Kind::System,
                kind => kind,
            };
            let skipped = found.skipped.iter().filter(|it| !files.contains_key(*it));
            let skipped = skipped.map(absolute).collect();
            let generated = kind == Kind::State || written.contains(&path);
            Entry { path, kind, skipped, generated, digest: found.digest.clone(), ..*found }
        };
        let (manifest, environment) =
            (files.values().map(entry).collect(), self.environment.take());
        Inputs { directory, manifest, lists, environment, ..Inputs::default() }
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

    fn manifest(files: &Memory) -> Manifest {
        let options = Options { directory: Some("/base".into()), ..Options::default() };
        let loaded = crate::load(&["/conf".into()], &options, files);
        loaded.config.expect("the configuration is valid").inputs.manifest.clone()
    }

    #[test]
    fn every_file_is_listed_with_its_kind() {
        let all = manifest(&files());
        let listed = all
            .entries()
            .iter()
            .map(|it| (it.path.to_str().unwrap(), it.kind, it.digest.is_some(), it.generated));
        let expected = [
            ("/absent.map", Kind::Map, false, false),
            ("/base/page", Kind::Page, true, false),
            ("/case", Kind::Other, true, false),
            ("/conf", Kind::Configuration, false, false),
            ("/conf/a.cfg", Kind::Configuration, true, false),
            ("/deny.acl", Kind::Acl, true, false),
            ("/state", Kind::State, true, true),
        ];
        assert_eq!(listed.collect::<Vec<_>>(), expected);
        // The test vector of FIPS 180-4.
        assert!(
            all.get(Path::new("/case")).unwrap().digest.as_ref().unwrap().starts_with("ba7816bf")
        );
    }

    #[test]
    fn only_files_that_a_reload_would_read_are_new() {
        let loaded = manifest(&files());
        let now = files().with("/conf/a.cfg~", "").with("/conf/b.cfg", "");
        assert_eq!(
            new_files(&loaded, &now),
            [Entry::absent("/conf/b.cfg".into(), Kind::Configuration)]
        );
    }

    #[test]
    fn files_that_the_proxy_writes_into_a_directory_are_not_new() {
        let text = "acme LE\n directory https://ca.example/\n account-key /certs/account.pem
frontend f\n mode http\n bind :80\n bind :443 ssl crt /certs/acme.pem acme LE domains a.example crt /certs\n";
        let files = Memory::new().with("/conf/a.cfg", text).with("/certs/.keep", "");
        let loaded = manifest(&files);
        let names = ["account.pem", "acme.pem", "new.pem", "unused.key"];
        let now = names.iter().fold(files, |all, name| all.with(format!("/certs/{name}"), ""));
        assert_eq!(
            new_files(&loaded, &now),
            [Entry::absent("/certs/new.pem".into(), Kind::Certificate)]
        );
    }

    #[test]
    fn system_cas_are_system_files_under_any_keyword() {
        let (collector, path) = (Collector::default(), "/etc/ssl/certs/ca-certificates.crt");
        let _kind = collector.reading(Kind::Trust);
        collector.file(path.as_ref(), &Ok(Vec::new()));
        let inputs = collector.finish(&Config::default(), "/".into(), &Memory::new());
        assert_eq!(inputs.manifest.entries()[0].kind, Kind::System);
    }
}
