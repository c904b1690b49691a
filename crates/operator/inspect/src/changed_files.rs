//! Finds the files that differ from what the daemon and the proxies have loaded.
//!
//! The console cannot open files, and the supervisor must not wait for a disk. The supervisor therefore starts a process
//! for the console, which lives as long as their connection. A file is read again only if its metadata has changed.

use std::collections::{BTreeSet, HashMap};
use std::fs::{File, TryLockError};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use control::drift::{APPLY_LOCK, ChangedFiles, Digest, Item, ItemKind};
use control::inputs::{InputFile, InputKind};
use control::proxies;
use control::supervisor::fd;
use findings::files::{FileSystem as _, ReadError, RealFiles};
use haproxy_cfg::{Environment as _, System};
use keepalived_conf::files::read_main;
use supervisor::reading::Text;

/// With more files than this, a result is reused for [`REUSE`].
const MANY_FILES: usize = 1000;
const REUSE: Duration = Duration::from_secs(5);
/// Maximum size of the daemon's text in bytes.
const MAX_TEXT: u64 = 1 << 30;

/// Responds until the console closes the connection; returns the exit status.
pub fn run() -> u8 {
    match serve() {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("this command is for the supervisor only ({error})");
            1
        }
    }
}

fn serve() -> io::Result<()> {
    let stream = UnixStream::from(sys::inherited::take(fd::CHANNEL)?);
    let text = sys::memfd::read_all(&File::from(sys::inherited::take(fd::MODEL)?), MAX_TEXT)?;
    let text: Text = serde_json::from_slice(&text)?;
    let mut comparer = Comparer::default();
    let mut last: Option<(Instant, Vec<u8>)> = None;
    for _request in BufReader::new(&stream).lines().map_while(Result::ok) {
        let is_large = comparer.loaded.len() + comparer.daemon.len() > MANY_FILES;
        let response = match last.take().filter(|(at, _)| is_large && at.elapsed() < REUSE) {
            Some(response) => response,
            None => {
                let (daemon, proxy) = (comparer.daemon_changes(&text), comparer.proxy_changes());
                let changed = ChangedFiles { daemon, proxy, applying: is_applying() };
                let mut line = serde_json::to_vec(&changed)?;
                line.push(b'\n');
                (Instant::now(), line)
            }
        };
        if (&stream).write_all(&last.insert(response).1).is_err() {
            break;
        }
    }
    Ok(())
}

/// The changed files of the proxies, for a machine without a daemon.
pub fn of_proxies() -> ChangedFiles {
    let proxy = Comparer::default().proxy_changes();
    ChangedFiles { daemon: Vec::new(), proxy, applying: is_applying() }
}

/// Whether an apply holds the lock. One that starts at this moment retries.
fn is_applying() -> bool {
    let file = File::open(Path::new(control::proxy::DIRECTORY).join(APPLY_LOCK));
    file.is_ok_and(|it| matches!(it.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// What is known of the files on disk.
#[derive(Default)]
struct Comparer {
    /// Whether each file of the daemon differs.
    daemon: Cache<bool>,
    /// The SHA-256 of each file of a proxy.
    loaded: Cache<Option<String>>,
    /// The digests of the changed ones, for the comparison with what a proxy uses now.
    contents: Cache<Vec<Digest>>,
}

impl Comparer {
    fn daemon_changes(&mut self, text: &Text) -> Vec<String> {
        let mut changed = BTreeSet::new();
        for (index, file) in text.files.iter().enumerate() {
            let path = Path::new(&file.path);
            let differs = || {
                let content =
                    if index == 0 { read_main(&RealFiles, path) } else { RealFiles.read(path) };
                match content {
                    Ok(content) => !keepalived_conf::has_same_lines(&file.text, &content),
                    Err(error) => error == ReadError::Missing,
                }
            };
            if self.daemon.get(path, differs) {
                changed.insert(file.path.clone());
            }
        }
        changed.extend(text.new_includes());
        changed.into_iter().collect()
    }

    fn proxy_changes(&mut self) -> Vec<String> {
        let mut suspects = Vec::new();
        for inputs in proxies::inputs() {
            let differing = inputs.files.into_iter().filter(|file| self.differs(file));
            suspects.extend(differing.map(|file| (inputs.pid, file)));
        }
        // Only proxies that are not stopping have an entry.
        let in_use = if suspects.is_empty() { HashMap::new() } else { proxies::contents() };
        let changed = suspects.into_iter().filter(|(pid, file)| {
            in_use.get(pid).is_some_and(|items| !self.is_in_use(file, items))
        });
        let paths: BTreeSet<_> = changed.map(|(_, file)| file.path.display().to_string()).collect();
        paths.into_iter().collect()
    }

    /// Whether a file has other bytes than were loaded.
    fn differs(&mut self, file: &InputFile) -> bool {
        // Other programs renew these while the proxy runs.
        let is_volatile = matches!(file.kind, InputKind::Key | InputKind::Ocsp | InputKind::System);
        let is_system_ca = file.kind == InputKind::Trust && haproxy_cfg::is_system_ca(&file.path);
        if file.generated || is_volatile || is_system_ca {
            return false;
        }
        match self.loaded.get(&file.path, || proxy_admin::inputs::current_sha256(file, &System)) {
            // A file that exists and cannot be read proves nothing.
            None => file.sha256.is_some() && matches!(file.path.try_exists(), Ok(false)),
            now => now != file.sha256,
        }
    }

    /// Whether the proxy uses the content of a changed file already: only comments have changed, or the runtime API has
    /// made the same change.
    fn is_in_use(&mut self, file: &InputFile, items: &[Item]) -> bool {
        let kind = match file.kind {
            InputKind::Configuration => ItemKind::File,
            InputKind::Map | InputKind::Acl => ItemKind::Map,
            InputKind::Certificate | InputKind::Trust => ItemKind::Certificate,
            _ => return false,
        };
        let digests = self.contents.get(&file.path, || {
            let text = System.read(&file.path).ok().and_then(|it| textfile::decode(&it).ok());
            text.map(|text| proxy_admin::digests::of_file(kind, &text)).unwrap_or_default()
        });
        // Items have their names as configured: a relative path, or an alias in a `crt-store`.
        let is_it = |name: &str| {
            name.starts_with('@') || Path::new(name).file_name() == file.path.file_name()
        };
        let same = |item: &&Item| item.digest.is_some_and(|it| digests.contains(&it));
        items.iter().filter(same).any(|item| item.kind == kind && is_it(&item.name))
    }
}

/// Values that were computed from files, each with the file's device, inode, size and change time.
struct Cache<T>(HashMap<PathBuf, ([i128; 5], T)>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T: Clone> Cache<T> {
    fn len(&self) -> usize {
        self.0.len()
    }

    fn get(&mut self, path: &Path, compute: impl FnOnce() -> T) -> T {
        self.get_at(path, sys::clock::unix_now(), compute)
    }

    fn get_at(&mut self, path: &Path, now: Duration, compute: impl FnOnce() -> T) -> T {
        let Ok(it) = path.metadata() else { return compute() };
        let stamp = [
            it.dev().into(),
            it.ino().into(),
            it.size().into(),
            it.ctime().into(),
            it.ctime_nsec().into(),
        ];
        if let Some((_, value)) = self.0.get(path).filter(|(known, _)| *known == stamp) {
            return value.clone();
        }
        let value = compute();
        // A file that has just changed can change again within the resolution of its timestamp.
        if stamp[3].abs_diff(now.as_secs().into()) > 1 {
            self.0.insert(path.to_owned(), (stamp, value.clone()));
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use supervisor::options::Options;

    use super::*;

    #[test]
    fn a_file_is_read_again_only_after_a_change() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (mut cache, later) =
            (Cache::default(), sys::clock::unix_now() + Duration::from_secs(60));
        assert_eq!([1, 2].map(|value| cache.get_at(file.path(), later, || value)), [1, 1]);
        std::fs::write(file.path(), "new").unwrap();
        assert_eq!(cache.get_at(file.path(), later, || 3), 3);
    }

    #[test]
    fn an_update_of_the_system_cas_is_no_change() {
        let differs = |path: &str| {
            let file = serde_json::json!({"path": path, "kind": "trust", "sha256": "0".repeat(64)});
            Comparer::default().differs(&serde_json::from_value(file).unwrap())
        };
        assert!(!differs("/etc/ssl/certs/ca-certificates.crt"));
        assert!(differs("/nonexistent/ca.crt"));
    }

    #[test]
    fn includes_count_and_comments_do_not() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        std::fs::write(at("main"), b"include ./*.conf\nglobal_defs {\n router_id m\xfcller\n}\n")
            .unwrap();
        std::fs::write(at("a.conf"), "global_defs {\n}\n").unwrap();
        std::fs::write(at("b.conf"), "global_defs {\n}\n").unwrap();
        let options = Options { config: at("main"), ..Options::default() };
        let text = Text::of(&supervisor::reading::read(&options.config, &options).unwrap());
        let mut comparer = Comparer::default();
        let mut changed = || {
            let paths = comparer.daemon_changes(&text);
            paths.iter().map(|it| it.rsplit('/').next().unwrap().to_owned()).collect::<Vec<_>>()
        };
        std::fs::write(at("a.conf"), "! note\n\nglobal_defs   { # note\n   }\n").unwrap();
        assert_eq!(changed(), [""; 0]);
        std::fs::write(at("a.conf"), "global_defs {\n router_id a\n}\n").unwrap();
        std::fs::remove_file(at("b.conf")).unwrap();
        std::fs::write(at("c.conf"), "").unwrap();
        assert_eq!(changed(), ["a.conf", "b.conf", "c.conf"]);
    }
}
