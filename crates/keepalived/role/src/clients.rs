//! The role's clients. The supervisor passes their connections to the role. One thread per client reads requests and
//! forwards them to the role's thread, so a slow or idle client blocks only its own thread.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use control::api::{Attributed, MAX_REQUEST, Reply, Request};
use control::{Record, Records};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use sys::queue;

use crate::WakeFn;

/// Maximum number of simultaneous clients, counted separately for requests and for event streams.
const MAX_CLIENTS: usize = 32;
/// Maximum number of queued records for a client of the event stream; a client that is slower is
/// disconnected.
const STREAM_QUEUE: usize = 1024;
/// Timeout for a client to read a reply or to complete a line.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the role's reply. Clients have their own, shorter timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval for checking whether a client of the event stream is still connected.
const HANGUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Client threads only parse and print JSON.
const STACK: usize = 256 * 1024;

/// A request to the role's thread.
#[derive(Debug)]
pub struct Call<Own> {
    pub request: ClientRequest<Own>,
    /// The author, if the request is a command.
    pub by: Option<String>,
    /// Receives the reply.
    pub reply_to: SyncSender<Reply>,
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRequest<Own> {
    /// A request that every role supports.
    Common(Request),
    /// A role-specific request.
    Own(Own),
}

/// A message from a client's thread to the role's thread.
enum ClientMessage {
    /// A request, with the connection, which shows whether the client is still waiting.
    Call(Call<Value>, Arc<UnixStream>),
    /// Requests all stored records, and subscribes a follower to new ones. The client's thread unpacks them, because
    /// doing so for several clients at once would exceed BFD's detection time.
    Records { sender: SyncSender<Records>, follower: Option<Follower> },
}

/// A client of the event stream.
struct Follower {
    events: SyncSender<Reply>,
    /// Expires with the client's thread. The queue reveals that only on a send, and events may be weeks apart.
    alive: Weak<()>,
}

/// All clients.
pub(crate) struct Clients {
    /// Passes new connections to the thread that spawns the client threads.
    new_connections: Sender<UnixStream>,
    calls: queue::Receiver<ClientMessage>,
    streams: Vec<Follower>,
}

impl Clients {
    /// Starts the thread that spawns the client threads, which would inherit real-time priority from the role's thread.
    /// `wake` notifies the role's thread of requests.
    pub(crate) fn new(wake: WakeFn) -> io::Result<Self> {
        let (to_role, calls) = queue::channel();
        let (new_connections, connections) = channel();
        thread::Builder::new().name("clients".into()).stack_size(STACK).spawn(move || {
            spawn_client_threads(&connections, &to_role, &wake);
        })?;
        Ok(Self { new_connections, calls, streams: Vec::new() })
    }

    /// Serves a client.
    pub(crate) fn add(&self, stream: UnixStream) {
        // Fails only if the thread has ended.
        let _ = self.new_connections.send(stream);
    }

    /// The next request for the role, if any. Event streams, the whole history and unknown requests are handled here.
    pub(crate) fn next_call<Own: DeserializeOwned>(
        &mut self,
        records: &Records,
    ) -> Option<Call<Own>> {
        loop {
            let Call { request: parsed, by, reply_to: sender } = match self.calls.try_recv().ok()? {
                // The role was stalled and the client has reported a failure, so the command must not run now.
                ClientMessage::Call(Call { by: Some(by), .. }, client) if has_hung_up(&client) => {
                    log::warn!("command not executed: {by} disconnected while waiting");
                    continue;
                }
                ClientMessage::Call(call, _) => call,
                ClientMessage::Records { sender, follower } => {
                    self.streams.retain(|it| it.alive.strong_count() > 0);
                    if sender.try_send(records.clone()).is_ok() {
                        self.streams.extend(follower);
                    }
                    continue;
                }
            };
            let parsed = match parsed {
                ClientRequest::Common(request) => ClientRequest::Common(request),
                ClientRequest::Own(value) => match serde_json::from_value(value) {
                    Ok(own) => ClientRequest::Own(own),
                    Err(error) => {
                        let reason = format!("unknown request for this role: {error}");
                        let _ = sender.try_send(Reply::Error(reason));
                        continue;
                    }
                },
            };
            return Some(Call { request: parsed, by, reply_to: sender });
        }
    }

    /// Sends a record to the clients of the event stream; slow ones are disconnected.
    pub(crate) fn publish(&mut self, record: &Record) {
        self.streams.retain(|it| it.events.try_send(Reply::Event(record.clone())).is_ok());
    }
}

/// Counts one client against [`MAX_CLIENTS`] until it is dropped.
struct ClientSlot(Arc<AtomicUsize>);

impl ClientSlot {
    /// Takes a slot, or sends the client an error if none is free.
    fn take(count: &Arc<AtomicUsize>, client: &mut UnixStream) -> Option<Self> {
        let slot = Self(Arc::clone(count));
        if count.fetch_add(1, Ordering::Relaxed) >= MAX_CLIENTS {
            let _ = write_reply(client, &Reply::Error("too many clients, try again".into()));
            return None;
        }
        Some(slot)
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn spawn_client_threads(
    connections: &Receiver<UnixStream>,
    to_role: &queue::Sender<ClientMessage>,
    wake: &WakeFn,
) {
    let (requesters, followers) = (Arc::default(), Arc::default());
    for mut stream in connections {
        let Some(slot) = ClientSlot::take(&requesters, &mut stream) else { continue };
        let (to_role, wake, followers) = (to_role.clone(), wake.clone(), Arc::clone(&followers));
        // If the thread cannot be spawned, the connection is closed.
        let _ = thread::Builder::new().name("client".into()).stack_size(STACK).spawn(move || {
            // An early disconnect is not an error.
            let _ = serve(stream, slot, &followers, &to_role, &wake);
        });
    }
}

fn serve(
    mut stream: UnixStream,
    mut slot: ClientSlot,
    followers: &Arc<AtomicUsize>,
    to_role: &queue::Sender<ClientMessage>,
    wake: &WakeFn,
) -> io::Result<()> {
    stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    let client = Arc::new(stream.try_clone()?);
    let mut reader = BufReader::new(&*client);
    let alive = Arc::new(());
    loop {
        let mut line = Vec::new();
        reader.by_ref().take(MAX_REQUEST as u64).read_until(b'\n', &mut line)?;
        if line.is_empty() {
            return Ok(());
        }
        if line.last() != Some(&b'\n') && line.len() >= MAX_REQUEST {
            return write_reply(&mut stream, &Reply::Error("the request is too long".into()));
        }
        let mut by = None;
        let parsed = match serde_json::from_slice::<Value>(&line) {
            Ok(value) => match Request::deserialize(&value) {
                Ok(request) => ClientRequest::Common(request),
                Err(_) => {
                    by = value[Attributed::<()>::AUTHOR].as_str().map(str::to_owned);
                    ClientRequest::Own(value)
                }
            },
            Err(error) => {
                write_reply(&mut stream, &Reply::Error(format!("invalid request: {error}")))?;
                continue;
            }
        };
        let stored = |after, follower| {
            let records =
                call_role(to_role, wake, |sender| ClientMessage::Records { sender, follower })?;
            Ok(records.map(|it| Reply::Records(it.after(after))))
        };
        let (reply, events) = match parsed {
            ClientRequest::Common(Request::Events { after }) => {
                // A disconnected follower is detected late, so it must not hold a slot for requests.
                let Some(other) = ClientSlot::take(followers, &mut stream) else { return Ok(()) };
                drop(std::mem::replace(&mut slot, other));
                let (sender, events) = sync_channel(STREAM_QUEUE);
                let follower = Follower { events: sender, alive: Arc::downgrade(&alive) };
                (stored(after, Some(follower)), Some(events))
            }
            ClientRequest::Common(Request::History { subject: None }) => (stored(0, None), None),
            parsed => {
                let message = |sender| {
                    ClientMessage::Call(
                        Call { request: parsed, by, reply_to: sender },
                        Arc::clone(&client),
                    )
                };
                (call_role(to_role, wake, message), None)
            }
        };
        match reply? {
            Some(reply) => write_reply(&mut stream, &reply)?,
            // A follower reconnects by itself.
            None if events.is_some() => return Ok(()),
            None => {
                return write_reply(&mut stream, &Reply::Error("the role did not respond".into()));
            }
        }
        if let Some(events) = events {
            return stream_events(&mut stream, &events);
        }
    }
}

/// Sends a message to the role's thread and waits for the reply; `None` on timeout. Fails if the role has stopped.
fn call_role<T>(
    to_role: &queue::Sender<ClientMessage>,
    wake: &WakeFn,
    message: impl FnOnce(SyncSender<T>) -> ClientMessage,
) -> io::Result<Option<T>> {
    let (sender, replies) = sync_channel(1);
    to_role.send(message(sender)).or(Err(io::ErrorKind::BrokenPipe))?;
    wake();
    Ok(replies.recv_timeout(RESPONSE_TIMEOUT).ok())
}

/// Writes events until the client disconnects or the role ends. Events may be days apart, so
/// disconnected clients are detected in between.
fn stream_events(stream: &mut UnixStream, events: &Receiver<Reply>) -> io::Result<()> {
    loop {
        match events.recv_timeout(HANGUP_CHECK_INTERVAL) {
            Ok(event) => write_reply(stream, &event)?,
            Err(RecvTimeoutError::Timeout) if has_hung_up(stream) => return Ok(()),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

/// Whether the other end is closed. A client that only closed its writing side still listens.
pub fn has_hung_up(stream: &impl AsFd) -> bool {
    let mut now = [PollFd::new(stream.as_fd(), PollFlags::empty())];
    let gone = PollFlags::POLLHUP | PollFlags::POLLERR;
    poll(&mut now, PollTimeout::ZERO).is_ok()
        && now[0].revents().is_some_and(|events| events.intersects(gone))
}

fn write_reply(stream: &mut UnixStream, reply: &Reply) -> io::Result<()> {
    let mut text = serde_json::to_string(reply).map_err(io::Error::other)?;
    text.push('\n');
    stream.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use control::api::RouterRequest;

    use super::*;

    fn clients() -> Clients {
        Clients::new(Arc::new(|| {})).unwrap()
    }

    fn connect(clients: &Clients) -> UnixStream {
        let (ours, theirs) = UnixStream::pair().unwrap();
        clients.add(theirs);
        ours
    }

    fn lines(stream: &UnixStream) -> BufReader<UnixStream> {
        BufReader::new(stream.try_clone().unwrap())
    }

    fn read(reader: &mut BufReader<UnixStream>) -> Reply {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap()
    }

    fn record() -> Record {
        Record {
            seq: 1,
            time: control::Timestamp::default(),
            severity: control::Severity::Info,
            subject: None,
            kind: "test".into(),
            from: None,
            to: None,
            message: "hello".into(),
            cause: None,
            hint: None,
        }
    }

    fn poll_until<T>(time: Duration, mut found: impl FnMut() -> Option<T>) -> Option<T> {
        let started = std::time::Instant::now();
        while started.elapsed() < time {
            if let Some(it) = found() {
                return Some(it);
            }
            thread::sleep(Duration::from_millis(1));
        }
        None
    }

    /// Acts as the role until the next follower is subscribed.
    fn admit(clients: &mut Clients, records: &Records) {
        let before = clients.streams.len();
        let is_subscribed = || {
            assert!(clients.next_call::<Value>(records).is_none());
            (clients.streams.len() > before).then_some(())
        };
        poll_until(CLIENT_TIMEOUT, is_subscribed).unwrap();
    }

    #[test]
    fn real_time_stored_records_are_unpacked_by_the_client_thread() {
        for request in ["events", "history"] {
            let clients = clients();
            let mut client = connect(&clients);
            writeln!(client, r#"{{"request":"{request}"}}"#).unwrap();
            let message = poll_until(CLIENT_TIMEOUT, || clients.calls.try_recv().ok());
            let Some(ClientMessage::Records { sender, .. }) = message else { panic!("{request}") };
            let mut records = Records::default();
            records.add(record());
            let shared = records.clone();
            records.add(record());
            sender.send(shared).unwrap();
            assert_eq!(read(&mut lines(&client)), Reply::Records(vec![record()]));
        }
    }

    #[test]
    fn real_time_request_reaches_the_role_and_reply_reaches_the_client() {
        let mut clients = clients();
        let mut client = connect(&clients);
        let mut reader = lines(&client);
        client.write_all(b"nonsense\n{\"request\":\"handover\",\"instance\":\"A\"}\n").unwrap();
        assert!(
            matches!(read(&mut reader), Reply::Error(text) if text.contains("invalid request"))
        );
        let call = poll_until(CLIENT_TIMEOUT, || clients.next_call::<Value>(&Records::default()));
        let Call { request: parsed, reply_to: sender, .. } = call.unwrap();
        let ClientRequest::Own(value) = parsed else { panic!("{parsed:?}") };
        let handover = RouterRequest::Handover { instance: "A".into(), deadline: None };
        assert_eq!(serde_json::from_value::<RouterRequest>(value).unwrap(), handover);
        sender.send(Reply::Done("handed over".into())).unwrap();
        assert_eq!(read(&mut reader), Reply::Done("handed over".into()));
    }

    #[test]
    fn real_time_event_stream_continues_and_slow_client_is_dropped() {
        let mut clients = clients();
        let (full, _kept) = sync_channel(0);
        let alive = Arc::new(());
        clients.streams.push(Follower { events: full, alive: Arc::downgrade(&alive) });
        let mut client = connect(&clients);
        client.write_all(b"{\"request\":\"events\"}\n").unwrap();
        let mut records = Records::default();
        records.add(record());
        admit(&mut clients, &records);
        clients.publish(&record());
        assert_eq!(clients.streams.len(), 1);
        let mut lines = lines(&client);
        assert_eq!(read(&mut lines), Reply::Records(vec![record()]));
        assert_eq!(read(&mut lines), Reply::Event(record()));
    }

    #[test]
    fn real_time_disconnected_followers_are_removed_without_an_event() {
        let mut clients = clients();
        for _ in 0..3 {
            let mut client = connect(&clients);
            client.write_all(b"{\"request\":\"events\"}\n").unwrap();
            let is_connected = |it: &Follower| it.alive.strong_count() > 0;
            let is_subscribed = || {
                assert!(clients.next_call::<Value>(&Records::default()).is_none());
                clients.streams.iter().any(is_connected).then_some(())
            };
            poll_until(CLIENT_TIMEOUT, is_subscribed).unwrap();
            assert_eq!(clients.streams.len(), 1);
            drop(client);
            poll_until(CLIENT_TIMEOUT, || (!is_connected(&clients.streams[0])).then_some(()))
                .unwrap();
        }
    }

    #[test]
    fn real_time_disconnected_followers_free_their_slots() {
        let mut clients = clients();
        let mut subscribe = || {
            let mut client = connect(&clients);
            client.write_all(b"{\"request\":\"events\"}\n").unwrap();
            admit(&mut clients, &Records::default());
            client
        };
        let listener = subscribe();
        // The client half-closes its connection, and keeps receiving events.
        listener.shutdown(std::net::Shutdown::Write).unwrap();
        let others: Vec<_> = (1..MAX_CLIENTS).map(|_| subscribe()).collect();
        // Followers do not use the slots for requests.
        let mut client = connect(&clients);
        let _ = client.write_all(b"nonsense\n");
        let reply = read(&mut lines(&client));
        assert!(
            matches!(&reply, Reply::Error(text) if text.contains("invalid request")),
            "{reply:?}"
        );
        drop(others);
        let started = std::time::Instant::now();
        loop {
            let mut client = connect(&clients);
            let _ = client.write_all(b"{\"request\":\"events\"}\n");
            if poll_until(Duration::from_millis(100), || clients.calls.try_recv().ok()).is_some() {
                break;
            }
            assert!(started.elapsed() < Duration::from_secs(30), "the slots were not freed");
        }
        clients.publish(&record());
        let mut lines = lines(&listener);
        assert_eq!(read(&mut lines), Reply::Records(Vec::new()));
        assert_eq!(read(&mut lines), Reply::Event(record()));
    }
}
