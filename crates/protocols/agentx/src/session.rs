//! A session with the master agent: opens it, keeps it alive, and reopens it when it is lost.

use std::collections::VecDeque;
use std::time::Duration;

use crate::message::{Body, ByteOrder, Message, VarBind, error};
use crate::{Oid, Value};

/// How long the master may take to respond. `snmpd` hangs for half a minute on a machine with thousands of addresses,
/// and a new session would only wait again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between pings.
const PING_INTERVAL: Duration = Duration::from_secs(15);
/// The initial and the maximum delay before reconnecting.
const RETRY_DELAY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(15));
/// `reasonShutdown` in a Close PDU.
const SHUTDOWN: u8 = 5;

/// The subagent's identity and subtrees.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The subagent's OID; may be empty.
    pub id: Oid,
    pub description: String,
    /// The subtrees to register.
    pub subtrees: Vec<Oid>,
}

/// An event on the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input<'a> {
    /// The connection is established.
    Connected,
    /// Bytes have arrived.
    Received(&'a [u8]),
    /// The connection failed or was lost, for this reason.
    Lost(&'a str),
}

/// An action or event for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Connect to the master.
    Connect,
    /// Write these bytes.
    Send(Vec<u8>),
    /// Close the connection.
    Disconnect,
    /// A request from the master. The caller must call [`Session::respond`].
    Request(Message),
    /// The master has opened the session.
    Opened,
    /// The session could not be opened or was lost, for this reason. Reported once until it is open again.
    Failed(String),
    /// Another session has registered this subtree. Reported once.
    AlreadyRegistered(Oid),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Waiting to reconnect.
    Disconnected { until: Duration },
    /// Waiting for [`Input::Connected`].
    Connecting,
    /// The master has yet to accept the session.
    Opening { until: Duration },
    /// The master has accepted the session.
    Open {
        /// The session ID that the master assigned.
        id: u32,
        /// When the next ping is due, or its response if one was sent.
        next: Duration,
        pinged: bool,
    },
}

#[derive(Debug)]
pub struct Session {
    settings: Settings,
    state: State,
    received: Vec<u8>,
    output: VecDeque<Output>,
    /// The packet ID of the last message sent.
    packet: u32,
    /// Registrations that await a response.
    registering: Vec<(u32, Oid)>,
    /// Subtrees that another session has registered.
    taken: Vec<Oid>,
    retry_delay: Duration,
    /// The current failure has been reported.
    is_failure_reported: bool,
    /// When the master last reported its `sysUpTime`, and the value.
    master_uptime: (Duration, u32),
}

impl Session {
    /// A session that connects at once.
    pub fn new(settings: Settings, now: Duration) -> Self {
        Self {
            settings,
            state: State::Disconnected { until: now },
            received: Vec::new(),
            output: VecDeque::new(),
            packet: 0,
            registering: Vec::new(),
            taken: Vec::new(),
            retry_delay: RETRY_DELAY.0,
            is_failure_reported: false,
            master_uptime: (now, 0),
        }
    }

    pub fn handle(&mut self, input: Input<'_>, now: Duration) {
        match input {
            Input::Connected => {
                let Settings { id, description, .. } = &self.settings;
                let (id, description) = (id.clone(), description.clone().into_bytes());
                self.state = State::Opening { until: now + RESPONSE_TIMEOUT };
                self.send_request(Body::Open { timeout: 0, id, description });
            }
            Input::Received(bytes) => {
                self.received.extend_from_slice(bytes);
                self.read(now);
            }
            Input::Lost(reason) => self.fail(reason, now),
        }
    }

    /// Handles expired timers.
    pub fn handle_timeout(&mut self, now: Duration) {
        match self.state {
            State::Disconnected { until } if until <= now => {
                self.state = State::Connecting;
                self.output.push_back(Output::Connect);
            }
            State::Opening { until } if until <= now => self.fail("it does not respond", now),
            State::Open { next, pinged: true, .. } if next <= now => {
                self.fail("it has stopped responding", now);
            }
            State::Open { id, next, pinged: false } if next <= now => {
                self.state = State::Open { id, next: now + RESPONSE_TIMEOUT, pinged: true };
                self.send_request(Body::Ping);
                // The session that had these subtrees may have closed.
                self.taken.clone().into_iter().for_each(|subtree| self.register(subtree));
            }
            _ => {}
        }
    }

    /// When [`Self::handle_timeout`] is due.
    pub fn poll_timeout(&self) -> Option<Duration> {
        match self.state {
            State::Disconnected { until } | State::Opening { until } => Some(until),
            State::Open { next, .. } => Some(next),
            State::Connecting => None,
        }
    }

    /// The next action or event.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.output.pop_front()
    }

    /// Whether notifications reach the master.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open { .. })
    }

    /// The master's `sysUpTime` at a time, in hundredths of a second; 0 before its start.
    pub fn uptime(&self, at: Duration) -> u32 {
        let (known_at, uptime) = self.master_uptime;
        let hundredths = |time: Duration| (time.as_millis() / 10) as u32;
        match at.checked_sub(known_at) {
            Some(later) => uptime.wrapping_add(hundredths(later)),
            None => uptime.saturating_sub(hundredths(known_at - at)),
        }
    }

    /// Responds to a request with the values, or with an [`error`] and the index of the variable that caused it.
    pub fn respond(&mut self, request: &Message, values: Result<Vec<VarBind>, (u16, u16)>) {
        let (error, index, values) = match values {
            Ok(values) => (error::NONE, 0, values),
            Err((error, index)) => (error, index, Vec::new()),
        };
        let body = Body::Response { uptime: 0, error, index, values };
        self.send(&Message { body, ..request.clone() });
    }

    /// Sends a notification with its OID and variables, if the session is open.
    pub fn notify(&mut self, name: &Oid, values: Vec<VarBind>) {
        /// `snmpTrapOID.0`
        const NAME: [u32; 11] = [1, 3, 6, 1, 6, 3, 1, 1, 4, 1, 0];
        if self.is_open() {
            let name = VarBind { name: Oid::from(NAME), value: Value::Oid(name.clone()) };
            self.send_request(Body::Notify([vec![name], values].concat()));
        }
    }

    /// Ends the session.
    pub fn close(&mut self) {
        if self.is_open() {
            self.send_request(Body::Close(SHUTDOWN));
        }
        self.output.push_back(Output::Disconnect);
    }

    fn send_request(&mut self, body: Body) {
        self.packet = self.packet.wrapping_add(1);
        let session = if let State::Open { id, .. } = self.state { id } else { 0 };
        self.send(&Message { session, transaction: 0, packet: self.packet, body });
    }

    fn send(&mut self, message: &Message) {
        self.output.push_back(Output::Send(message.encode(ByteOrder::Big)));
    }

    fn register(&mut self, subtree: Oid) {
        self.send_request(Body::Register(subtree.clone()));
        self.registering.push((self.packet, subtree));
    }

    fn read(&mut self, now: Duration) {
        let mut read = 0;
        loop {
            match Message::decode(&self.received[read..]) {
                Ok(Some((message, length))) => {
                    read += length;
                    self.handle_message(message, now);
                    // The message may have ended the session, which discards the remaining input.
                    if self.received.is_empty() {
                        return;
                    }
                }
                Ok(None) => break,
                Err(problem) => return self.fail(&format!("it sent {problem}"), now),
            }
        }
        self.received.drain(..read);
    }

    fn handle_message(&mut self, message: Message, now: Duration) {
        let Message { session, packet, body, .. } = message;
        match body {
            Body::Response { uptime, error, .. } => {
                self.master_uptime = (now, uptime);
                self.handle_response(session, packet, error, now);
            }
            Body::Close(_) => self.fail("it closed the session", now),
            body => self.output.push_back(Output::Request(Message { body, ..message })),
        }
    }

    fn handle_response(&mut self, session: u32, packet: u32, error: u16, now: Duration) {
        if let Some(at) = self.registering.iter().position(|(number, _)| *number == packet) {
            let (_, subtree) = self.registering.swap_remove(at);
            self.handle_registration(subtree, error);
            return;
        }
        match self.state {
            State::Opening { .. } if error == error::NONE => {
                self.state = State::Open { id: session, next: now + PING_INTERVAL, pinged: false };
                (self.retry_delay, self.is_failure_reported) = (RETRY_DELAY.0, false);
                self.output.push_back(Output::Opened);
                self.settings.subtrees.clone().into_iter().for_each(|it| self.register(it));
            }
            State::Opening { .. } => self.fail(&format!("it refused with error {error}"), now),
            State::Open { .. } if error == error::NOT_OPEN => {
                self.fail("it no longer knows the session", now);
            }
            State::Open { id, .. } => {
                self.state = State::Open { id, next: now + PING_INTERVAL, pinged: false };
            }
            State::Disconnected { .. } | State::Connecting => {}
        }
    }

    fn handle_registration(&mut self, subtree: Oid, error: u16) {
        let known = self.taken.iter().position(|taken| *taken == subtree);
        match (error, known) {
            (error::NONE, Some(at)) => drop(self.taken.remove(at)),
            (error::NONE, None) | (_, Some(_)) => {}
            (_, None) => {
                self.taken.push(subtree.clone());
                self.output.push_back(Output::AlreadyRegistered(subtree));
            }
        }
    }

    fn fail(&mut self, reason: &str, now: Duration) {
        self.output.push_back(Output::Disconnect);
        if !std::mem::replace(&mut self.is_failure_reported, true) {
            self.output.push_back(Output::Failed(reason.to_owned()));
        }
        self.state = State::Disconnected { until: now + self.retry_delay };
        self.retry_delay = (2 * self.retry_delay).min(RETRY_DELAY.1);
        self.received.clear();
        self.registering.clear();
        self.taken.clear();
    }
}
