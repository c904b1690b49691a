//! The events of all roles as Server-Sent Events. Each event's id is the position after it, so a client can resume
//! without loss, even after a role or this process has restarted.

use std::cell::Cell;
use std::rc::Rc;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use control::balancing::{RealServer, VirtualServer};
use control::daemon::Event;
use control::journal::PROXY;
use control::link::Events;
use control::{Balancing, Record};
use http::{Head, Version};
use sorting::Arrange as _;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::interval;

use crate::access::Client;
use crate::api::connection::{Connection, WRITE_TIMEOUT};
use crate::daemon::ROLES;
use crate::request::Problem;
use crate::state::Console;

/// Maximum number of event stream clients on the unix socket, and as many over TCP. Each has a thread in every role.
const MAX_FOLLOWERS: usize = 12;
/// Batches of records queued between the roles and a client. A client that overflows this queue and the roles' own
/// queues resumes from its position.
const QUEUE_LENGTH: usize = 16;
/// The interval of keep-alive comments, which detect dead connections.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// How far a client has read: the number of the last record of each role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position([u64; ROLES.len()]);

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (role, seq) in self.0.iter().enumerate() {
            write!(f, "{}{seq:x}", if role == 0 { "" } else { "-" })?;
        }
        Ok(())
    }
}

impl FromStr for Position {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.split('-');
        let mut seen = [0; ROLES.len()];
        for seq in &mut seen {
            *seq = u64::from_str_radix(parts.next().ok_or(())?, 16).map_err(|_| ())?;
        }
        parts.next().is_none().then_some(Self(seen)).ok_or(())
    }
}

/// A client that follows events.
pub(crate) struct Follower {
    filter: Filter,
    position: Position,
    /// Whether it wants the stored events after its position.
    wants_stored: bool,
    slot: FollowerSlot,
}

/// Counts a client towards [`MAX_FOLLOWERS`] until it is dropped.
pub(crate) struct FollowerSlot(Rc<Cell<usize>>);

impl FollowerSlot {
    pub(crate) fn take(console: &Console, client: Client) -> Result<Self, Problem> {
        let [local, remote] = &console.followers;
        // Separate limits keep TCP clients from locking root out.
        let count = if matches!(client, Client::Local { .. }) { local } else { remote };
        if count.get() >= MAX_FOLLOWERS {
            return Err(Problem::new(503, "too many event stream clients").hint("try again"));
        }
        count.set(count.get() + 1);
        Ok(Self(Rc::clone(count)))
    }
}

impl Drop for FollowerSlot {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl Follower {
    /// `after`: the id of an event; `0`: all stored events; `None`: only new events.
    pub(crate) fn new(
        console: &Console,
        client: Client,
        filter: Filter,
        after: Option<&str>,
    ) -> Result<Self, Problem> {
        let position = match after {
            None | Some("0") => Position::default(),
            Some(id) => id.parse().map_err(|()| {
                Problem::new(400, format!("invalid event id `{id}`"))
                    .hint("use the id of an event, or 0 for all stored events")
            })?,
        };
        let slot = FollowerSlot::take(console, client)?;
        Ok(Self { filter, position, wants_stored: after.is_some(), slot })
    }
}

/// The index of a role in [`ROLES`], and its records.
type Batch = (usize, Vec<Record>);

/// Writes events until the client disconnects.
pub(super) async fn stream(
    client: &mut Connection,
    console: &Rc<Console>,
    follower: Follower,
) -> io::Result<()> {
    let Follower { filter, mut position, wants_stored, slot: _slot } = follower;
    // The stored events of all roles come first, sorted by time.
    let (sender, batches) = channel(QUEUE_LENGTH);
    let mut stored = Vec::new();
    for (role, name) in ROLES.into_iter().enumerate() {
        let (records, events) =
            Events::subscribe(&console.link.roles, name, position.0[role]).await;
        stored.extend(records.into_iter().map(|record| (role, record)));
        tokio::task::spawn_local(follow(Rc::clone(console), role, events, sender.clone()));
    }
    drop(sender);
    stored.arrange_by_key(|(_, record)| record.time);

    write_stream_head(client).await?;
    for (role, record) in stored {
        position.0[role] = position.0[role].max(record.seq);
        if wants_stored && filter.matches(&record) {
            client.write_all(text(role, record, position).as_bytes()).await?;
        }
    }
    let render = |(role, records): Batch| {
        let mut out = String::new();
        for record in records {
            position.0[role] = record.seq;
            if filter.matches(&record) {
                out.push_str(&text(role, record, position));
            }
        }
        out
    };
    relay(client, batches, WRITE_TIMEOUT, render).await
}

/// Writes the head of a stream of events.
pub(super) async fn write_stream_head(client: &mut Connection) -> io::Result<()> {
    let mut head = Head::response(200, b"OK", Version::Http11);
    head.add(b"content-type", b"text/event-stream");
    head.add(b"cache-control", b"no-store");
    head.add(b"connection", b"close");
    client.write_head(&head).await
}

/// Writes events until there are no more, the client disconnects, or a write takes longer than `write_timeout`.
pub(super) async fn relay<T>(
    client: &mut Connection,
    mut events: Receiver<T>,
    write_timeout: Duration,
    mut text: impl FnMut(T) -> String,
) -> io::Result<()> {
    let mut keep_alive = interval(KEEP_ALIVE_INTERVAL);
    let mut rest = [0; 256];
    loop {
        tokio::select! {
            event = events.recv() => {
                let Some(event) = event else { return Ok(()) };
                client.write_within(text(event).as_bytes(), write_timeout).await?;
            }
            // The first tick is immediate. It shows the client that no event is lost from now on.
            _ = keep_alive.tick() => {
                client.write_within(b":\n\n", write_timeout).await?;
            }
            read = client.stream.read(&mut rest) => {
                if read? == 0 {
                    return Ok(());
                }
            }
        }
    }
}

fn text(role: usize, record: Record, position: Position) -> String {
    let event = Event { role: ROLES[role].to_owned(), record };
    let data = serde_json::to_string(&event).unwrap_or_default();
    format!("id: {position}\ndata: {data}\n\n")
}

/// Forwards the records of a role until the client disconnects.
async fn follow(console: Rc<Console>, role: usize, mut events: Events, to: Sender<Batch>) {
    loop {
        let records = tokio::select! {
            records = events.next(&console.link.roles) => records,
            () = to.closed() => return,
        };
        if ROLES[role] == PROXY {
            console.journal.invalidate();
        }
        if to.send((role, records)).await.is_err() {
            return;
        }
    }
}

/// Selects records. Without a name: all.
#[derive(Debug, Default)]
pub(crate) struct Filter {
    name: Option<String>,
    /// The matching virtual servers, and real servers of a virtual server.
    servers: Vec<Server>,
}

#[derive(Debug)]
struct Server {
    virtual_server: String,
    real_server: Option<String>,
}

impl Server {
    fn new(of: &VirtualServer, real: Option<&RealServer>) -> Self {
        let real_server = real.map(|real| real.name.clone());
        Self { virtual_server: of.name.clone(), real_server }
    }
}

impl Filter {
    /// Selects the records of an instance, a sync group, or servers in any notation.
    pub(crate) fn of(name: &str, balancing: Option<&Balancing>) -> Self {
        let mut servers = Vec::new();
        for v in balancing.iter().flat_map(|all| &all.virtual_servers) {
            if v.matches_name(name) {
                servers.push(Server::new(v, None));
            }
            let real = v.real_servers.iter().filter(|r| r.matches_name(name));
            servers.extend(real.map(|r| Server::new(v, Some(r))));
        }
        Self { name: Some(name.to_owned()), servers }
    }

    pub(crate) fn has_servers(&self) -> bool {
        !self.servers.is_empty()
    }

    pub(crate) fn matches(&self, record: &Record) -> bool {
        let Some(name) = &self.name else { return true };
        let Some(subject) = &record.subject else { return false };
        record.is_about(name)
            || self.servers.iter().any(|server| match &server.real_server {
                // Events of its real servers have the subject `REAL of VIRTUAL`.
                None => {
                    let prefix = subject.strip_suffix(server.virtual_server.as_str());
                    prefix.is_some_and(|rest| rest.is_empty() || rest.ends_with(" of "))
                }
                Some(real) => *subject == format!("{real} of {}", server.virtual_server),
            })
    }
}

#[cfg(test)]
mod tests {
    use control::balancing::Settings;
    use control::{Severity, Timestamp};

    use super::*;

    fn record(subject: Option<&str>, message: &str) -> Record {
        Record {
            seq: 1,
            time: Timestamp::from_micros(1),
            severity: Severity::Info,
            subject: subject.map(str::to_owned),
            kind: "k".into(),
            from: None,
            to: None,
            message: message.into(),
            cause: None,
            hint: None,
        }
    }

    fn farm() -> Balancing {
        let real = |host: u8| RealServer {
            name: format!("[10.0.0.{host}]:tcp:80"),
            address: Some(([10, 0, 0, host], 80).into()),
            ..RealServer::default()
        };
        let web = VirtualServer {
            name: "[198.51.100.1]:tcp:80".into(),
            protocol: "tcp".into(),
            settings: Settings {
                address: Some(([198, 51, 100, 1], 80).into()),
                ..Settings::default()
            },
            real_servers: vec![real(2), real(3)],
            ..VirtualServer::default()
        };
        Balancing { virtual_servers: vec![web], ..Balancing::default() }
    }

    #[test]
    fn position_round_trips_through_text() {
        let position = Position([0x5_a1b2, 0, 0x1f]);
        assert_eq!(position.to_string(), "5a1b2-0-1f");
        assert_eq!("5a1b2-0-1f".parse(), Ok(position));
        for invalid in ["", "x", "5", "5-1", "5-1-2-3", "5--2", "5-x"] {
            assert_eq!(invalid.parse::<Position>(), Err(()), "{invalid}");
        }
    }

    #[test]
    fn filter_without_a_name_matches_everything() {
        let filter = Filter::default();
        assert!(
            filter.matches(&record(None, "started")) && filter.matches(&record(Some("A"), "x"))
        );
    }

    #[test]
    fn filter_matches_a_name_in_any_notation() {
        let filter = Filter::of("A", Some(&farm()));
        assert!(
            filter.matches(&record(Some("A"), "x")) && !filter.matches(&record(Some("B"), "x"))
        );
        assert!(!filter.matches(&record(None, "A")));
        let web = record(Some("[198.51.100.1]:tcp:80"), "quorum lost");
        let real = record(Some("[10.0.0.2]:tcp:80 of [198.51.100.1]:tcp:80"), "down");
        let filter = |name| Filter::of(name, Some(&farm()));
        assert!(
            filter("198.51.100.1:80").matches(&web) && filter("198.51.100.1:80").matches(&real)
        );
        assert!(filter("10.0.0.2").matches(&real) && !filter("10.0.0.2").matches(&web));
        assert!(!filter("10.0.0.3").matches(&real) && !filter("198.51.100.2").matches(&web));
    }
}
