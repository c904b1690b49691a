//! The session against a simulated master agent.

use std::time::Duration;

use agentx::{Body, ByteOrder, Input, Message, Oid, Output, Session, Settings, Value, error};

const SUBTREES: [[u32; 2]; 2] = [[1, 5], [1, 6]];

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(1000 + seconds)
}

/// A session, and the messages that it has sent to the master.
struct Harness {
    session: Session,
    sent: Vec<Message>,
}

impl Harness {
    fn new() -> Self {
        let settings = Settings {
            id: Oid::default(),
            description: "test".into(),
            subtrees: SUBTREES.map(Oid::from).to_vec(),
        };
        Self { session: Session::new(settings, seconds(0)), sent: Vec::new() }
    }

    /// Collects sent messages, and returns the other outputs.
    fn outputs(&mut self) -> Vec<Output> {
        let mut others = Vec::new();
        while let Some(output) = self.session.poll_output() {
            match output {
                Output::Send(bytes) => self.sent.push(Message::decode(&bytes).unwrap().unwrap().0),
                other => others.push(other),
            }
        }
        others
    }

    fn at(&mut self, second: u64) -> Vec<Output> {
        self.session.handle_timeout(seconds(second));
        self.outputs()
    }

    fn receive(&mut self, message: &Message, second: u64) -> Vec<Output> {
        // Deliver it in two parts, as a stream may.
        let bytes = message.encode(ByteOrder::Little);
        self.session.handle(Input::Received(&bytes[..7]), seconds(second));
        self.session.handle(Input::Received(&bytes[7..]), seconds(second));
        self.outputs()
    }

    /// The master responds to the oldest pending message.
    fn respond(&mut self, error: u16, second: u64) -> Vec<Output> {
        let request = self.sent.remove(0);
        let body = Body::Response { uptime: 500, error, index: 0, values: Vec::new() };
        self.receive(&Message { session: 42, body, ..request }, second)
    }

    /// Opens the session, with all subtrees.
    fn open(&mut self, second: u64) {
        assert_eq!(self.at(second), [Output::Connect]);
        self.session.handle(Input::Connected, seconds(second));
        assert_eq!(self.outputs(), []);
        assert!(matches!(self.sent[0].body, Body::Open { .. }));
        assert_eq!(self.respond(error::NONE, second), [Output::Opened]);
        for subtree in SUBTREES {
            assert_eq!(self.sent[0].session, 42);
            assert_eq!(self.sent[0].body, Body::Register(subtree.into()));
            assert_eq!(self.respond(error::NONE, second), []);
        }
    }
}

#[test]
fn request_is_reported_and_its_response_is_sent() {
    let mut harness = Harness::new();
    harness.open(0);
    let request = Message { session: 42, transaction: 7, packet: 8, body: Body::CommitSet };
    assert_eq!(harness.receive(&request, 1), [Output::Request(request.clone())]);
    harness.session.respond(&request, Err((error::COMMIT_FAILED, 1)));
    harness.outputs();
    let Message { transaction: 7, packet: 8, body: Body::Response { error, index, .. }, .. } =
        harness.sent[0]
    else {
        panic!("{:?}", harness.sent)
    };
    assert_eq!((error, index), (error::COMMIT_FAILED, 1));
}

#[test]
fn failure_is_reported_once_and_retries_back_off() {
    let mut harness = Harness::new();
    let mut attempts = Vec::new();
    let mut failures = 0;
    for second in 0..60 {
        if harness.at(second) == [Output::Connect] {
            attempts.push(second);
            harness.session.handle(Input::Lost("connection refused"), seconds(second));
            let expected = Output::Failed("connection refused".into());
            failures += harness.outputs().iter().filter(|output| **output == expected).count();
        }
    }
    assert_eq!(attempts, [0, 1, 3, 7, 15, 30, 45]);
    assert_eq!(failures, 1);
    harness.open(60);
    harness.session.handle(Input::Lost("gone"), seconds(61));
    assert_eq!(harness.outputs(), [Output::Disconnect, Output::Failed("gone".into())]);
    harness.sent.clear();
    harness.open(62);
}

#[test]
fn unresponsive_master_is_disconnected() {
    let mut harness = Harness::new();
    harness.open(0);
    assert_eq!(harness.at(14), []);
    assert_eq!(harness.at(15), []);
    assert_eq!(harness.sent[0].body, Body::Ping);
    assert_eq!(harness.respond(error::NONE, 16), []);
    assert_eq!(harness.at(30), []);
    harness.at(31);
    assert_eq!(harness.sent[0].body, Body::Ping);
    assert_eq!(harness.at(90), []);
    let outputs = harness.at(91);
    assert!(matches!(&outputs[..], [Output::Disconnect, Output::Failed(_)]), "{outputs:?}");
}

#[test]
fn duplicate_registration_is_retried_until_it_succeeds() {
    let mut harness = Harness::new();
    harness.at(0);
    harness.session.handle(Input::Connected, seconds(0));
    harness.outputs();
    harness.respond(error::NONE, 0);
    let taken = Output::AlreadyRegistered(SUBTREES[0].into());
    assert_eq!(harness.respond(error::DUPLICATE_REGISTRATION, 0), [taken]);
    assert_eq!(harness.respond(error::NONE, 0), []);
    for (second, error) in [(15, error::DUPLICATE_REGISTRATION), (30, error::NONE)] {
        harness.at(second);
        assert_eq!(harness.sent[1].body, Body::Register(SUBTREES[0].into()));
        assert_eq!(harness.respond(error::NONE, second), []);
        assert_eq!(harness.respond(error, second), []);
    }
    harness.at(45);
    assert_eq!(harness.sent.len(), 1, "{:?}", harness.sent);
}

#[test]
fn notifications_carry_their_oid_and_uptime_follows_the_master() {
    let mut harness = Harness::new();
    harness.session.notify(&Oid::from([1, 7]), Vec::new());
    assert!(harness.outputs().is_empty() && harness.sent.is_empty());
    harness.open(0);
    harness.session.notify(&Oid::from([1, 7]), Vec::new());
    harness.outputs();
    let Body::Notify(values) = &harness.sent[0].body else { panic!() };
    assert_eq!(values[0].value, Value::Oid([1, 7].into()));
    // The master had been up for five seconds.
    assert_eq!(harness.session.uptime(seconds(2)), 700);
    assert_eq!(harness.session.uptime(seconds(0) - Duration::from_secs(4)), 100);
    assert_eq!(harness.session.uptime(seconds(0) - Duration::from_secs(9)), 0);
    harness.session.close();
    assert_eq!(harness.outputs(), [Output::Disconnect]);
    assert!(matches!(harness.sent[1].body, Body::Close(_)));
}
