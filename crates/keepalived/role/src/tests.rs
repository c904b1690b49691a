//! Tests of a frame with a mock supervisor and a mock client.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use control::api::{Reply, Request};
use control::supervisor::{Dump, FromRole, Options, ToRole};
use notify::mail::MailReport;
use sys::channel::Incoming;

use super::*;

/// A test that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Supervisor(Channel);

impl Supervisor {
    fn send(&self, command: &ToRole, files: &[&std::fs::File]) {
        let descriptors: Vec<_> = files.iter().map(|file| file.as_fd()).collect();
        self.0.send(&serde_json::to_vec(command).unwrap(), &descriptors).unwrap();
    }

    fn receive(&self) -> FromRole {
        match self.0.receive().unwrap() {
            Incoming::Message { bytes, .. } => serde_json::from_slice(&bytes).unwrap(),
            other => panic!("{other:?}"),
        }
    }
}

fn frame(options: Options) -> (Frame, Supervisor, Receiver<()>) {
    let (ours, theirs) = Channel::pair().unwrap();
    let config_file = "keepalived.conf".into();
    let launch = Launch { generation: 1, config_file, options, ..Launch::default() };
    let (waker, woken) = channel();
    let frame = Frame::new(launch, theirs, Arc::new(move || waker.send(()).unwrap())).unwrap();
    (frame, Supervisor(ours), woken)
}

#[test]
fn supervisor_commands_arrive_in_order_and_are_acknowledged() {
    let (mut frame, supervisor, _) = frame(Options::default());
    assert!(frame.next_command().is_none());
    let file = sys::memfd::sealed("test", b"share").unwrap();
    supervisor.send(&ToRole::Reload { generation: 2 }, &[&file]);
    supervisor.send(&ToRole::Reload { generation: 3 }, &[]);
    supervisor.send(&ToRole::ReloadRefused { reason: "syntax error".into() }, &[]);
    supervisor.send(&ToRole::Dump { what: Dump::Json }, &[]);
    let Some(RoleCommand::Reload { generation: 2, configuration }) = frame.next_command() else {
        panic!()
    };
    assert_eq!(sys::memfd::read_all(&configuration, 100).unwrap(), b"share");
    frame.set_generation(2);
    frame.reloaded(2, Ok(()));
    assert_eq!(supervisor.receive(), FromRole::Reloaded { generation: 2 });
    // A reload without a configuration does not reach the role.
    assert!(matches!(frame.next_command(), Some(RoleCommand::ReloadRefused)));
    assert!(matches!(supervisor.receive(), FromRole::ReloadFailed { generation: 3, .. }));
    assert_eq!(supervisor.receive(), FromRole::RefusalNoted);
    let node = frame.node(Some("lb1"));
    assert_eq!((node.config_generation, node.reload_refused.as_deref()), (2, Some("syntax error")));
    assert!(matches!(frame.next_command(), Some(RoleCommand::Dump(Dump::Json))));
    assert!(frame.next_command().is_none());
    drop(supervisor);
    assert!(matches!(frame.next_command(), Some(RoleCommand::Orphaned)));
    assert!(frame.next_command().is_none(), "it is reported only once");
}

#[test]
fn stalled_supervisor_receives_latest_session_state_and_later_messages() {
    let (mut frame, supervisor, _) = frame(Options::default());
    let session = |up| FromRole::Session { name: "path".into(), up };
    for _ in 0..10_000 {
        frame.send(&session(false));
    }
    frame.send(&session(true));
    frame.ready();
    assert!(!frame.send_queued());
    while matches!(supervisor.0.receive().unwrap(), Incoming::Message { .. }) {}
    assert!(frame.send_queued());
    assert_eq!([supervisor.receive(), supervisor.receive()], [session(true), FromRole::Ready]);
}

/// A role-specific request.
#[derive(Debug, PartialEq, serde::Deserialize)]
#[serde(rename_all = "kebab-case", tag = "request")]
enum RoleRequest {
    Paint { color: String },
}

#[test]
fn real_time_clients_get_replies_and_events_of_worker_threads() {
    let (mut frame, supervisor, woken) = frame(Options::default());
    frame.listen();
    let (mut client, theirs) = UnixStream::pair().unwrap();
    let new_client = serde_json::to_vec(&ToRole::Client).unwrap();
    supervisor.0.send(&new_client, &[theirs.as_fd()]).unwrap();
    drop(theirs);
    assert!(frame.next_command().is_none());
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut send_request = |frame: &mut Frame, request: &str| {
        writeln!(client, "{request}").unwrap();
        woken.recv_timeout(TIMEOUT).unwrap();
        frame.next_call::<RoleRequest>()
    };
    let call = send_request(&mut frame, r#"{"request":"status"}"#).unwrap();
    assert_eq!(call.request, ClientRequest::Common(Request::Status));
    call.reply_to.send(Reply::State("fine".into())).unwrap();
    let call = send_request(&mut frame, r#"{"request":"paint","color":"red"}"#).unwrap();
    assert_eq!(call.request, ClientRequest::Own(RoleRequest::Paint { color: "red".into() }));
    call.reply_to.send(Reply::Done("red".into())).unwrap();
    // The frame itself handles unknown requests and the event stream.
    assert!(send_request(&mut frame, r#"{"request":"handover","instance":"A"}"#).is_none());
    assert!(send_request(&mut frame, r#"{"request":"events"}"#).is_none());
    frame.mail_report(&MailReport::GivenUp { alerts: 2, why: "no server".into() });
    let mut lines = BufReader::new(client).lines();
    let mut reply = || serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
    assert_eq!(reply(), Reply::State("fine".into()));
    assert_eq!(reply(), Reply::Done("red".into()));
    let Reply::Error(reason) = reply() else { panic!() };
    assert!(reason.contains("unknown variant `handover`"), "{reason}");
    assert_eq!(reply(), Reply::Records(Vec::new()));
    let Reply::Event(record) = reply() else { panic!() };
    assert_eq!((record.kind.as_str(), record.severity), ("mail-failed", control::Severity::Error));
    assert_eq!(frame.records.all(), [record]);
}

#[test]
fn restored_records_precede_those_of_this_process() {
    let (mut before, ..) = frame(Options::default());
    before.record_event(control::Severity::Info, Some("A"), "test", "first".into(), None);
    let (mut frame, ..) = frame(Options::default());
    frame.record_event(control::Severity::Info, Some("A"), "test", "second".into(), None);
    let first = before.records.all()[0].seq;
    frame.resume_records(before.records.all());
    let all: Vec<_> = frame.records.all().into_iter().map(|it| (it.seq, it.message)).collect();
    assert_eq!(all, [(first, "first".to_owned()), (first + 1, "second".to_owned())]);
    assert_eq!(frame.unsaved_records.unwrap().len(), 1, "the first record is already saved");
}

#[test]
fn stop_starts_once_and_leaves_time_to_flush() {
    let (mut frame, ..) = frame(Options::default());
    assert!(!frame.is_stopping());
    assert!(frame.begin_stop(Duration::from_secs(9)) && !frame.begin_stop(Duration::from_secs(99)));
    let left = frame.flush_timeout();
    assert!(frame.is_stopping() && left > Duration::from_secs(5) && left < Duration::from_secs(9));
}
