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

fn default_table() -> Arc<Table> {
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
fn exchange(one: &mut Session, other: &mut Session, now: Time, piece: usize) -> Vec<Event> {
    let mut events = Vec::new();
    loop {
        let (mut forward, mut back) = (Vec::new(), Vec::new());
        one.poll_output(true, now, &mut forward);
        other.poll_output(false, now, &mut back);
        if forward.is_empty() && back.is_empty() {
            return events;
        }
        forward.chunks(piece).for_each(|bytes| other.handle(bytes, now).unwrap());
        back.chunks(piece).for_each(|bytes| one.handle(bytes, now).unwrap());
        events.extend(std::iter::from_fn(|| one.poll_event()));
        events.extend(std::iter::from_fn(|| other.poll_event()));
    }
}

#[test]
fn a_busy_table_does_not_hold_up_the_next_one() {
    let tables = || ["busy", "bans"].map(|name| Shared::new(name, default_table()));
    let (local, remote): (Arc<[Shared]>, Arc<[Shared]>) = (tables().into(), tables().into());
    let [mut one, mut other] =
        [&local, &remote].map(|it| Session::new(Arc::clone(it), &[], true, at(0)));
    exchange(&mut one, &mut other, at(0), 1000);
    local[1].table.add(&key(0), Data::Gpc0, 0, 1, at(0));
    for number in 0..2 {
        local[0].table.add(&key(number), Data::Gpc0, 0, 1, at(0));
        let mut out = Vec::new();
        one.poll_output(true, at(0), &mut out);
        other.handle(&out, at(0)).unwrap();
    }
    assert_eq!(remote[1].table.len(at(0)), 1);
}

#[test]
fn oldest_resynced_entry_is_evicted_first() {
    let small = || Arc::new(Table::new(Settings { size: 2, ..default_table().settings().clone() }));
    let (local, remote) = (small(), small());
    for (number, now) in [(1, 0), (2, 1000), (1, 2000)] {
        local.touch(&key(number), at(now));
    }
    let (mut one, mut other) = (session(&local), session(&remote));
    other.request_resync();
    exchange(&mut one, &mut other, at(3000), 1000);
    remote.touch(&key(3), at(3000));
    assert_eq!([1, 2].map(|number| remote.contains(&key(number), at(3000))), [true, false]);
}

#[test]
fn resync_does_not_confirm_a_table_that_the_peer_adds_later() {
    let (local, remote) = (default_table(), default_table());
    local.touch(&key(1), at(0));
    let (mut one, mut other) = (session(&local), Session::new(Arc::new([]), &[], true, at(0)));
    other.request_resync();
    let mut request = Vec::new();
    other.poll_output(false, at(0), &mut request);
    one.handle(&request, at(0)).unwrap();
    assert!(exchange(&mut one, &mut other, at(0), 1000).contains(&Event::ResyncConfirmed));
    let mut again = Session::new(shared(&local), one.positions(), true, at(0));
    exchange(&mut again, &mut session(&remote), at(0), 1000);
    assert!(remote.contains(&key(1), at(0)));
}

#[test]
fn server_name_is_learned_from_an_unknown_table() {
    let local: Arc<[Shared]> = ["new", "t"].map(|name| Shared::new(name, default_table())).into();
    let remote = default_table();
    let mut one = Session::new(Arc::clone(&local), &[], true, at(0));
    let mut other = session(&remote);
    for shared in &*local {
        shared.table.set_server(&key(1), &"s1".into(), 3, at(0));
        exchange(&mut one, &mut other, at(0), 1000);
    }
    assert_eq!(remote.server(&key(1), at(0)), Some((Some("s1".into()), 3)));
}

#[test]
fn changes_are_sent_and_acknowledged() {
    let (local, remote) = (default_table(), default_table());
    let (mut one, mut other) = (session(&local), session(&remote));
    for number in 0..1000 {
        local.add(&key(number), Data::Gpc0, 0, u64::from(number), at(0));
        local.add(&key(number), Data::RequestCount, 0, 2, at(0));
    }
    local.track(&key(7), at(0));
    local.set_server(&key(7), &"s1".into(), 3, at(0));
    exchange(&mut one, &mut other, at(1000), 7);
    assert_eq!(remote.len(at(1000)), 1000);
    let get = |data, now| remote.get(&key(7), data, 0, at(now));
    assert_eq!(get(Data::Gpc0, 1000), Some(7));
    assert_eq!((get(Data::RequestRate, 1000), get(Data::RequestRate, 15_000)), (Some(2), Some(1)));
    assert_eq!(get(Data::ConnectionsNow, 1000), Some(0), "conn_cur is local to each process");
    assert_eq!(remote.server(&key(7), at(1000)), Some((Some("s1".into()), 3)));
    let position = one.positions()[0];
    assert_eq!((position.sent, position.confirmed), (local.last_change(), local.last_change()));
    assert!(remote.contains(&key(9), at(29_999)) && !remote.contains(&key(9), at(30_001)));

    // Learned entries are not sent back, and an entry that changes twice before it is sent is sent once.
    let mut out = Vec::new();
    local.add(&key(7), Data::Gpc0, 0, 1, at(2000));
    let change = local.last_change();
    local.add(&key(7), Data::Gpc0, 0, 1, at(2000));
    assert_eq!(local.last_change(), change);
    one.poll_output(true, at(2000), &mut out);
    other.handle(&out, at(2000)).unwrap();
    assert_eq!(get(Data::Gpc0, 2000), Some(9));
}

#[test]
fn new_session_resumes_at_the_last_acknowledged_update() {
    let (local, remote) = (default_table(), default_table());
    let (mut one, mut other) = (session(&local), session(&remote));
    local.add(&key(1), Data::Gpc0, 0, 1, at(0));
    exchange(&mut one, &mut other, at(0), 100);
    local.add(&key(2), Data::Gpc0, 0, 1, at(0));
    // This output is lost in transit.
    one.poll_output(true, at(0), &mut Vec::new());
    let mut one = Session::new(shared(&local), one.positions(), true, at(0));
    let mut other = session(&remote);
    let mut out = Vec::new();
    one.poll_output(true, at(0), &mut out);
    other.handle(&out, at(0)).unwrap();
    assert!(remote.contains(&key(2), at(0)));
    assert_eq!(other.positions()[0].remote.1, 2);
}

#[test]
fn updates_resent_by_a_replacement_session_overwrite_no_count() {
    let (local, remote) = (default_table(), default_table());
    let (mut one, mut other) = (session(&local), session(&remote));
    let count = |table: &Table| table.add(&key(1), Data::Gpc0, 0, 1, at(0));
    count(&local);
    let mut out = Vec::new();
    one.poll_output(true, at(0), &mut out);
    other.handle(&out, at(0)).unwrap();
    // The acknowledgement is lost with the session.
    let positions = [other.positions()[0].renewed()];
    let digests = other.digests().to_vec();
    let mut one = Session::new(shared(&local), one.positions(), true, at(0));
    let mut other = Session::new(shared(&remote), &positions, true, at(0));
    other.restore_digests(&digests);
    out.clear();
    one.poll_output(true, at(0), &mut out);
    assert_eq!(count(&remote), Some(2));
    other.handle(&out, at(0)).unwrap();
    exchange(&mut one, &mut other, at(0), 100);
    let get = |table: &Table| table.get(&key(1), Data::Gpc0, 0, at(0));
    assert_eq!((get(&local), get(&remote)), (Some(2), Some(2)));
    // New updates are applied.
    assert_eq!(count(&local), Some(3));
    exchange(&mut one, &mut other, at(0), 100);
    assert_eq!(get(&remote), Some(3));
}

#[test]
fn new_value_under_an_old_number_reveals_a_restarted_peer() {
    let (old, new, remote) = (default_table(), default_table(), default_table());
    for number in 1..=3 {
        old.touch(&key(number), at(0));
    }
    let mut other = session(&remote);
    exchange(&mut session(&old), &mut other, at(0), 100);
    let digests = other.digests().to_vec();
    let mut other = Session::new(shared(&remote), &[other.positions()[0].renewed()], true, at(0));
    other.restore_digests(&digests);
    for number in [1, 4] {
        new.set(&key(number), Data::Gpc0, 0, 7, at(0));
    }
    exchange(&mut session(&new), &mut other, at(0), 100);
    assert_eq!([4, 1].map(|number| remote.get(&key(number), Data::Gpc0, 0, at(0))), [Some(7); 2]);
}

#[test]
fn resync_request_transfers_all_entries() {
    let (local, remote, third) = (default_table(), default_table(), default_table());
    for number in 0..2000 {
        remote.add(&key(number), Data::Gpc0, 0, 1, at(0));
    }
    exchange(&mut session(&local), &mut session(&remote), at(0), 10_000);
    assert_eq!((local.len(at(0)), local.last_change()), (2000, 0), "learned, not changed");
    let (mut one, mut other) = (session(&local), session(&third));
    exchange(&mut one, &mut other, at(0), 10_000);
    assert!(third.is_empty(at(0)));
    other.request_resync();
    let events = exchange(&mut one, &mut other, at(0), 999);
    assert_eq!(
        events,
        [Event::ResyncRequested, Event::ResyncFinished(true), Event::ResyncConfirmed]
    );
    assert_eq!(third.len(at(0)), 2000);
    local.add(&key(3), Data::Gpc0, 0, 1, at(0));
    exchange(&mut one, &mut other, at(0), 999);
    assert_eq!(third.get(&key(3), Data::Gpc0, 0, at(0)), Some(2));
}

/// With `stick on dst` a table has only one entry, so no later change of another entry would hide a missed update.
#[test]
fn entry_sent_only_in_a_resync_is_resent_when_it_changes() {
    let (local, remote) = (default_table(), default_table());
    local.set_server(&key(1), &"s1".into(), 1, at(0));
    let (mut one, mut other) = (session(&local), session(&remote));
    one.teach();
    exchange(&mut one, &mut other, at(0), 1000);
    local.set_server(&key(1), &"s2".into(), 2, at(0));
    exchange(&mut one, &mut other, at(0), 1000);
    assert_eq!(remote.server(&key(1), at(0)), Some((Some("s2".into()), 2)));
}

/// A banned client keeps sending requests while the node starts. Its new count must not replace the old one on either
/// node.
#[test]
fn learning_node_overwrites_no_counts() {
    let (new, old) = (default_table(), default_table());
    old.add(&key(1), Data::Gpc0, 0, 1000, at(0));
    new.add(&key(1), Data::Gpc0, 0, 1, at(0));
    let (mut one, mut other) = (session(&old), session(&new));
    other.request_resync();
    let mut out = Vec::new();
    other.poll_output(false, at(0), &mut out);
    one.handle(&out, at(0)).unwrap();
    exchange(&mut one, &mut other, at(0), 100);
    let get = |table: &Table| table.get(&key(1), Data::Gpc0, 0, at(0));
    assert_eq!((get(&old), get(&new)), (Some(1000), Some(1000)));
    new.add(&key(1), Data::Gpc0, 0, 1, at(0));
    exchange(&mut one, &mut other, at(0), 100);
    assert_eq!(get(&old), Some(1001));
}

/// The same must hold for a process that replaces another one, which sends its resync without a request.
#[test]
fn process_waiting_for_its_predecessor_sends_no_changes() {
    let (new, old) = (default_table(), default_table());
    old.add(&key(1), Data::Gpc0, 0, 1000, at(0));
    new.add(&key(1), Data::Gpc0, 0, 1, at(0));
    let (mut one, mut other) = (session(&old), session(&new));
    one.teach();
    other.pause_changes(true);
    let mut out = Vec::new();
    other.poll_output(false, at(0), &mut out);
    one.handle(&out, at(0)).unwrap();
    exchange(&mut one, &mut other, at(0), 100);
    let get = |table: &Table| table.get(&key(1), Data::Gpc0, 0, at(0));
    assert_eq!((get(&old), get(&new)), (Some(1000), Some(1000)));
}

#[test]
fn different_tables_share_their_common_data_types() {
    let local = table(&[(Data::Gpc, 3, 0), (Data::Gpt0, 1, 0), (Data::GpcRate, 2, 9)]);
    let remote = table(&[(Data::Gpc0, 1, 0), (Data::Gpc1, 1, 0), (Data::Gpt, 2, 0)]);
    for index in 0..3 {
        local.add(&key(1), Data::Gpc, index, u64::from(index) + 1, at(0));
    }
    local.set(&key(1), Data::Gpt0, 0, 300, at(0));
    exchange(&mut session(&local), &mut session(&remote), at(0), 10);
    assert_eq!(remote.get(&key(1), Data::Gpt, 0, at(0)), Some(300));
}

#[test]
fn entries_without_expiry_get_the_receivers_expiry() {
    let remote = default_table();
    let local = Arc::new(Table::new(Settings { expire: None, ..remote.settings().clone() }));
    local.share(std::task::Waker::noop());
    local.set(&key(1), Data::Gpc0, 0, 1, at(0));
    exchange(&mut session(&local), &mut session(&remote), at(0), 10);
    assert_eq!(remote.row_of(&key(1), at(0)).and_then(|row| row.expires), Some(30 * SECOND));
}

#[test]
fn prompt_change_gets_the_receivers_expiry() {
    let remote = default_table();
    let settings = Settings { expire: Some(5 * SECOND), ..remote.settings().clone() };
    let local = Arc::new(Table::new(settings));
    local.share(std::task::Waker::noop());
    local.set(&key(1), Data::Gpc0, 0, 1, at(0));
    exchange(&mut session(&local), &mut session(&remote), at(1), 10);
    assert_eq!(remote.row_of(&key(1), at(1)).and_then(|row| row.expires), Some(30 * SECOND));
}

#[test]
fn entry_tracked_by_a_long_connection_is_resynced_as_alive() {
    let (local, remote) = (default_table(), default_table());
    local.track(&key(1), at(0));
    let (mut one, mut other) = (session(&local), session(&remote));
    one.teach();
    exchange(&mut one, &mut other, at(60_000), 100);
    assert!(remote.contains(&key(1), at(61_000)));
}

#[test]
fn silent_peer_times_out() {
    let table = default_table();
    let mut session = session(&table);
    let mut out = Vec::new();
    assert_eq!(session.poll_timeout(), at(3000));
    session.handle_timeout(at(3000), &mut out).unwrap();
    assert_eq!((&*out, session.poll_timeout()), (&[0, 4][..], at(5000)));
    assert_eq!(session.handle_timeout(at(5000), &mut out), Err(Fault::Timeout));
}

/// Sends a ten-second resync of a table with this name. Returns in how many seconds the learner sent anything, and its
/// heartbeats.
fn long_resync(name: &str) -> (usize, u32) {
    let table = default_table();
    for number in 0..10 * BATCH as u32 {
        table.learn(&key(number), None, [], at(0));
    }
    let mut teacher = Session::new([Shared::new(name, table)].into(), &[], true, at(0));
    let mut learner = session(&default_table());
    teacher.teach();
    let mut active_seconds = 0;
    for now in (0..10).map(|second| at(1000 * second)) {
        let (mut forward, mut back) = (Vec::new(), Vec::new());
        teacher.poll_output(true, now, &mut forward);
        learner.handle(&forward, now).unwrap();
        learner.poll_output(false, now, &mut back);
        teacher.handle(&back, now).unwrap();
        active_seconds += usize::from(!back.is_empty());
    }
    (active_seconds, teacher.heartbeats().1)
}

#[test]
fn each_resync_batch_is_acknowledged() {
    assert_eq!(long_resync("t"), (10, 0));
}

#[test]
fn learner_with_nothing_to_acknowledge_sends_heartbeats() {
    assert_eq!(long_resync("unknown").1, 3);
}

/// What HAProxy 2.6 sends for a table of `server_id,gpc0,conn_cur,http_req_rate(10s),server_key`.
#[test]
fn messages_recorded_from_haproxy_are_applied() {
    let table = default_table();
    let mut session = session(&table);
    let mut bytes = vec![10, 0x82, 0, 2, 1, b't', 6, 21];
    put(&mut bytes, 1 | 1 << 2 | 1 << 6 | 1 << 10 | 1 << 19);
    bytes.extend([0xf0, 0xc4, 0x0d, 10, 0xf0, 0xe2, 3]);
    bytes[2] = (bytes.len() - 3) as u8;
    let entry = [
        0, 0, 0, 9, 0, 0, 0x27, 0x10, 2, b'k', b'1', 1, 0xfc, 3, 5, 0xf5, 0x50, 2, 0, 4, 1, 2,
        b's', b'1',
    ];
    bytes.extend([10, 0x85, entry.len() as u8]);
    bytes.extend(entry);
    let next = [2, b'k', b'2', 0, 0, 0, 0, 0, 0, 1, 1];
    bytes.extend([10, 0x81, next.len() as u8]);
    bytes.extend(next);
    session.handle(&bytes, at(0)).unwrap();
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
    let table = default_table();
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
            let index = state as usize % good.len();
            good[index] = (state >> 8) as u8;
        }
        let _ = session.handle(&good, at(0));
    }
}

/// The nodes reload with a different `store`, one after the other.
#[test]
fn a_table_that_stores_more_after_a_reload_overwrites_nothing() {
    let (active, old) = (default_table(), table(&[(Data::RequestRate, 1, 10)]));
    active.set(&key(1), Data::Gpc0, 0, 1, at(0));
    exchange(&mut session(&active), &mut session(&old), at(0), 100);
    let new = Arc::new(Table::new(active.settings().clone()));
    new.inherit(&old, at(0));
    new.set(&key(2), Data::Gpc0, 0, 2, at(0));
    new.share(std::task::Waker::noop());
    exchange(&mut session(&active), &mut session(&new), at(0), 100);
    assert_eq!([1, 2].map(|it| active.get(&key(it), Data::Gpc0, 0, at(0))), [Some(1), Some(2)]);
}

#[test]
fn resync_after_catching_up_keeps_changes_made_in_isolation() {
    let (isolated, stale) = (default_table(), default_table());
    for number in 0..=1000 {
        stale.learn(&key(number), None, [(Data::Gpc0, 0, Datum::Number(1))], at(0));
    }
    for number in 0..1000 {
        isolated.set(&key(number), Data::Gpc0, 0, 2, at(0));
    }
    let (mut one, mut other) = (session(&isolated), session(&stale));
    let mut out = Vec::new();
    assert!((0..100).any(|_| {
        one.poll_output(true, at(0), &mut out);
        one.has_caught_up()
    }));
    other.handle(&out, at(0)).unwrap();
    one.request_resync();
    exchange(&mut one, &mut other, at(0), 1000);
    let get = |number| isolated.get(&key(number), Data::Gpc0, 0, at(0));
    assert!((0..1000).all(|number| get(number) == Some(2)));
    assert_eq!(get(1000), Some(1));
}
