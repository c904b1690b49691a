//! The session against a simulated master agent.

use std::time::Duration;

use agentx::{Body, ByteOrder, Input, Message, Oid, Output, Session, Settings, Value, error};

const SUBTREES: [[u32; 2]; 2] = [[1, 5], [1, 6]];

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(1000 + seconds)
}

/// A session, and the messages that it has sent to the master.
struct Play {
    session: Session,
    said: Vec<Message>,
}

impl Play {
    fn new() -> Self {
        let settings = Settings {
            id: Oid::default(),
            description: "test".into(),
            subtrees: SUBTREES.map(Oid::from).to_vec(),
        };
        Self { session: Session::new(settings, seconds(0)), said: Vec::new() }
    }

    /// Collects sent messages, and returns the other outputs.
    fn outputs(&mut self) -> Vec<Output> {
        let mut others = Vec::new();
        while let Some(output) = self.session.poll_output() {
            match output {
                Output::Send(bytes) => self.said.push(Message::decode(&bytes).unwrap().unwrap().0),
                other => others.push(other),
            }
        }
        others
    }

    fn at(&mut self, second: u64) -> Vec<Output> {
        self.session.handle_timeout(seconds(second));
        self.outputs()
    }

    fn hear(&mut self, message: &Message, second: u64) -> Vec<Output> {
        // Deliver it in two parts, as a stream may.
        let bytes = message.encode(ByteOrder::Little);
        self.session.handle(Input::Received(&bytes[..7]), seconds(second));
        self.session.handle(Input::Received(&bytes[7..]), seconds(second));
        self.outputs()
    }

    /// The master responds to the oldest pending message.
    fn answer(&mut self, error: u16, second: u64) -> Vec<Output> {
        let asked = self.said.remove(0);
        let body = Body::Response { uptime: 500, error, index: 0, values: Vec::new() };
        self.hear(&Message { session: 42, body, ..asked }, second)
    }

    /// Opens the session, with all subtrees.
    fn open(&mut self, second: u64) {
        assert_eq!(self.at(second), [Output::Connect]);
        self.session.handle(Input::Connected, seconds(second));
        assert_eq!(self.outputs(), []);
        assert!(matches!(self.said[0].body, Body::Open { .. }));
        assert_eq!(self.answer(error::NONE, second), [Output::Opened]);
        for subtree in SUBTREES {
            assert_eq!(self.said[0].session, 42);
            assert_eq!(self.said[0].body, Body::Register(subtree.into()));
            assert_eq!(self.answer(error::NONE, second), []);
        }
    }
}

#[test]
fn questions_come_out_and_answers_go_in() {
    let mut play = Play::new();
    play.open(0);
    let question = Message { session: 42, transaction: 7, packet: 8, body: Body::CommitSet };
    assert_eq!(play.hear(&question, 1), [Output::Asked(question.clone())]);
    play.session.answer(&question, Err((error::COMMIT_FAILED, 1)));
    play.outputs();
    let Message { transaction: 7, packet: 8, body: Body::Response { error, index, .. }, .. } =
        play.said[0]
    else {
        panic!("{:?}", play.said)
    };
    assert_eq!((error, index), (error::COMMIT_FAILED, 1));
}

#[test]
fn a_trouble_is_told_once_and_the_pauses_grow() {
    let mut play = Play::new();
    let mut attempts = Vec::new();
    let mut troubles = 0;
    for second in 0..60 {
        if play.at(second) == [Output::Connect] {
            attempts.push(second);
            play.session.handle(Input::Lost("nobody is there"), seconds(second));
            let told = Output::Trouble("nobody is there".into());
            troubles += play.outputs().iter().filter(|output| **output == told).count();
        }
    }
    assert_eq!(attempts, [0, 1, 3, 7, 15, 30, 45]);
    assert_eq!(troubles, 1);
    play.open(60);
    play.session.handle(Input::Lost("gone"), seconds(61));
    assert_eq!(play.outputs(), [Output::Disconnect, Output::Trouble("gone".into())]);
    play.said.clear();
    play.open(62);
}

#[test]
fn a_master_that_hangs_is_left() {
    let mut play = Play::new();
    play.open(0);
    assert_eq!(play.at(14), []);
    assert_eq!(play.at(15), []);
    assert_eq!(play.said[0].body, Body::Ping);
    assert_eq!(play.answer(error::NONE, 16), []);
    assert_eq!(play.at(30), []);
    play.at(31);
    assert_eq!(play.said[0].body, Body::Ping);
    assert_eq!(play.at(90), []);
    let outputs = play.at(91);
    assert!(matches!(&outputs[..], [Output::Disconnect, Output::Trouble(_)]), "{outputs:?}");
}

#[test]
fn what_somebody_else_serves_is_wanted_until_it_is_free() {
    let mut play = Play::new();
    play.at(0);
    play.session.handle(Input::Connected, seconds(0));
    play.outputs();
    play.answer(error::NONE, 0);
    let taken = Output::Taken(SUBTREES[0].into());
    assert_eq!(play.answer(error::DUPLICATE_REGISTRATION, 0), [taken]);
    assert_eq!(play.answer(error::NONE, 0), []);
    for (second, error) in [(15, error::DUPLICATE_REGISTRATION), (30, error::NONE)] {
        play.at(second);
        assert_eq!(play.said[1].body, Body::Register(SUBTREES[0].into()));
        assert_eq!(play.answer(error::NONE, second), []);
        assert_eq!(play.answer(error, second), []);
    }
    play.at(45);
    assert_eq!(play.said.len(), 1, "{:?}", play.said);
}

#[test]
fn notifications_have_a_name_and_the_time_is_the_masters() {
    let mut play = Play::new();
    play.session.notify(&Oid::from([1, 7]), Vec::new());
    assert!(play.outputs().is_empty() && play.said.is_empty());
    play.open(0);
    play.session.notify(&Oid::from([1, 7]), Vec::new());
    play.outputs();
    let Body::Notify(values) = &play.said[0].body else { panic!() };
    assert_eq!(values[0].value, Value::Oid([1, 7].into()));
    // The master had been up for five seconds.
    assert_eq!(play.session.uptime(seconds(2)), 700);
    assert_eq!(play.session.uptime(seconds(0) - Duration::from_secs(4)), 100);
    assert_eq!(play.session.uptime(seconds(0) - Duration::from_secs(9)), 0);
    play.session.close();
    assert_eq!(play.outputs(), [Output::Disconnect]);
    assert!(matches!(play.said[1].body, Body::Close(_)));
}
