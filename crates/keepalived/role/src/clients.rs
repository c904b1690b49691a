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

use crate::Bell;

/// Maximum number of simultaneous clients that ask, and of those that follow events; others are rejected.
const MAX_CLIENTS: usize = 32;
/// Maximum number of queued records for a client of the event stream; a client that is slower is
/// disconnected.
const STREAM_QUEUE: usize = 1024;
/// Timeout for a client to read an answer or to complete a line.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the role to answer. Clients have their own, shorter timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval for checking whether a client of the event stream is still connected.
const LISTENING: Duration = Duration::from_secs(1);
/// Client threads only parse and print JSON.
const STACK: usize = 256 * 1024;

/// A request to the role's thread.
#[derive(Debug)]
pub struct Call<Own> {
    /// What is asked.
    pub asked: ClientRequest<Own>,
    /// Who asks, if it is an order.
    pub by: Option<String>,
    /// Receives the answer.
    pub answer: SyncSender<Reply>,
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRequest<Own> {
    /// A request that every role answers.
    Common(Request),
    /// A request that only this role answers.
    Own(Own),
}

/// What a client's thread wants of the role's.
enum ClientMessage {
    /// With the connection, which tells whether the client still waits.
    Call(Call<Value>, Arc<UnixStream>),
    /// All stored records, and for a follower every further one. The client's thread unpacks them: for a few
    /// clients at once that takes longer than BFD waits.
    Records { answer: SyncSender<Records>, follower: Option<Follower> },
}

/// A client of the event stream.
struct Follower {
    events: SyncSender<Reply>,
    /// Ends with the client's thread. The queue tells that only to who sends, and events may be weeks apart.
    presence: Weak<()>,
}

/// All clients.
pub(crate) struct Clients {
    /// To the thread that starts the clients' threads.
    arrivals: Sender<UnixStream>,
    calls: queue::Receiver<ClientMessage>,
    streams: Vec<Follower>,
}

impl Clients {
    /// Starts the thread that starts the clients' threads: those of the role's thread would have its
    /// real-time priority. `wake` notifies the role's thread of requests.
    ///
    /// # Errors
    /// Out of threads.
    pub(crate) fn new(wake: Bell) -> io::Result<Self> {
        let (to_role, calls) = queue::channel();
        let (arrivals, arriving) = channel();
        thread::Builder::new().name("clients".into()).stack_size(STACK).spawn(move || {
            receive(&arriving, &to_role, &wake);
        })?;
        Ok(Self { arrivals, calls, streams: Vec::new() })
    }

    /// Serves a client.
    pub(crate) fn add(&self, stream: UnixStream) {
        // The thread ends with us.
        let _ = self.arrivals.send(stream);
    }

    /// The next request for the role, if any. Event streams, the whole history and unknown requests are handled here.
    pub(crate) fn next_call<Own: DeserializeOwned>(
        &mut self,
        records: &Records,
    ) -> Option<Call<Own>> {
        loop {
            let Call { asked, by, answer } = match self.calls.try_recv().ok()? {
                // We stood still, and it has told of a failure: nobody expects the order to be carried out now.
                ClientMessage::Call(Call { by: Some(by), .. }, client) if has_hung_up(&client) => {
                    log::warn!("command not executed: {by} disconnected while waiting");
                    continue;
                }
                ClientMessage::Call(call, _) => call,
                ClientMessage::Records { answer, follower } => {
                    self.streams.retain(|it| it.presence.strong_count() > 0);
                    if answer.try_send(records.clone()).is_ok() {
                        self.streams.extend(follower);
                    }
                    continue;
                }
            };
            let asked = match asked {
                ClientRequest::Common(request) => ClientRequest::Common(request),
                ClientRequest::Own(value) => match serde_json::from_value(value) {
                    Ok(own) => ClientRequest::Own(own),
                    Err(error) => {
                        let reason = format!("unknown request for this role: {error}");
                        let _ = answer.try_send(Reply::Error(reason));
                        continue;
                    }
                },
            };
            return Some(Call { asked, by, answer });
        }
    }

    /// Sends a record to the clients of the event stream; slow ones are disconnected.
    pub(crate) fn publish(&mut self, record: &Record) {
        self.streams.retain(|it| it.events.try_send(Reply::Event(record.clone())).is_ok());
    }
}

/// One of [`MAX_CLIENTS`], which it counts.
struct ClientSlot(Arc<AtomicUsize>);

impl ClientSlot {
    /// Takes one, or tells the client that there is none.
    fn take(count: &Arc<AtomicUsize>, client: &mut UnixStream) -> Option<Self> {
        let place = Self(Arc::clone(count));
        if count.fetch_add(1, Ordering::Relaxed) >= MAX_CLIENTS {
            let _ = write_reply(client, &Reply::Error("too many clients, try again".into()));
            return None;
        }
        Some(place)
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn receive(arriving: &Receiver<UnixStream>, to_role: &queue::Sender<ClientMessage>, wake: &Bell) {
    let (asking, following) = (Arc::default(), Arc::default());
    for mut stream in arriving {
        let Some(place) = ClientSlot::take(&asking, &mut stream) else { continue };
        let (to_role, wake, following) = (to_role.clone(), wake.clone(), Arc::clone(&following));
        // Without a thread the client finds its connection closed.
        let _ = thread::Builder::new().name("client".into()).stack_size(STACK).spawn(move || {
            // A client that disconnects early is no error.
            let _ = serve(stream, place, &following, &to_role, &wake);
        });
    }
}

fn serve(
    mut stream: UnixStream,
    mut place: ClientSlot,
    following: &Arc<AtomicUsize>,
    to_role: &queue::Sender<ClientMessage>,
    wake: &Bell,
) -> io::Result<()> {
    stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    let client = Arc::new(stream.try_clone()?);
    let mut reader = BufReader::new(&*client);
    let presence = Arc::new(());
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
        let asked = match serde_json::from_slice::<Value>(&line) {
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
            let records = ask(to_role, wake, |answer| ClientMessage::Records { answer, follower })?;
            Ok(records.map(|it| Reply::Records(it.after(after))))
        };
        let (reply, events) = match asked {
            ClientRequest::Common(Request::Events { after }) => {
                // A follower that has gone is noticed late: it must not keep out who asks for the state.
                let Some(other) = ClientSlot::take(following, &mut stream) else { return Ok(()) };
                drop(std::mem::replace(&mut place, other));
                let (sender, events) = sync_channel(STREAM_QUEUE);
                let follower = Follower { events: sender, presence: Arc::downgrade(&presence) };
                (stored(after, Some(follower)), Some(events))
            }
            ClientRequest::Common(Request::History { subject: None }) => (stored(0, None), None),
            asked => {
                let wish =
                    |answer| ClientMessage::Call(Call { asked, by, answer }, Arc::clone(&client));
                (ask(to_role, wake, wish), None)
            }
        };
        match reply? {
            Some(reply) => write_reply(&mut stream, &reply)?,
            // A follower comes again by itself.
            None if events.is_some() => return Ok(()),
            None => {
                return write_reply(&mut stream, &Reply::Error("the role did not respond".into()));
            }
        }
        if let Some(events) = events {
            return pass_on(&mut stream, &events);
        }
    }
}

/// What the role's thread answers, if it does. Fails if it takes no requests any more.
fn ask<T>(
    to_role: &queue::Sender<ClientMessage>,
    wake: &Bell,
    wish: impl FnOnce(SyncSender<T>) -> ClientMessage,
) -> io::Result<Option<T>> {
    let (answer, answers) = sync_channel(1);
    to_role.send(wish(answer)).or(Err(io::ErrorKind::BrokenPipe))?;
    wake();
    Ok(answers.recv_timeout(RESPONSE_TIMEOUT).ok())
}

/// Writes events until the client disconnects or the role ends. Events may be days apart, so
/// disconnected clients are detected in between.
fn pass_on(stream: &mut UnixStream, events: &Receiver<Reply>) -> io::Result<()> {
    loop {
        match events.recv_timeout(LISTENING) {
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

    fn within<T>(time: Duration, mut found: impl FnMut() -> Option<T>) -> Option<T> {
        let begun = std::time::Instant::now();
        while begun.elapsed() < time {
            if let Some(it) = found() {
                return Some(it);
            }
            thread::sleep(Duration::from_millis(1));
        }
        None
    }

    /// Does the role's part for the next follower.
    fn admit(clients: &mut Clients, records: &Records) {
        let before = clients.streams.len();
        let has_come = || {
            assert!(clients.next_call::<Value>(records).is_none());
            (clients.streams.len() > before).then_some(())
        };
        within(CLIENT_TIMEOUT, has_come).unwrap();
    }

    #[test]
    fn real_time_the_role_unpacks_no_stored_records() {
        for request in ["events", "history"] {
            let clients = clients();
            let mut client = connect(&clients);
            writeln!(client, r#"{{"request":"{request}"}}"#).unwrap();
            let wish = within(CLIENT_TIMEOUT, || clients.calls.try_recv().ok());
            let Some(ClientMessage::Records { answer, .. }) = wish else { panic!("{request}") };
            let mut records = Records::default();
            records.add(record());
            let shared = records.clone();
            records.add(record());
            answer.send(shared).unwrap();
            assert_eq!(read(&mut lines(&client)), Reply::Records(vec![record()]));
        }
    }

    #[test]
    fn real_time_a_request_reaches_the_role_and_its_answer_the_client() {
        let mut clients = clients();
        let mut client = connect(&clients);
        let mut reader = lines(&client);
        client.write_all(b"nonsense\n{\"request\":\"handover\",\"instance\":\"A\"}\n").unwrap();
        assert!(
            matches!(read(&mut reader), Reply::Error(text) if text.contains("invalid request"))
        );
        let call = within(CLIENT_TIMEOUT, || clients.next_call::<Value>(&Records::default()));
        let Call { asked, answer, .. } = call.unwrap();
        let ClientRequest::Own(value) = asked else { panic!("{asked:?}") };
        let handover = RouterRequest::Handover { instance: "A".into(), deadline: None };
        assert_eq!(serde_json::from_value::<RouterRequest>(value).unwrap(), handover);
        answer.send(Reply::Done("handed over".into())).unwrap();
        assert_eq!(read(&mut reader), Reply::Done("handed over".into()));
    }

    #[test]
    fn real_time_the_event_stream_goes_on_and_a_slow_client_is_cut_off() {
        let mut clients = clients();
        let (full, _kept) = sync_channel(0);
        let presence = Arc::new(());
        clients.streams.push(Follower { events: full, presence: Arc::downgrade(&presence) });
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
    fn real_time_followers_that_have_gone_are_forgotten_without_an_event() {
        let mut clients = clients();
        for _ in 0..3 {
            let mut client = connect(&clients);
            client.write_all(b"{\"request\":\"events\"}\n").unwrap();
            let is_there = |it: &Follower| it.presence.strong_count() > 0;
            let has_come = || {
                assert!(clients.next_call::<Value>(&Records::default()).is_none());
                clients.streams.iter().any(is_there).then_some(())
            };
            within(CLIENT_TIMEOUT, has_come).unwrap();
            assert_eq!(clients.streams.len(), 1);
            drop(client);
            within(CLIENT_TIMEOUT, || (!is_there(&clients.streams[0])).then_some(())).unwrap();
        }
    }

    #[test]
    fn real_time_clients_of_the_stream_that_have_gone_leave_their_places() {
        let mut clients = clients();
        let mut subscribe = || {
            let mut client = connect(&clients);
            client.write_all(b"{\"request\":\"events\"}\n").unwrap();
            admit(&mut clients, &Records::default());
            client
        };
        let listener = subscribe();
        // It has nothing more to ask, and goes on listening.
        listener.shutdown(std::net::Shutdown::Write).unwrap();
        let others: Vec<_> = (1..MAX_CLIENTS).map(|_| subscribe()).collect();
        // Who only asks has a place all the time.
        let mut client = connect(&clients);
        let _ = client.write_all(b"nonsense\n");
        let told = read(&mut lines(&client));
        assert!(
            matches!(&told, Reply::Error(text) if text.contains("invalid request")),
            "{told:?}"
        );
        drop(others);
        let begun = std::time::Instant::now();
        loop {
            let mut client = connect(&clients);
            let _ = client.write_all(b"{\"request\":\"events\"}\n");
            if within(Duration::from_millis(100), || clients.calls.try_recv().ok()).is_some() {
                break;
            }
            assert!(begun.elapsed() < Duration::from_secs(30), "the places stay taken");
        }
        clients.publish(&record());
        let mut lines = lines(&listener);
        assert_eq!(read(&mut lines), Reply::Records(Vec::new()));
        assert_eq!(read(&mut lines), Reply::Event(record()));
    }
}
