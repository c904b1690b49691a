//! Queries the local proxies directly on their sockets, as the console does. Used when no daemon is running, and by
//! the supervisor.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::drift::Item;
use crate::inputs::{ListContent, LoadedConfiguration, ProxyInputs};
use crate::proxy::{
    DIRECTORY, LoadedList, ProxyConfiguration, ProxyReply, ProxyRequest, ProxyStatus,
    RuntimeChange, ServedCertificate, is_socket_name,
};
use crate::recent::Query;
use crate::requests::{Batch, Choice};

/// Why nothing can be told of a proxy that hangs.
pub const SILENT: &str = "the proxy is running but does not respond: run standfast doctor";

/// Time for a proxy to answer.
const ANSWER: Duration = Duration::from_millis(500);
/// Likewise for the requests that read the whole configuration or all maps.
const COMPARISON: Duration = Duration::from_secs(10);
/// Likewise for recent requests.
const RECENT: Duration = Duration::from_secs(2);
/// How often proxies are looked for that began meanwhile.
const LOOK: Duration = Duration::from_secs(1);
/// Batches that wait to be printed.
const QUEUE: usize = 4;

/// A connection to a proxy.
struct Connection(BufReader<UnixStream>);

impl Connection {
    /// Asks, and waits for the first reply.
    fn ask(path: &Path, request: &ProxyRequest) -> io::Result<(Self, ProxyReply)> {
        let timeout = match request {
            ProxyRequest::RuntimeChanges
            | ProxyRequest::Contents
            | ProxyRequest::Loaded
            | ProxyRequest::Lists { .. } => COMPARISON,
            ProxyRequest::Recent { .. } => RECENT,
            _ => ANSWER,
        };
        Self::ask_within(path, request, timeout)
    }

    fn ask_within(
        path: &Path,
        request: &ProxyRequest,
        timeout: Duration,
    ) -> io::Result<(Self, ProxyReply)> {
        // One that hangs may have no room for another client.
        let mut stream = UnixStream::from(sys::channel::connect(path)?);
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(&(serde_json::to_string(request)? + "\n").into_bytes())?;
        let mut connection = Self(BufReader::new(stream));
        let reply = connection.reply()?;
        connection.0.get_ref().set_read_timeout(None)?;
        Ok((connection, reply))
    }

    fn reply(&mut self) -> io::Result<ProxyReply> {
        let mut line = String::new();
        match self.0.read_line(&mut line)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(ProxyReply::parse(line.as_bytes())?),
        }
    }
}

/// The answers of all proxies that have one.
fn ask(request: &ProxyRequest) -> io::Result<Vec<(Connection, ProxyReply)>> {
    Ok(ask_each(request)?.into_iter().flatten().collect())
}

/// The answer of each proxy; `None`: it runs, and has given none in time.
fn ask_each(request: &ProxyRequest) -> io::Result<Vec<Option<(Connection, ProxyReply)>>> {
    let entries = match fs::read_dir(DIRECTORY) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths: Vec<_> = entries
        .flatten()
        .filter(|entry| entry.file_name().to_str().is_some_and(is_socket_name))
        .map(|entry| entry.path())
        .collect();
    paths.sort_unstable();
    let mut answers = Vec::new();
    for path in paths {
        match Connection::ask(&path, request) {
            Ok(answer) => answers.push(Some(answer)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => answers.push(None),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            // One that has gone may have left its socket.
            Err(_) => {}
        }
    }
    Ok(answers)
}

/// The state of all proxies; one that hangs is [`ProxyStatus::silent`].
pub fn running() -> Vec<ProxyStatus> {
    let answers = ask_each(&ProxyRequest::Status).unwrap_or_default().into_iter();
    answers
        .filter_map(|answer| match answer {
            Some((_, ProxyReply::Status(status))) => Some(status),
            Some(_) => None,
            None => Some(ProxyStatus { silent: true, ..ProxyStatus::default() }),
        })
        .collect()
}

/// What all proxies run.
pub fn configurations() -> io::Result<Vec<ProxyConfiguration>> {
    let configuration = |(_, reply)| match reply {
        ProxyReply::Configuration(configuration) => Some(configuration),
        _ => None,
    };
    Ok(ask(&ProxyRequest::Configuration)?.into_iter().filter_map(configuration).collect())
}

/// Where a proxy differs from the files that it has loaded. `None`: it cannot be asked.
pub fn runtime_changes(of: u32) -> Option<Vec<RuntimeChange>> {
    ask(&ProxyRequest::RuntimeChanges).ok()?.into_iter().find_map(|(_, reply)| match reply {
        ProxyReply::RuntimeChanges { pid, changes } if pid == of => Some(changes),
        _ => None,
    })
}

/// The servers that `standfast server` has drained or disabled.
pub fn overridden_servers() -> Vec<crate::overrides::Target> {
    let answers = ask(&ProxyRequest::Servers { target: None }).unwrap_or_default().into_iter();
    let servers = answers.filter_map(|(_, reply)| match reply {
        ProxyReply::Servers(servers) => Some(servers),
        _ => None,
    });
    servers.flatten().filter(|it| it.overrides.state.is_some()).map(|it| it.name).collect()
}

/// Asks the proxy whose serving process is `pid`. With `-W`, its socket is named after its master.
fn ask_one(pid: u32, request: &ProxyRequest) -> Option<ProxyReply> {
    let owners = [Some(pid), sys::process::parent_of(pid)].into_iter().flatten();
    let mut sockets = owners.map(|it| Path::new(DIRECTORY).join(crate::proxy::socket_name(it)));
    sockets.find_map(|it| Connection::ask(&it, request).ok()).map(|(_, reply)| reply)
}

/// Like [`running`], with the time that a busy proxy with thousands of backends may need. Leaves out those that hang.
pub fn running_slowly() -> Vec<ProxyStatus> {
    let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    let sockets = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_socket_name));
    let status = |entry: fs::DirEntry| match Connection::ask_within(
        &entry.path(),
        &ProxyRequest::Status,
        COMPARISON,
    ) {
        Ok((_, ProxyReply::Status(status))) => Some(status),
        _ => None,
    };
    sockets.filter_map(status).collect()
}

/// What a proxy runs. `None`: it cannot be asked.
pub fn loaded(pid: u32) -> Option<LoadedConfiguration> {
    match ask_one(pid, &ProxyRequest::Loaded)? {
        ProxyReply::Loaded(loaded) if loaded.pid == pid => Some(*loaded),
        _ => None,
    }
}

/// The present entries of a proxy's maps and ACL files. `None`: it cannot be asked.
pub fn lists(pid: u32, names: Vec<String>) -> Option<Vec<Option<ListContent>>> {
    match ask_one(pid, &ProxyRequest::Lists { names })? {
        ProxyReply::Lists(lists) => Some(lists),
        _ => None,
    }
}

/// The certificates that all proxies show to clients; none where nobody may ask.
pub fn certificates() -> Vec<ServedCertificate> {
    let answers = ask(&ProxyRequest::Certificates).unwrap_or_default().into_iter();
    let certificates = answers.filter_map(|(_, reply)| match reply {
        ProxyReply::Certificates(certificates) => Some(certificates),
        _ => None,
    });
    certificates.flatten().collect()
}

/// The files that all proxies have loaded.
pub fn inputs() -> Vec<ProxyInputs> {
    let answers = ask(&ProxyRequest::Inputs).unwrap_or_default().into_iter();
    let inputs = answers.filter_map(|(_, reply)| match reply {
        ProxyReply::Inputs(inputs) => Some(inputs),
        _ => None,
    });
    inputs.collect()
}

/// What the proxies that are not stopping use now, by their pid.
pub fn contents() -> HashMap<u32, Vec<Item>> {
    let answers = ask(&ProxyRequest::Contents).unwrap_or_default().into_iter();
    let contents = answers.filter_map(|(_, reply)| match reply {
        ProxyReply::Contents { pid, items } => Some((pid, items?)),
        _ => None,
    });
    contents.collect()
}

/// The revocation lists that all proxies have in memory; none where nobody may ask.
pub fn revocation_lists() -> Vec<LoadedList> {
    let answers = ask(&ProxyRequest::Revocations).unwrap_or_default().into_iter();
    let lists = answers.filter_map(|(_, reply)| match reply {
        ProxyReply::Revocations(lists) => Some(lists),
        _ => None,
    });
    lists.flatten().collect()
}

/// The reply of each proxy to a query for recent requests; `None` if it hangs.
pub fn recent(query: &Query) -> io::Result<Vec<Option<ProxyReply>>> {
    let answers = ask_each(&ProxyRequest::Recent { query: query.clone() })?.into_iter();
    Ok(answers.map(|answer| answer.map(|(_, reply)| reply)).collect())
}

/// Calls `take` with the requests of all proxies, until it fails or no proxy is left.
pub fn follow<E: From<io::Error>>(
    choice: &Choice,
    mut take: impl FnMut(Batch) -> Result<(), E>,
    refusal: fn(String) -> E,
) -> Result<(), E> {
    let (sender, told) = sync_channel(QUEUE);
    let mut known = BTreeSet::new();
    let request = ProxyRequest::Requests { choice: choice.clone() };
    loop {
        let mut refused = None;
        for answer in ask_each(&request)? {
            let Some((connection, reply)) = answer else {
                refused = Some(SILENT.to_owned());
                continue;
            };
            match reply {
                ProxyReply::Requests(Batch { pid, .. }) if known.insert(pid) => {
                    let to = sender.clone();
                    thread::spawn(move || pass_on(connection, pid, &to));
                }
                ProxyReply::Error(reason) => refused = Some(reason),
                _ => {}
            }
        }
        if known.is_empty() {
            let none = "no Standfast daemon or proxy is running on this machine";
            return Err(refusal(refused.unwrap_or_else(|| none.to_owned())));
        }
        let until = Instant::now() + LOOK;
        loop {
            match told.recv_timeout(until.saturating_duration_since(Instant::now())) {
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

/// Passes on what a proxy tells, and at last that it has ended.
fn pass_on(mut connection: Connection, pid: u32, to: &SyncSender<(u32, Option<Batch>)>) {
    while let Ok(ProxyReply::Requests(batch)) = connection.reply() {
        if to.send((pid, Some(batch))).is_err() {
            return;
        }
    }
    // Nobody may listen any more.
    let _ = to.send((pid, None));
}
