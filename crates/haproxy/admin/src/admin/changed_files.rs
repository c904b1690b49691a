//! Finds the files that were changed since the proxy loaded them.
//!
//! The daemon may be in another container, and the serving process in a `chroot`. So the files are read by the process
//! that still has the loader's view of them: the master, the certificate writer, or an unconfined serving process.
//!
//! ```text
//!  find ── manifest ──► respond, on a thread of that process
//!       ◄── changed files, with the digests of their new contents
//! ```

use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use control::drift::{Digest, Item, ItemKind};
use findings::files::ReadError;
use haproxy_cfg::inputs::{Inputs, hex, new_files};
use haproxy_cfg::model::Global;
use haproxy_cfg::{Environment as _, System, on_disk};
use manifest::{Cache, Entry, Kind, Manifest};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Mutex;

use super::digests;
use crate::running::Running;

/// With more files than this, a result is reused for [`REUSE`].
const MANY_FILES: usize = 1000;
const REUSE: Duration = Duration::from_secs(5);
/// How long each side waits for the other.
const TIMEOUT: Duration = Duration::from_secs(8);
const MAX_REQUEST_BYTES: u64 = 64 << 20;

/// Passes the socket of a request to [`respond`] in another process.
type Delegate = Box<dyn Fn(OwnedFd) -> io::Result<()> + Send + Sync>;
/// Each changed file, with the digests of [`digests::of_file`].
type Changes = Vec<(Entry, Vec<Digest>)>;

static DELEGATE: OnceLock<Delegate> = OnceLock::new();
/// Locked while a thread reads files, so that a hung disk blocks only one thread.
static READER: Mutex<Reader> = Mutex::const_new(Reader::EMPTY);

/// The latest comparison. An extension of the process.
#[derive(Default)]
struct Comparison {
    inputs: Weak<Inputs>,
    reusable_until: Option<Instant>,
    changes: Changes,
}

/// Makes another process read the files.
pub fn delegate(to: Delegate) {
    let _ = DELEGATE.set(to);
}

/// Whether the serving process may be unable to read the files that were loaded.
pub fn needs_delegate(global: &Global) -> bool {
    global.chroot.is_some() || global.uid.is_some() || global.gid.is_some()
}

/// The paths of the changed files. If the files cannot be read in time, the previous result applies.
pub(super) async fn find(proxy: &dyn Running) -> Vec<String> {
    let process = Arc::clone(&proxy.generation().process);
    let mut last = process.extension::<Mutex<Comparison>>().lock().await;
    let config = Arc::clone(&proxy.generation().config);
    let (inputs, is_confined) = (Arc::clone(&config.inputs), needs_delegate(&config.global));
    drop(config);
    if last.inputs.as_ptr() != Arc::as_ptr(&inputs) {
        *last = Comparison { inputs: Arc::downgrade(&inputs), ..Comparison::default() };
    }
    if last.reusable_until.is_none_or(|it| it <= Instant::now())
        && let Ok(Ok(changes)) =
            tokio::time::timeout(TIMEOUT, request(&inputs.manifest, is_confined)).await
    {
        let is_large = inputs.manifest.entries().len() > MANY_FILES;
        (last.changes, last.reusable_until) = (changes, is_large.then(|| Instant::now() + REUSE));
    }
    let generation = proxy.generation();
    let is_outdated = !Arc::ptr_eq(&generation.config.inputs, &inputs);
    if last.changes.is_empty() || is_outdated || process.stopping.load(Relaxed) {
        return Vec::new();
    }
    let in_use = digests::contents(&generation).await;
    let changed = last.changes.iter().filter(|(file, new)| !is_in_use(file, new, &in_use));
    changed.map(|(file, _)| file.path.display().to_string()).collect()
}

async fn request(loaded: &Manifest, is_confined: bool) -> io::Result<Changes> {
    let (ours, theirs) = UnixStream::pair()?;
    match DELEGATE.get() {
        Some(delegate) => delegate(theirs.into())?,
        None if is_confined => return Ok(Changes::new()),
        None => respond(theirs.into(), |_| true),
    }
    ours.set_nonblocking(true)?;
    let (mut stream, mut response) = (tokio::net::UnixStream::from_std(ours)?, Vec::new());
    stream.write_all(&serde_json::to_vec(loaded)?).await?;
    stream.shutdown().await?;
    stream.read_to_end(&mut response).await?;
    Ok(serde_json::from_slice(&response)?)
}

/// Whether the proxy already uses the new content of a file: only comments have changed, or the runtime API has made the
/// same change.
fn is_in_use(file: &Entry, new: &[Digest], in_use: &[Item]) -> bool {
    // Items have their names as configured: a relative path, or an alias in a `crt-store`.
    let is_this_file =
        |name: &str| name.starts_with('@') || Path::new(name).file_name() == file.path.file_name();
    let mut same = in_use.iter().filter(|it| it.digest.is_some_and(|it| new.contains(&it)));
    same.any(|it| Some(it.kind) == item_kind(file) && is_this_file(&it.name))
}

fn item_kind(file: &Entry) -> Option<ItemKind> {
    match file.kind {
        Kind::Configuration => Some(ItemKind::File),
        Kind::Map | Kind::Acl => Some(ItemKind::Map),
        Kind::Certificate | Kind::Trust => Some(ItemKind::Certificate),
        _ => None,
    }
}

/// Responds to one request on a new thread, or closes the socket if another request is in progress. The request comes
/// from a less privileged process, so only paths that `may_read` allows are read.
pub fn respond(socket: OwnedFd, may_read: impl Fn(&Path) -> bool + Send + 'static) {
    let Ok(mut reader) = READER.try_lock() else { return };
    let _ = std::thread::Builder::new().name("files".to_owned()).spawn(move || {
        let socket = UnixStream::from(socket);
        let _ = reader.serve(&socket, &may_read);
        // Unlock before the socket closes, because the next request may follow at once.
        drop(reader);
    });
}

/// The digests of the files on disk.
struct Reader {
    files: Cache<Result<String, ReadError>>,
    contents: Cache<Vec<Digest>>,
}

impl Reader {
    const EMPTY: Self = Self { files: Cache::EMPTY, contents: Cache::EMPTY };

    fn serve(
        &mut self,
        mut socket: &UnixStream,
        may_read: &dyn Fn(&Path) -> bool,
    ) -> io::Result<()> {
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let mut request = Vec::new();
        socket.take(MAX_REQUEST_BYTES).read_to_end(&mut request)?;
        let changes = self.changes(serde_json::from_slice(&request)?, may_read);
        socket.write_all(&serde_json::to_vec(&changes)?)
    }

    fn changes(&mut self, entries: Vec<Entry>, may_read: &dyn Fn(&Path) -> bool) -> Changes {
        let new = new_files(&entries.iter().cloned().collect(), &System);
        let loaded: Manifest =
            entries.into_iter().chain(new).filter(|it| may_read(&it.path)).collect();
        let changed = loaded.changed_on_disk(|path| self.files.get(path, || Ok(sha256_of(path)?)));
        let with_digests = |file: Entry| {
            let digests =
                self.contents.get(&file.path, || content_digests(&file).unwrap_or_default());
            (file, digests)
        };
        changed.into_iter().map(with_digests).collect()
    }
}

/// Reads the file in pieces, because a copy of a large map may exceed the memory limit.
fn sha256_of(path: &Path) -> io::Result<String> {
    let mut file = sys::fsafe::open(&on_disk(path))?;
    let (mut hash, mut buffer) = (Sha256::new(), vec![0; 64 << 10]);
    while let length @ 1.. = file.read(&mut buffer)? {
        hash.update(&buffer[..length]);
    }
    Ok(hex(&hash.finalize()))
}

fn content_digests(file: &Entry) -> Option<Vec<Digest>> {
    /// Decoding and parsing a file take up to this many copies of it.
    const COPIES: u64 = 4;
    let room = sys::memory_limits::room(None).map_or(u64::MAX, |(_, room)| room);
    let room = room.min(proxy_io::memory::room() as u64);
    let kind = item_kind(file)?;
    on_disk(&file.path).metadata().ok().filter(|it| it.len() <= room / COPIES)?;
    Some(digests::of_file(kind, &textfile::decode(&System.read(&file.path).ok()?).ok()?))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::Shutdown;

    use super::*;

    #[test]
    fn changed_files_are_reported_if_they_may_be_read() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        fs::write(at("main.cfg"), "listen a\n bind :80\n").unwrap();
        for name in ["edited.cfg", "forbidden.cfg", "removed.cfg"] {
            fs::write(at(name), "global\n").unwrap();
        }
        fs::create_dir(at("inner.cfg")).unwrap();
        let loaded = haproxy_cfg::load(&[at("")], &haproxy_cfg::Options::default(), &System);
        let request = serde_json::to_vec(&loaded.config.unwrap().inputs.manifest).unwrap();
        fs::remove_file(at("removed.cfg")).unwrap();
        for name in ["edited.cfg", "forbidden.cfg", "new.cfg", "new.cfg~", "inner.cfg/a.cfg"] {
            fs::write(at(name), "defaults\n").unwrap();
        }

        let (mut client, socket) = UnixStream::pair().unwrap();
        respond(socket.into(), |path| !path.ends_with("forbidden.cfg"));
        client.write_all(&request).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let changes: Changes = serde_json::from_reader(client).unwrap();
        let paths: Vec<_> = changes.into_iter().map(|(file, _)| file.path).collect();
        assert_eq!(paths, ["edited.cfg", "new.cfg", "removed.cfg"].map(at));
    }
}
