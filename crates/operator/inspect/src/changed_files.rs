//! Finds the files that differ from what the daemon and the proxies have loaded.
//!
//! The console cannot open files, and the supervisor must not wait for a disk. The supervisor therefore starts a process
//! for the console, which lives as long as their connection. Each proxy compares its own files.

use std::fs::{File, TryLockError};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use control::drift::{APPLY_LOCK, ChangedFiles};
use control::proxies;
use control::supervisor::fd;
use findings::files::{FileSystem as _, ReadError, RealFiles};
use keepalived_conf::digest_of_lines;
use keepalived_conf::files::read_main;
use manifest::{Cache, Entry, Kind, Manifest};
use supervisor::reading::ConfigText;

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
    let mut files = DaemonFiles::new(serde_json::from_slice(&text)?);
    let mut last: Option<(Instant, Vec<u8>)> = None;
    for _request in BufReader::new(&stream).lines().map_while(Result::ok) {
        let is_large = files.loaded.len() > MANY_FILES;
        let response = match last.take().filter(|(at, _)| is_large && at.elapsed() < REUSE) {
            Some(response) => response,
            None => {
                let changed = ChangedFiles { daemon: files.changed(), ..of_proxies() };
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

/// The changed files of the proxies alone.
pub fn of_proxies() -> ChangedFiles {
    ChangedFiles { daemon: Vec::new(), proxy: proxies::changed_files(), applying: is_applying() }
}

/// Whether an apply holds the lock. An apply that starts during this test retries.
fn is_applying() -> bool {
    let file = File::open(Path::new(control::sockets::DIRECTORY).join(APPLY_LOCK));
    file.is_ok_and(|it| matches!(it.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// keepalived.conf and its includes.
struct DaemonFiles {
    text: ConfigText,
    loaded: Vec<Entry>,
    on_disk: Cache<Result<String, ReadError>>,
}

impl DaemonFiles {
    fn new(text: ConfigText) -> Self {
        let loaded = text.files.iter().map(|file| Entry {
            digest: Some(digest_of_lines(&keepalived_conf::bytes::of_text(&file.text)).to_string()),
            ..Entry::absent(file.path.clone().into(), Kind::Configuration)
        });
        Self { loaded: loaded.collect(), text, on_disk: Cache::EMPTY }
    }

    fn changed(&mut self) -> Vec<String> {
        let new = self.text.new_includes().map(|it| Entry::absent(it.into(), Kind::Configuration));
        let manifest: Manifest = self.loaded.iter().cloned().chain(new).collect();
        let digest = |path: &Path| {
            let is_main = self.loaded.first().is_some_and(|it| it.path == path);
            let content = if is_main { read_main(&RealFiles, path) } else { RealFiles.read(path) };
            Ok(digest_of_lines(&content?).to_string())
        };
        let changed = manifest.changed_on_disk(|path| self.on_disk.get(path, || digest(path)));
        changed.iter().map(|it| it.path.display().to_string()).collect()
    }
}

#[cfg(test)]
mod tests {
    use supervisor::options::Options;

    use super::*;

    #[test]
    fn includes_count_and_comments_do_not() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        std::fs::write(at("main"), b"include ./*.conf\nglobal_defs {\n router_id m\xfcller\n}\n")
            .unwrap();
        std::fs::write(at("a.conf"), "global_defs {\n}\n").unwrap();
        std::fs::write(at("b.conf"), "global_defs {\n}\n").unwrap();
        let options = Options { config: at("main"), ..Options::default() };
        let text = ConfigText::of(&supervisor::reading::read(&options.config, &options).unwrap());
        let mut files = DaemonFiles::new(text);
        let mut changed = || {
            let paths = files.changed();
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
