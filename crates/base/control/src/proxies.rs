//! The blocking client of the proxies' sockets ([`crate::proxy`]).

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::inputs::{ListContent, LoadedConfiguration};
use crate::proxy::{
    LoadedList, ProxyConfiguration, ProxyReply, ProxyRequest, ProxyStatus, RuntimeChange,
    ServedCertificate,
};
use crate::recent::Query;
use crate::requests::{Batch, RequestFilter};
use crate::sockets::{self, DIRECTORY, Service};

/// The message for a proxy that hangs.
pub const NOT_RESPONDING: &str = "the proxy is running but does not respond: run standfast doctor";

/// Time for a proxy to respond.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Time for the requests that read the whole configuration or all maps.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(10);
const RECENT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often [`follow`] searches for new proxies.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// How many batches may wait to be printed.
const QUEUE: usize = 4;

/// A connection to a proxy.
pub struct Connection(BufReader<UnixStream>);

/// A proxy's first reply, and the connection for further ones. The error for a proxy that hangs is `WouldBlock`.
pub type Response = io::Result<(Connection, ProxyReply)>;

impl Connection {
    fn send(socket: &Path, request: &ProxyRequest, timeout: Duration) -> io::Result<Self> {
        let mut stream = sockets::connect(socket, timeout)?;
        stream.write_all((serde_json::to_string(request)? + "\n").as_bytes())?;
        Ok(Self(BufReader::new(stream)))
    }

    fn first_reply(mut self) -> Response {
        let reply = self.reply()?;
        self.0.get_ref().set_read_timeout(None)?;
        Ok((self, reply))
    }

    fn reply(&mut self) -> io::Result<ProxyReply> {
        let mut line = Vec::new();
        match self.0.read_until(b'\n', &mut line)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(ProxyReply::parse(&line)?),
        }
    }
}

/// Sends a request to all running proxies at once. Returns their sockets and responses, the newest proxy first.
pub fn ask_each(request: &ProxyRequest, timeout: Duration) -> io::Result<Vec<(PathBuf, Response)>> {
    let sockets = Service::Proxy.find(Path::new(DIRECTORY))?;
    let sent: Vec<_> = sockets.iter().map(|it| Connection::send(it, request, timeout)).collect();
    let responses = sent.into_iter().map(|it| it.and_then(Connection::first_reply));
    let all = sockets.into_iter().zip(responses);
    Ok(all.filter(|(_, it)| !it.as_ref().is_err_and(sockets::has_exited)).collect())
}

fn timeout_of(request: &ProxyRequest) -> Duration {
    match request {
        ProxyRequest::RuntimeChanges | ProxyRequest::Loaded | ProxyRequest::Lists { .. } => {
            COMPARISON_TIMEOUT
        }
        ProxyRequest::Recent { .. } => RECENT_TIMEOUT,
        _ => TIMEOUT,
    }
}

/// The replies of the proxies that respond.
fn ask(request: &ProxyRequest) -> io::Result<Vec<(Connection, ProxyReply)>> {
    Ok(ask_including_hung(request)?.into_iter().flatten().collect())
}

/// The reply of each proxy; `None` for one that hangs.
fn ask_including_hung(request: &ProxyRequest) -> io::Result<Vec<Option<(Connection, ProxyReply)>>> {
    let responses = ask_each(request, timeout_of(request))?.into_iter();
    let reply = |(_, response): (_, Response)| match response {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Some(Ok(None)),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Some(Err(error)),
        response => response.ok().map(|it| Ok(Some(it))),
    };
    responses.filter_map(reply).collect()
}

/// The state of all proxies; one that hangs is [`ProxyStatus::silent`].
pub fn running() -> Vec<ProxyStatus> {
    let replies = ask_including_hung(&ProxyRequest::Status).unwrap_or_default().into_iter();
    replies
        .filter_map(|response| match response {
            Some((_, ProxyReply::Status(status))) => Some(status),
            Some(_) => None,
            None => Some(ProxyStatus { silent: true, ..ProxyStatus::default() }),
        })
        .collect()
}

/// The configurations of all proxies.
pub fn configurations() -> io::Result<Vec<ProxyConfiguration>> {
    let configuration = |(_, reply)| match reply {
        ProxyReply::Configuration(configuration) => Some(configuration),
        _ => None,
    };
    Ok(ask(&ProxyRequest::Configuration)?.into_iter().filter_map(configuration).collect())
}

/// Where a proxy differs from the files that it has loaded. `None`: the query failed.
pub fn runtime_changes(of: u32) -> Option<Vec<RuntimeChange>> {
    ask(&ProxyRequest::RuntimeChanges).ok()?.into_iter().find_map(|(_, reply)| match reply {
        ProxyReply::RuntimeChanges { pid, changes } if pid == of => Some(changes),
        _ => None,
    })
}

/// The servers that `standfast server` has drained or disabled.
pub fn overridden_servers() -> Vec<crate::overrides::Target> {
    let replies = ask(&ProxyRequest::Servers { target: None }).unwrap_or_default().into_iter();
    let servers = replies.filter_map(|(_, reply)| match reply {
        ProxyReply::Servers(servers) => Some(servers),
        _ => None,
    });
    servers.flatten().filter(|it| it.overrides.state.is_some()).map(|it| it.name).collect()
}

/// Queries the proxy whose serving process is `pid`. With `-W`, its socket is named after its master.
fn ask_one(pid: u32, request: &ProxyRequest) -> Option<ProxyReply> {
    let owners = [Some(pid), sys::process::parent_of(pid)].into_iter().flatten();
    let mut sockets = owners.map(|it| Path::new(DIRECTORY).join(Service::Proxy.name(it)));
    let ask = |it: PathBuf| Connection::send(&it, request, timeout_of(request))?.first_reply();
    sockets.find_map(|it| ask(it).ok()).map(|(_, reply)| reply)
}

/// Like [`running`], with the time that a busy proxy with thousands of backends may need. Leaves out those that hang.
pub fn running_with_long_timeout() -> Vec<ProxyStatus> {
    let responses = ask_each(&ProxyRequest::Status, COMPARISON_TIMEOUT).unwrap_or_default();
    let status = |(_, response)| match response {
        Ok((_, ProxyReply::Status(status))) => Some(status),
        _ => None,
    };
    responses.into_iter().filter_map(status).collect()
}

/// The configuration that a proxy has loaded. `None`: the query failed.
pub fn loaded(pid: u32) -> Option<LoadedConfiguration> {
    match ask_one(pid, &ProxyRequest::Loaded)? {
        ProxyReply::Loaded(loaded) if loaded.pid == pid => Some(*loaded),
        _ => None,
    }
}

/// The current entries of a proxy's maps and ACL files. `None`: the query failed.
pub fn lists(pid: u32, names: Vec<String>) -> Option<Vec<Option<ListContent>>> {
    match ask_one(pid, &ProxyRequest::Lists { names })? {
        ProxyReply::Lists(lists) => Some(lists),
        _ => None,
    }
}

/// The certificates that all proxies present to clients; empty without permission to query them.
pub fn certificates() -> Vec<ServedCertificate> {
    let replies = ask(&ProxyRequest::Certificates).unwrap_or_default().into_iter();
    let certificates = replies.filter_map(|(_, reply)| match reply {
        ProxyReply::Certificates(certificates) => Some(certificates),
        _ => None,
    });
    certificates.flatten().collect()
}

/// The files that the proxies report as changed but not reloaded, sorted. Release 0.2.0 reports none.
pub fn changed_files() -> Vec<String> {
    let paths = |(mut connection, reply): (Connection, ProxyReply)| {
        matches!(reply, ProxyReply::Comparing).then_some(())?;
        connection.0.get_ref().set_read_timeout(Some(COMPARISON_TIMEOUT)).ok()?;
        let Ok(ProxyReply::ChangedFiles(paths)) = connection.reply() else { return None };
        Some(paths)
    };
    let replies = ask(&ProxyRequest::ChangedFiles).unwrap_or_default().into_iter();
    replies.filter_map(paths).flatten().collect::<BTreeSet<_>>().into_iter().collect()
}

/// The revocation lists that all proxies have in memory; empty without permission to query them.
pub fn revocation_lists() -> Vec<LoadedList> {
    let replies = ask(&ProxyRequest::Revocations).unwrap_or_default().into_iter();
    let lists = replies.filter_map(|(_, reply)| match reply {
        ProxyReply::Revocations(lists) => Some(lists),
        _ => None,
    });
    lists.flatten().collect()
}

/// The reply of each proxy to a query for recent requests; `None` if it hangs.
pub fn recent(query: &Query) -> io::Result<Vec<Option<ProxyReply>>> {
    let replies = ask_including_hung(&ProxyRequest::Recent { query: query.clone() })?.into_iter();
    Ok(replies.map(|response| response.map(|(_, reply)| reply)).collect())
}

/// Calls `take` with the requests of all proxies, until it fails or no proxy is left.
pub fn follow<E: From<io::Error>>(
    filter: &RequestFilter,
    mut take: impl FnMut(Batch) -> Result<(), E>,
    refusal: fn(String) -> E,
) -> Result<(), E> {
    let (sender, receiver) = sync_channel(QUEUE);
    let mut known = BTreeSet::new();
    let request = ProxyRequest::Requests { choice: filter.clone() };
    loop {
        let mut refused = None;
        for response in ask_including_hung(&request)? {
            let Some((connection, reply)) = response else {
                refused = Some(NOT_RESPONDING.to_owned());
                continue;
            };
            match reply {
                ProxyReply::Requests(Batch { pid, .. }) if known.insert(pid) => {
                    let to = sender.clone();
                    thread::spawn(move || forward_batches(connection, pid, &to));
                }
                ProxyReply::Error(reason) => refused = Some(reason),
                _ => {}
            }
        }
        if known.is_empty() {
            let none = "no Standfast daemon or proxy is running on this machine";
            return Err(refusal(refused.unwrap_or_else(|| none.to_owned())));
        }
        let until = Instant::now() + SEARCH_INTERVAL;
        loop {
            match receiver.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok((_, Some(batch))) => take(batch)?,
                Ok((pid, None)) => {
                    known.remove(&pid);
                }
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }
}

/// Forwards a proxy's batches, and then `None` when its connection ends.
fn forward_batches(mut connection: Connection, pid: u32, to: &SyncSender<(u32, Option<Batch>)>) {
    while let Ok(ProxyReply::Requests(batch)) = connection.reply() {
        if to.send((pid, Some(batch))).is_err() {
            return;
        }
    }
    // The receiver may be gone.
    let _ = to.send((pid, None));
}
