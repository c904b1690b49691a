//! Timeouts during a full resync.

use std::sync::Arc;

use proxy_select::Time;
use proxy_select::stick::{Key, KeyType, Settings, Table};
use standfast_peers::{Event, Fault, Session, Shared};

const HEARTBEAT: &[u8] = &[0, 4];

fn at(seconds: u64) -> Time {
    Time::from_millis(1000 * seconds)
}

/// A session with one table that has this many entries.
fn session(entries: u32) -> (Session, Arc<Table>) {
    let table = Arc::new(Table::new(Settings::new(KeyType::Integer, 4000)));
    table.share(std::task::Waker::noop());
    for number in 0..entries {
        table.touch(&Key::Integer(number), at(0));
    }
    let shared = Shared::new("t", Arc::clone(&table));
    (Session::new([shared].into(), &[], true, at(0)), table)
}

fn output(session: &mut Session, now: Time) -> Vec<u8> {
    let mut out = Vec::new();
    session.poll_output(true, now, &mut out);
    out
}

#[test]
fn listen_only_peer_receives_changes_after_the_resync_times_out() {
    let ((mut ours, _), (mut listener, received)) = (session(1), session(0));
    ours.request_resync();
    listener.handle(&output(&mut ours, at(0)), at(0)).unwrap();
    ours.handle(HEARTBEAT, at(3)).unwrap();
    assert_eq!(ours.poll_event(), None);
    ours.handle(HEARTBEAT, at(6)).unwrap();
    assert_eq!(ours.poll_event(), Some(Event::ResyncFinished(false)));
    listener.handle(&output(&mut ours, at(6)), at(6)).unwrap();
    assert_eq!(received.len(at(6)), 1);
}

#[test]
fn slow_resync_does_not_time_out() {
    let ((mut ours, learned), (mut teacher, _)) = (session(0), session(2000));
    ours.request_resync();
    teacher.handle(&output(&mut ours, at(0)), at(0)).unwrap();
    let end = (1..100).map(|step| at(4 * step)).find_map(|now| {
        ours.handle(&output(&mut teacher, now), now).unwrap();
        ours.poll_event()
    });
    assert_eq!((end, learned.len(at(400))), (Some(Event::ResyncFinished(true)), 2000));
}

#[test]
fn a_silent_peer_that_keeps_reading_gets_the_whole_resync() {
    let ((mut teacher, _), (mut learner, learned)) = (session(2000), session(0));
    teacher.teach();
    let end = (0..100).map(|step| at(4 * step)).find_map(|now| {
        assert_eq!(teacher.handle_timeout(now, &mut Vec::new()), Ok(()));
        learner.handle(&output(&mut teacher, now), now).unwrap();
        learner.poll_event()
    });
    assert_eq!((end, learned.len(at(400))), (Some(Event::ResyncFinished(true)), 2000));
}

#[test]
fn a_peer_that_stops_reading_a_resync_times_out() {
    let (mut teacher, _) = session(2000);
    teacher.teach();
    output(&mut teacher, at(4));
    assert_eq!(teacher.handle_timeout(at(8), &mut Vec::new()), Ok(()));
    assert_eq!(teacher.handle_timeout(at(9), &mut Vec::new()), Err(Fault::Timeout));
}

#[test]
fn sending_changes_and_heartbeats_is_no_sign_of_life() {
    let (mut ours, table) = session(0);
    table.touch(&Key::Integer(1), at(4));
    assert!(!output(&mut ours, at(4)).is_empty());
    assert_eq!(ours.handle_timeout(at(5), &mut Vec::new()), Err(Fault::Timeout));

    // The same holds while it waits for the confirmation of a finished resync.
    let (mut teacher, _) = session(0);
    teacher.teach();
    output(&mut teacher, at(0));
    assert_eq!(output(&mut teacher, at(4)), HEARTBEAT);
    assert_eq!(teacher.handle_timeout(at(5), &mut Vec::new()), Err(Fault::Timeout));
}
