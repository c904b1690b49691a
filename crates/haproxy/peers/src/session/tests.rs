//! Pairs of sessions in virtual time, and messages recorded from HAProxy.

use proxy_select::stick::{Data, Datum, Key, KeyType, Settings, Store};

use super::*;

mod random;

const SECOND: Duration = Duration::from_secs(1);

fn at(millis: u64) -> Time {
    Time::from_millis(100_000 + millis)
}

fn table(words: &[(Data, u32, u64)]) -> Arc<Table> {
    let store = words.iter().map(|&(data, count, seconds)| {
        let period = Duration::from_secs(seconds);
        Store { data, count, period }
    });
    let table = Table::new(Settings {
        kind: KeyType::Text(20),
        size: 10_000,
        expire: Some(30 * SECOND),
        no_purge: false,
        mirrors: false,
        byte_rate_unit: 1,
        by_address: false,
        store: store.collect(),
    });
    table.share(std::task::Waker::noop());
    Arc::new(table)
}

fn usual() -> Arc<Table> {
    table(&[
        (Data::ServerId, 1, 0),
        (Data::Gpc0, 1, 0),
        (Data::ConnectionsNow, 1, 0),
        (Data::RequestRate, 1, 10),
        (Data::ServerKey, 1, 0),
    ])
}

fn shared(table: &Arc<Table>) -> Arc<[Shared]> {
    Arc::new([Shared::new("t", Arc::clone(table))])
}

fn session(table: &Arc<Table>) -> Session {
    Session::new(shared(table), &[], true, at(0))
}

fn key(number: u32) -> Key {
    Key::Text(format!("k{number}").as_bytes().into())
}

/// Exchanges output until both sessions are idle, delivering it in chunks of `piece` bytes.
fn talk(one: &mut Session, other: &mut Session, now: Time, piece: usize) -> Vec<Event> {
    let mut events = Vec::new();
    loop {
        let (mut there, mut back) = (Vec::new(), Vec::new());
        one.poll_output(true, now, &mut there);
        other.poll_output(false, now, &mut back);
        if there.is_empty() && back.is_empty() {
            return events;
        }
        there.chunks(piece).for_each(|bytes| other.handle(bytes, now).unwrap());
        back.chunks(piece).for_each(|bytes| one.handle(bytes, now).unwrap());
        events.extend(std::iter::from_fn(|| one.poll_event()));
        events.extend(std::iter::from_fn(|| other.poll_event()));
    }
}

#[test]
fn a_busy_table_does_not_hold_up_the_next_one() {
    let tables = || ["busy", "bans"].map(|name| Shared::new(name, usual()));
    let (here, there): (Arc<[Shared]>, Arc<[Shared]>) = (tables().into(), tables().into());
    let [mut one, mut other] =
        [&here, &there].map(|it| Session::new(Arc::clone(it), &[], true, at(0)));
    talk(&mut one, &mut other, at(0), 1000);
    here[1].table.add(&key(0), Data::Gpc0, 0, 1, at(0));
    for number in 0..2 {
        here[0].table.add(&key(number), Data::Gpc0, 0, 1, at(0));
        let mut out = Vec::new();
        one.poll_output(true, at(0), &mut out);
        other.handle(&out, at(0)).unwrap();
    }
    assert_eq!(there[1].table.len(at(0)), 1);
}

#[test]
fn oldest_resynced_entry_is_evicted_first() {
    let small = || Arc::new(Table::new(Settings { size: 2, ..usual().settings().clone() }));
    let (here, there) = (small(), small());
    for (number, now) in [(1, 0), (2, 1000), (1, 2000)] {
        here.touch(&key(number), at(now));
    }
    let (mut one, mut other) = (session(&here), session(&there));
    other.ask();
    talk(&mut one, &mut other, at(3000), 1000);
    there.touch(&key(3), at(3000));
    assert_eq!([1, 2].map(|number| there.contains(&key(number), at(3000))), [true, false]);
}

#[test]
fn resync_does_not_confirm_a_table_that_the_peer_adds_later() {
    let (here, there) = (usual(), usual());
    here.touch(&key(1), at(0));
    let (mut one, mut other) = (session(&here), Session::new(Arc::new([]), &[], true, at(0)));
    other.ask();
    let mut question = Vec::new();
    other.poll_output(false, at(0), &mut question);
    one.handle(&question, at(0)).unwrap();
    assert!(talk(&mut one, &mut other, at(0), 1000).contains(&Event::Learned));
    let mut again = Session::new(shared(&here), one.positions(), true, at(0));
    talk(&mut again, &mut session(&there), at(0), 1000);
    assert!(there.contains(&key(1), at(0)));
}

#[test]
fn server_name_is_learned_from_an_unknown_table() {
    let here: Arc<[Shared]> = ["new", "t"].map(|name| Shared::new(name, usual())).into();
    let there = usual();
    let mut one = Session::new(Arc::clone(&here), &[], true, at(0));
    let mut other = session(&there);
    for shared in &*here {
        shared.table.set_server(&key(1), &"s1".into(), 3, at(0));
        talk(&mut one, &mut other, at(0), 1000);
    }
    assert_eq!(there.server(&key(1), at(0)), Some((Some("s1".into()), 3)));
}

#[test]
fn changes_are_sent_and_acknowledged() {
    let (here, there) = (usual(), usual());
    let (mut one, mut other) = (session(&here), session(&there));
    for number in 0..1000 {
        here.add(&key(number), Data::Gpc0, 0, u64::from(number), at(0));
        here.add(&key(number), Data::RequestCount, 0, 2, at(0));
    }
    here.track(&key(7), at(0));
    here.set_server(&key(7), &"s1".into(), 3, at(0));
    talk(&mut one, &mut other, at(1000), 7);
    assert_eq!(there.len(at(1000)), 1000);
    let get = |data, now| there.get(&key(7), data, 0, at(now));
    assert_eq!(get(Data::Gpc0, 1000), Some(7));
    assert_eq!((get(Data::RequestRate, 1000), get(Data::RequestRate, 15_000)), (Some(2), Some(1)));
    assert_eq!(get(Data::ConnectionsNow, 1000), Some(0), "conn_cur is local to each process");
    assert_eq!(there.server(&key(7), at(1000)), Some((Some("s1".into()), 3)));
    let position = one.positions()[0];
    assert_eq!((position.sent, position.confirmed), (here.last_change(), here.last_change()));
    assert!(there.contains(&key(9), at(29_999)) && !there.contains(&key(9), at(30_001)));

    // Learned entries are not sent back, and an entry that changes twice before it is sent is sent once.
    let mut out = Vec::new();
    here.add(&key(7), Data::Gpc0, 0, 1, at(2000));
    let change = here.last_change();
    here.add(&key(7), Data::Gpc0, 0, 1, at(2000));
    assert_eq!(here.last_change(), change);
    one.poll_output(true, at(2000), &mut out);
    other.handle(&out, at(2000)).unwrap();
    assert_eq!(get(Data::Gpc0, 2000), Some(9));
}

#[test]
fn new_session_resumes_at_the_last_acknowledged_update() {
    let (here, there) = (usual(), usual());
    let (mut one, mut other) = (session(&here), session(&there));
    here.add(&key(1), Data::Gpc0, 0, 1, at(0));
    talk(&mut one, &mut other, at(0), 100);
    here.add(&key(2), Data::Gpc0, 0, 1, at(0));
    // This output is lost in transit.
    one.poll_output(true, at(0), &mut Vec::new());
    let mut one = Session::new(shared(&here), one.positions(), true, at(0));
    let mut other = session(&there);
    let mut out = Vec::new();
    one.poll_output(true, at(0), &mut out);
    other.handle(&out, at(0)).unwrap();
    assert!(there.contains(&key(2), at(0)));
    assert_eq!(other.positions()[0].theirs.1, 2);
}

#[test]
fn updates_resent_by_a_replacement_session_overwrite_no_count() {
    let (here, there) = (usual(), usual());
    let (mut one, mut other) = (session(&here), session(&there));
    let count = |table: &Table| table.add(&key(1), Data::Gpc0, 0, 1, at(0));
    count(&here);
    let mut out = Vec::new();
    one.poll_output(true, at(0), &mut out);
    other.handle(&out, at(0)).unwrap();
    // The acknowledgement is lost with the session.
    let positions = [other.positions()[0].renewed()];
    let digests = other.digests().to_vec();
    let mut one = Session::new(shared(&here), one.positions(), true, at(0));
    let mut other = Session::new(shared(&there), &positions, true, at(0));
    other.recall(&digests);
    out.clear();
    one.poll_output(true, at(0), &mut out);
    assert_eq!(count(&there), Some(2));
    other.handle(&out, at(0)).unwrap();
    talk(&mut one, &mut other, at(0), 100);
    let get = |table: &Table| table.get(&key(1), Data::Gpc0, 0, at(0));
    assert_eq!((get(&here), get(&there)), (Some(2), Some(2)));
    // New updates are applied.
    assert_eq!(count(&here), Some(3));
    talk(&mut one, &mut other, at(0), 100);
    assert_eq!(get(&there), Some(3));
}

#[test]
fn new_value_under_an_old_number_reveals_a_restarted_peer() {
    let (old, new, there) = (usual(), usual(), usual());
    for number in 1..=3 {
        old.touch(&key(number), at(0));
    }
    let mut other = session(&there);
    talk(&mut session(&old), &mut other, at(0), 100);
    let digests = other.digests().to_vec();
    let mut other = Session::new(shared(&there), &[other.positions()[0].renewed()], true, at(0));
    other.recall(&digests);
    for number in [1, 4] {
        new.set(&key(number), Data::Gpc0, 0, 7, at(0));
    }
    talk(&mut session(&new), &mut other, at(0), 100);
    assert_eq!([4, 1].map(|number| there.get(&key(number), Data::Gpc0, 0, at(0))), [Some(7); 2]);
}

#[test]
fn resync_request_transfers_all_entries() {
    let (here, there, third) = (usual(), usual(), usual());
    for number in 0..2000 {
        there.add(&key(number), Data::Gpc0, 0, 1, at(0));
    }
    talk(&mut session(&here), &mut session(&there), at(0), 10_000);
    assert_eq!((here.len(at(0)), here.last_change()), (2000, 0), "learned, not changed");
    let (mut one, mut other) = (session(&here), session(&third));
    talk(&mut one, &mut other, at(0), 10_000);
    assert!(third.is_empty(at(0)));
    other.ask();
    let events = talk(&mut one, &mut other, at(0), 999);
    assert_eq!(events, [Event::Asked, Event::Taught(true), Event::Learned]);
    assert_eq!(third.len(at(0)), 2000);
    here.add(&key(3), Data::Gpc0, 0, 1, at(0));
    talk(&mut one, &mut other, at(0), 999);
    assert_eq!(third.get(&key(3), Data::Gpc0, 0, at(0)), Some(2));
}

/// With `stick on dst` a table has only one entry, so no later change of another entry would hide a missed update.
#[test]
fn entry_sent_only_in_a_resync_is_resent_when_it_changes() {
    let (here, there) = (usual(), usual());
    here.set_server(&key(1), &"s1".into(), 1, at(0));
    let (mut one, mut other) = (session(&here), session(&there));
    one.teach();
    talk(&mut one, &mut other, at(0), 1000);
    here.set_server(&key(1), &"s2".into(), 2, at(0));
    talk(&mut one, &mut other, at(0), 1000);
    assert_eq!(there.server(&key(1), at(0)), Some((Some("s2".into()), 2)));
}

/// A banned client keeps sending requests while the node starts. Its new count must not replace the old one on either
/// node.
#[test]
fn learning_node_overwrites_no_counts() {
    let (new, old) = (usual(), usual());
    old.add(&key(1), Data::Gpc0, 0, 1000, at(0));
    new.add(&key(1), Data::Gpc0, 0, 1, at(0));
    let (mut one, mut other) = (session(&old), session(&new));
    other.ask();
    let mut out = Vec::new();
    other.poll_output(false, at(0), &mut out);
    one.handle(&out, at(0)).unwrap();
    talk(&mut one, &mut other, at(0), 100);
    let get = |table: &Table| table.get(&key(1), Data::Gpc0, 0, at(0));
    assert_eq!((get(&old), get(&new)), (Some(1000), Some(1000)));
    new.add(&key(1), Data::Gpc0, 0, 1, at(0));
    talk(&mut one, &mut other, at(0), 100);
    assert_eq!(get(&old), Some(1001));
}

/// The same must hold for a process that replaces another one, which sends its resync without a request.
#[test]
fn process_waiting_for_its_predecessor_sends_no_changes() {
    let (new, old) = (usual(), usual());
    old.add(&key(1), Data::Gpc0, 0, 1000, at(0));
    new.add(&key(1), Data::Gpc0, 0, 1, at(0));
    let (mut one, mut other) = (session(&old), session(&new));
    one.teach();
    other.hold_back(true);
    let mut out = Vec::new();
    other.poll_output(false, at(0), &mut out);
    one.handle(&out, at(0)).unwrap();
    talk(&mut one, &mut other, at(0), 100);
    let get = |table: &Table| table.get(&key(1), Data::Gpc0, 0, at(0));
    assert_eq!((get(&old), get(&new)), (Some(1000), Some(1000)));
}

#[test]
fn different_tables_share_their_common_data_types() {
    let here = table(&[(Data::Gpc, 3, 0), (Data::Gpt0, 1, 0), (Data::GpcRate, 2, 9)]);
    let there = table(&[(Data::Gpc0, 1, 0), (Data::Gpc1, 1, 0), (Data::Gpt, 2, 0)]);
    for index in 0..3 {
        here.add(&key(1), Data::Gpc, index, u64::from(index) + 1, at(0));
    }
    here.set(&key(1), Data::Gpt0, 0, 300, at(0));
    talk(&mut session(&here), &mut session(&there), at(0), 10);
    assert_eq!(there.get(&key(1), Data::Gpt, 0, at(0)), Some(300));
}

#[test]
fn entries_without_expiry_get_the_receivers_expiry() {
    let there = usual();
    let here = Arc::new(Table::new(Settings { expire: None, ..there.settings().clone() }));
    here.share(std::task::Waker::noop());
    here.set(&key(1), Data::Gpc0, 0, 1, at(0));
    talk(&mut session(&here), &mut session(&there), at(0), 10);
    assert_eq!(there.row_of(&key(1), at(0)).and_then(|row| row.expires), Some(30 * SECOND));
}

#[test]
fn prompt_change_gets_the_receivers_expiry() {
    let there = usual();
    let settings = Settings { expire: Some(5 * SECOND), ..there.settings().clone() };
    let here = Arc::new(Table::new(settings));
    here.share(std::task::Waker::noop());
    here.set(&key(1), Data::Gpc0, 0, 1, at(0));
    talk(&mut session(&here), &mut session(&there), at(1), 10);
    assert_eq!(there.row_of(&key(1), at(1)).and_then(|row| row.expires), Some(30 * SECOND));
}

#[test]
fn entry_tracked_by_a_long_connection_is_resynced_as_alive() {
    let (here, there) = (usual(), usual());
    here.track(&key(1), at(0));
    let (mut one, mut other) = (session(&here), session(&there));
    one.teach();
    talk(&mut one, &mut other, at(60_000), 100);
    assert!(there.contains(&key(1), at(61_000)));
}

#[test]
fn silent_peer_times_out() {
    let table = usual();
    let mut session = session(&table);
    let mut out = Vec::new();
    assert_eq!(session.poll_timeout(), at(3000));
    session.handle_timeout(at(3000), &mut out).unwrap();
    assert_eq!((&*out, session.poll_timeout()), (&[0, 4][..], at(5000)));
    assert_eq!(session.handle_timeout(at(5000), &mut out), Err(Fault::Silent));
}

/// Sends a ten-second resync of a table with this name. Returns in how many seconds the learner sent anything, and its
/// heartbeats.
fn long_lesson(name: &str) -> (usize, u32) {
    let table = usual();
    for number in 0..10 * BATCH as u32 {
        table.learn(&key(number), None, [], at(0));
    }
    let mut teacher = Session::new([Shared::new(name, table)].into(), &[], true, at(0));
    let mut learner = session(&usual());
    teacher.teach();
    let mut spoke = 0;
    for now in (0..10).map(|second| at(1000 * second)) {
        let (mut there, mut back) = (Vec::new(), Vec::new());
        teacher.poll_output(true, now, &mut there);
        learner.handle(&there, now).unwrap();
        learner.poll_output(false, now, &mut back);
        teacher.handle(&back, now).unwrap();
        spoke += usize::from(!back.is_empty());
    }
    (spoke, teacher.heartbeats().1)
}

#[test]
fn each_resync_batch_is_acknowledged() {
    assert_eq!(long_lesson("t"), (10, 0));
}

#[test]
fn learner_with_nothing_to_acknowledge_sends_heartbeats() {
    assert_eq!(long_lesson("unknown").1, 3);
}

/// What HAProxy 2.6 sends for a table of `server_id,gpc0,conn_cur,http_req_rate(10s),server_key`.
#[test]
fn messages_recorded_from_haproxy_are_applied() {
    let table = usual();
    let mut session = session(&table);
    let mut said = vec![10, 0x82, 0, 2, 1, b't', 6, 21];
    put(&mut said, 1 | 1 << 2 | 1 << 6 | 1 << 10 | 1 << 19);
    said.extend([0xf0, 0xc4, 0x0d, 10, 0xf0, 0xe2, 3]);
    said[2] = (said.len() - 3) as u8;
    let entry = [
        0, 0, 0, 9, 0, 0, 0x27, 0x10, 2, b'k', b'1', 1, 0xfc, 3, 5, 0xf5, 0x50, 2, 0, 4, 1, 2,
        b's', b'1',
    ];
    said.extend([10, 0x85, entry.len() as u8]);
    said.extend(entry);
    let next = [2, b'k', b'2', 0, 0, 0, 0, 0, 0, 1, 1];
    said.extend([10, 0x81, next.len() as u8]);
    said.extend(next);
    session.handle(&said, at(0)).unwrap();
    assert_eq!(table.get(&key(1), Data::Gpc0, 0, at(0)), Some(300));
    assert_eq!(table.get(&key(1), Data::RequestRate, 0, at(0)), Some(2));
    assert!(table.contains(&key(1), at(9_999)) && !table.contains(&key(1), at(10_000)));
    assert_eq!(table.server(&key(2), at(10_000)), Some((Some("s1".into()), 0)));
    let mut out = Vec::new();
    session.poll_output(true, at(0), &mut out);
    assert_eq!(out[..8], [10, 0x84, 5, 2, 0, 0, 0, 10], "both are acknowledged at once");
}

#[test]
fn corrupted_input_never_panics() {
    let table = usual();
    for seed in 0..3000_u32 {
        let mut state = seed.wrapping_mul(2_654_435_761) | 1;
        let mut session = session(&table);
        let (mut good, mut peer) = (Vec::new(), Session::new(shared(&table), &[], true, at(0)));
        table.add(&key(seed % 9), Data::Gpc0, 0, 1, at(0));
        peer.poll_output(true, at(0), &mut good);
        for _ in 0..3 {
            state ^= state << 13;
            state ^= state >> 17;
            state ^= state << 5;
            let place = state as usize % good.len();
            good[place] = (state >> 8) as u8;
        }
        let _ = session.handle(&good, at(0));
    }
}

/// The nodes reload with a different `store`, one after the other.
#[test]
fn a_table_that_stores_more_after_a_reload_overwrites_nothing() {
    let (active, old) = (usual(), table(&[(Data::RequestRate, 1, 10)]));
    active.set(&key(1), Data::Gpc0, 0, 1, at(0));
    talk(&mut session(&active), &mut session(&old), at(0), 100);
    let new = Arc::new(Table::new(active.settings().clone()));
    new.inherit(&old, at(0));
    new.set(&key(2), Data::Gpc0, 0, 2, at(0));
    new.share(std::task::Waker::noop());
    talk(&mut session(&active), &mut session(&new), at(0), 100);
    assert_eq!([1, 2].map(|it| active.get(&key(it), Data::Gpc0, 0, at(0))), [Some(1), Some(2)]);
}

#[test]
fn resync_after_catching_up_keeps_changes_made_in_isolation() {
    let (alone, stale) = (usual(), usual());
    for number in 0..=1000 {
        stale.learn(&key(number), None, [(Data::Gpc0, 0, Datum::Number(1))], at(0));
    }
    for number in 0..1000 {
        alone.set(&key(number), Data::Gpc0, 0, 2, at(0));
    }
    let (mut one, mut other) = (session(&alone), session(&stale));
    let mut out = Vec::new();
    assert!((0..100).any(|_| {
        one.poll_output(true, at(0), &mut out);
        one.has_caught_up()
    }));
    other.handle(&out, at(0)).unwrap();
    one.ask();
    talk(&mut one, &mut other, at(0), 1000);
    let get = |number| alone.get(&key(number), Data::Gpc0, 0, at(0));
    assert!((0..1000).all(|number| get(number) == Some(2)));
    assert_eq!(get(1000), Some(1));
}
