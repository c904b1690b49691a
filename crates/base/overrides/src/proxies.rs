//! Sends requests to the proxies of this machine, on their sockets.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use control::proxy::{DIRECTORY, ProxyReply, ProxyRequest, is_socket_name};
use control::server_commands::{Missed, Reason};

/// Time for a proxy to respond.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The response of each proxy that is running, the latest process first. They are asked at the same time.
pub(crate) fn ask(request: &ProxyRequest) -> Vec<Result<ProxyReply, Missed>> {
    let sockets = match sockets() {
        Ok(sockets) => sockets,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Vec::new(),
        Err(error) => return vec![Err(failure(Path::new(DIRECTORY), &error))],
    };
    let sent: Vec<_> = sockets
        .iter()
        .map(|path| (path, connect(path, TIMEOUT).and_then(|it| send(it, request))))
        .collect();
    let replies = sent.into_iter().filter_map(|(path, stream)| match stream.and_then(receive) {
        Ok(ProxyReply::Error(reason)) => Some(Err(rejected(&reason))),
        Ok(reply) => Some(Ok(reply)),
        Err(error) if has_exited(&error) => None,
        Err(error) => Some(Err(failure(path, &error))),
    });
    replies.collect()
}

/// The responses that arrive in time from the proxies of this network namespace. Namespaces may share the directory of
/// sockets, and an address in another namespace is another node's.
pub fn ask_in_namespace(request: &ProxyRequest, timeout: Duration) -> Vec<ProxyReply> {
    let sockets = sockets().unwrap_or_default();
    let streams = sockets.iter().flat_map(|path| connect(path, timeout));
    let own = streams.filter(|it| !is_in_other_namespace(it));
    let sent: Vec<_> = own.flat_map(|it| send(it, request)).collect();
    sent.into_iter().flat_map(receive).collect()
}

fn is_in_other_namespace(proxy: &UnixStream) -> bool {
    let namespace = |pid: u32| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let theirs = sys::process::at_other_end(proxy).and_then(namespace);
    theirs
        .zip(std::fs::read_link(sys::netns::HOME).ok())
        .is_some_and(|(theirs, ours)| theirs != ours)
}

/// A proxy does not know a request about overrides.
pub fn rejected(reason: &str) -> Missed {
    let reason: String = reason.chars().take(60).collect();
    let text =
        format!("the running proxy is too old for overrides: upgrade or restart it ({reason})");
    Missed::new(Reason::TooOld, text)
}

fn sockets() -> io::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(DIRECTORY)?.flatten();
    let sockets = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_socket_name));
    let mut sockets: Vec<_> =
        sockets.map(|it| (it.metadata().and_then(|it| it.modified()).ok(), it.path())).collect();
    sockets.sort_unstable();
    Ok(sockets.into_iter().rev().map(|(_, path)| path).collect())
}

fn connect(path: &Path, timeout: Duration) -> io::Result<UnixStream> {
    // A hung proxy may have a full backlog, so connecting must not block.
    let stream = UnixStream::from(sys::channel::connect(path)?);
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

fn send(mut stream: UnixStream, request: &ProxyRequest) -> io::Result<UnixStream> {
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    stream.write_all(&line)?;
    Ok(stream)
}

fn receive(stream: UnixStream) -> io::Result<ProxyReply> {
    let mut line = Vec::new();
    match BufReader::new(stream).read_until(b'\n', &mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(ProxyReply::parse(&line)?),
    }
}

/// Whether a socket was left behind by a proxy that has exited.
fn has_exited(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound)
}

fn failure(path: &Path, error: &io::Error) -> Missed {
    let text = match error.kind() {
        io::ErrorKind::WouldBlock => "the proxy does not respond: run standfast doctor".to_owned(),
        io::ErrorKind::PermissionDenied => format!("{}: {error}: use sudo", path.display()),
        _ => format!("the proxy at {} failed to respond: {error}", path.display()),
    };
    Missed::new(Reason::NotInEffect, text)
}
