//! The manifest of a configuration: every file and directory that loading it has read or looked for.
//!
//! The loader writes it, [`Entry::counts_for`] decides which files matter, and [`diff`] compares two manifests. Entries
//! are sent between processes of different releases, so their serialised names do not change.
#![forbid(unsafe_code)]

mod cache;

use std::path::{Path, PathBuf};

use findings::files::ReadError;
use serde::{Deserialize, Serialize};
use sorting::Arrange as _;

pub use self::cache::Cache;

/// The entries, sorted by path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest(Vec<Entry>);

/// A file or directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The absolute path, outside any `chroot`. Symbolic links are not resolved.
    pub path: PathBuf,
    /// For a directory, the kind of its files.
    pub kind: Kind,
    /// Whether it is a directory. The files that were read from it have entries of their own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub directory: bool,
    /// The files that the directory had and that were not read under this path, sorted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<PathBuf>,
    /// The digest of a file: for the proxy, its SHA-256 in hexadecimal. `None`: the file was not there.
    #[serde(rename = "sha256", default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The running proxy writes it: an ACME certificate or account key, or saved state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub generated: bool,
}

/// What a file is used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// haproxy.cfg, keepalived.conf, or one of their parts.
    Configuration,
    Map,
    /// The patterns of an ACL.
    Acl,
    /// A certificate, usually with its key, or its issuers.
    Certificate,
    /// A private key or another secret in its own file.
    Key,
    /// An OCSP response.
    Ocsp,
    CrtList,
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
    #[default]
    #[serde(other)]
    Other,
}

/// Why files are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To show what a reload would change.
    Plan,
    /// To find the files that `standfast apply` may write.
    Apply,
    /// To report files that were changed but not reloaded.
    NotReloaded,
    /// To report files that differ between nodes, byte for byte.
    OtherNodes,
}

/// What happens to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    Added,
    Changed,
    Removed,
    Kept,
}

impl Manifest {
    pub fn entries(&self) -> &[Entry] {
        &self.0
    }

    pub fn get(&self, path: &Path) -> Option<&Entry> {
        let index = self.0.binary_search_by(|it| it.path.as_path().cmp(path)).ok()?;
        Some(&self.0[index])
    }

    /// The files that were changed but not reloaded. `digest` reads the current digest of a file.
    pub fn changed_on_disk(
        &self,
        mut digest: impl FnMut(&Path) -> Result<String, ReadError>,
    ) -> Vec<Entry> {
        let mut on_disk = self.clone();
        let files = on_disk.0.iter_mut().filter(|it| !it.directory);
        for file in files.filter(|it| it.counts_for(Purpose::NotReloaded)) {
            match digest(&file.path) {
                Ok(digest) => file.digest = Some(digest),
                Err(ReadError::Missing) => file.digest = None,
                // A file that exists and cannot be read is not known to have changed.
                Err(_) => {}
            }
        }
        diff(self, &on_disk, Purpose::NotReloaded).map(|(file, _)| file.clone()).collect()
    }

    /// What the loader found at a path; `None` if it looked neither there nor in the directory.
    fn found_at(&self, path: &Path) -> Option<Option<&String>> {
        match self.get(path) {
            Some(file) => Some(file.digest.as_ref()),
            None => self.get(path.parent()?).filter(|it| it.directory).map(|_| None),
        }
    }
}

/// Of several entries with the same path, the first is kept.
impl FromIterator<Entry> for Manifest {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        let mut entries: Vec<_> = entries.into_iter().collect();
        entries.arrange_by(|a, b| a.path.cmp(&b.path));
        entries.dedup_by(|a, b| a.path == b.path);
        Self(entries)
    }
}

impl Entry {
    /// A file that was not there when the configuration was loaded.
    pub fn absent(path: PathBuf, kind: Kind) -> Self {
        Self { path, kind, ..Self::default() }
    }

    /// Whether the file matters for a purpose. A file that the proxy writes never does.
    pub fn counts_for(&self, purpose: Purpose) -> bool {
        let is_deployed = self.kind != Kind::System && !is_device(&self.path);
        match purpose {
            _ if self.generated => false,
            Purpose::Plan => true,
            Purpose::Apply => is_deployed,
            // Other programs renew keys and OCSP responses while the proxy runs.
            Purpose::NotReloaded => is_deployed && !matches!(self.kind, Kind::Key | Kind::Ocsp),
            // Sections, certificates and lists are compared as they are in memory, with the runtime API's changes.
            Purpose::OtherNodes => {
                matches!(self.kind, Kind::CrtList | Kind::Page | Kind::Lua | Kind::Other)
            }
        }
    }
}

impl Kind {
    /// The noun for such a file in a message.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Configuration => "configuration file",
            Self::Map => "map",
            Self::Acl => "ACL file",
            Self::Certificate => "certificate",
            Self::Key => "key file",
            Self::Ocsp => "OCSP response",
            Self::CrtList => "crt-list",
            Self::Trust => "CA or CRL file",
            Self::Page => "page",
            Self::Lua => "Lua file",
            Self::State => "state file",
            Self::System => "system file",
            Self::Other => "file",
        }
    }
}

impl Effect {
    /// Compares two contents or digests. `None`: there is no file.
    pub fn between<T: PartialEq>(old: Option<T>, new: Option<T>) -> Self {
        match (old, new) {
            (old, new) if old == new => Self::Kept,
            (None, _) => Self::Added,
            (_, None) => Self::Removed,
            _ => Self::Changed,
        }
    }
}

/// The files that count for `purpose` and differ. A file that only one side looks for is left out: the line that names
/// it has changed, not the file.
pub fn diff<'a>(
    old: &'a Manifest,
    new: &'a Manifest,
    purpose: Purpose,
) -> impl Iterator<Item = (&'a Entry, Effect)> {
    let only_old = old.0.iter().filter(|it| new.get(&it.path).is_none());
    let files = new.0.iter().chain(only_old);
    files.filter(move |it| !it.directory && it.counts_for(purpose)).filter_map(|file| {
        let effect = Effect::between(old.found_at(&file.path)?, new.found_at(&file.path)?);
        (effect != Effect::Kept).then_some((file, effect))
    })
}

/// Whether a path names a device, a passed descriptor or a kernel setting instead of a stored file.
pub fn is_device(path: &Path) -> bool {
    ["/dev", "/proc", "/sys"].iter().any(|it| path.starts_with(it)) && !path.starts_with("/dev/shm")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, kind: Kind, digest: &str) -> Entry {
        Entry { digest: Some(digest.to_owned()), ..Entry::absent(path.into(), kind) }
    }

    #[test]
    fn diff_has_the_files_that_both_sides_look_for() {
        let manifest = |files: [(&str, &str); 4]| -> Manifest {
            // Release 0.2.0 reports a digest for a directory.
            let directory = Entry { directory: true, ..file("/d", Kind::Other, files[0].1) };
            let files = files.map(|(path, digest)| file(path, Kind::Other, digest));
            files.into_iter().chain([directory]).collect()
        };
        let old = manifest([("/a", "1"), ("/same", "1"), ("/d/old", "1"), ("/old", "1")]);
        let new = manifest([("/a", "2"), ("/same", "1"), ("/d/new", "1"), ("/new", "1")]);
        let found = diff(&old, &new, Purpose::Plan);
        let found: Vec<_> = found.map(|(it, effect)| (it.path.to_str().unwrap(), effect)).collect();
        let expected =
            [("/a", Effect::Changed), ("/d/new", Effect::Added), ("/d/old", Effect::Removed)];
        assert_eq!(found, expected);
    }

    #[test]
    fn only_readable_files_of_the_operator_are_changed_on_disk() {
        let loaded = Manifest::from_iter([
            file("/edited", Kind::Map, "old"),
            file("/removed", Kind::Page, "old"),
            file("/unreadable", Kind::Page, "old"),
            file("/ticket.key", Kind::Key, "old"),
            file("/etc/hosts", Kind::System, "old"),
            file("/dev/stdin", Kind::Configuration, "old"),
            Entry { generated: true, ..file("/acme.pem", Kind::Certificate, "old") },
        ]);
        let changed = loaded.changed_on_disk(|path| match path.to_str() {
            Some("/removed") => Err(ReadError::Missing),
            Some("/unreadable") => Err(ReadError::NotRegular),
            _ => Ok("new".to_owned()),
        });
        let paths: Vec<_> = changed.iter().filter_map(|it| it.path.to_str()).collect();
        assert_eq!(paths, ["/edited", "/removed"]);
    }
}
