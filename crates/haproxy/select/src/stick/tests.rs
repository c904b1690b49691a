//! Keys, counters and rates, expiry, eviction, and threads.

use std::time::Duration;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn at(millis: u64) -> Time {
    // Close to where 32 bits of milliseconds wrap around. Periods begin at even milliseconds.
    Time::from_millis(u64::from(u32::MAX) - 4999 + millis)
}

fn key(number: u32) -> Key {
    Key::Integer(number)
}

fn store(words: &str) -> Vec<Store> {
    let store = |word: &str| {
        let data = Data::from_word(word).expect(word);
        let period = if data.is_rate() { 10 * SECOND } else { Duration::ZERO };
        Store { data, count: if data.is_array() { 3 } else { 1 }, period }
    };
    words.split(',').map(store).collect()
}

fn table(size: usize, expire: Option<Duration>, words: &str) -> Table {
    Table::new(Settings {
        kind: KeyType::Integer,
        size,
        expire,
        no_purge: false,
        mirrors: false,
        byte_rate_unit: 1,
        by_address: false,
        store: store(words),
    })
}

#[test]
fn a_frozen_table_replaces_entries_instead_of_growing() {
    let table = table(100_000, None, "gpc0");
    let fill = |keys: std::ops::Range<u32>| {
        keys.for_each(|it| assert_eq!(table.add(&key(it), Data::Gpc0, 0, 1, at(0)), Some(1)));
        table.len(at(0))
    };
    table.freeze_size(true);
    assert_eq!(fill(0..17_000), 16_384);
    table.freeze_size(false);
    assert_eq!(fill(17_000..18_000), 17_384);
    table.freeze_size(true);
    assert_eq!(fill(18_000..19_000), 17_384);
}

#[test]
fn counters_update_their_rates() {
    let table = table(10, None, "http_req_cnt,http_req_rate,gpc0_rate,gpc,gpt");
    for count in 1..=5 {
        assert_eq!(table.add(&key(1), Data::RequestCount, 0, 1, at(0)), Some(count));
    }
    let get = |data, index| table.get(&key(1), data, index, at(0));
    assert_eq!((get(Data::RequestCount, 0), get(Data::RequestRate, 0)), (Some(5), Some(5)));
    assert_eq!(get(Data::SessionCount, 0), None, "not stored");
    assert_eq!(
        table.get(&key(2), Data::RequestCount, 0, at(0)),
        Some(0),
        "stored, but not for this key"
    );
    assert_eq!(table.add(&key(1), Data::SessionCount, 0, 1, at(0)), None);
    assert_eq!(table.add(&key(1), Data::Gpc, 2, 7, at(0)), Some(7));
    assert_eq!(table.add(&key(1), Data::Gpc1, 0, 1, at(0)), Some(1), "gpc1 is the second of gpc");
    assert_eq!((get(Data::Gpc, 1), get(Data::Gpc, 2), get(Data::Gpc, 3)), (Some(1), Some(7), None));
    assert!(table.set(&key(1), Data::Gpt0, 0, 9, at(0)) && get(Data::Gpt, 0) == Some(9));
}

#[test]
fn a_rate_slides_over_its_period() {
    let table = table(10, None, "http_req_rate");
    let read = |now| table.get(&key(1), Data::RequestRate, 0, at(now)).unwrap();
    table.add(&key(1), Data::RequestCount, 0, 100, at(0));
    assert_eq!([0, 9_999, 12_500, 15_000, 19_990, 20_001].map(read), [100, 100, 75, 50, 0, 0]);
    table.add(&key(1), Data::RequestCount, 0, 20, at(12_500));
    assert_eq!([12_500, 15_000].map(read), [95, 70]);
    table.add(&key(1), Data::RequestCount, 0, 3, at(90_000));
    assert_eq!(read(90_000), 3, "old events no longer count");
}

#[test]
fn unused_entries_expire() {
    let table = table(10, Some(10 * SECOND), "gpc0,conn_cur");
    table.add(&key(1), Data::Gpc0, 0, 1, at(0));
    table.add(&key(2), Data::Gpc0, 0, 1, at(0));
    assert!(table.track(&key(3), at(0)));
    table.add(&key(2), Data::Gpc0, 0, 1, at(6_000));
    assert!(table.contains(&key(1), at(9_999)), "a lookup does not refresh the entry");
    assert!(!table.contains(&key(1), at(10_000)) && table.contains(&key(2), at(10_000)));
    assert_eq!(table.len(at(10_000)), 2, "a tracked entry does not expire");
    assert_eq!(table.get(&key(3), Data::ConnectionsNow, 0, at(50_000)), Some(1));
    table.untrack(&key(3), at(50_000));
    assert_eq!(table.get(&key(3), Data::ConnectionsNow, 0, at(50_000)), Some(0));
    assert!(table.len(at(59_999)) == 1 && table.is_empty(at(60_000)));
    assert_eq!(table.add(&key(1), Data::Gpc0, 0, 1, at(60_000)), Some(1), "the counter restarts");
}

#[test]
fn untrack_does_not_refresh_an_entry_without_conn_cur() {
    let table = table(10, Some(10 * SECOND), "gpc0");
    assert!(table.track(&key(1), at(0)) && table.track(&key(2), at(0)));
    table.untrack(&key(1), at(9_000));
    assert_eq!([9_999, 10_000, 50_000].map(|now| table.len(at(now))), [2, 1, 1]);
    table.touch(&key(3), at(50_000));
    table.untrack(&key(2), at(51_000));
    assert!(!table.contains(&key(2), at(51_000)) && table.len(at(51_000)) == 1);
}

#[test]
fn expired_tracked_entries_are_not_rescanned() {
    let table = table(10, Some(10 * SECOND), "gpc0");
    assert!(table.track(&key(1), at(0)) && table.track(&key(2), at(0)));
    assert_eq!(table.len(at(20_000)), 2);
    assert!(table.shard(table.hash(&key(1))).iter().all(|entry| entry.expires > at(20_000)));
    assert_eq!(table.row_of(&key(1), at(20_000)).unwrap().expires, Some(Duration::ZERO));
    table.touch(&key(2), at(21_000));
    [1, 2].into_iter().for_each(|number| table.untrack(&key(number), at(22_000)));
    assert_eq!([1, 2].map(|number| table.contains(&key(number), at(22_000))), [false, true]);
}

#[test]
fn rows_are_read_lazily() {
    let table = table(3, None, "gpc0");
    for number in [3, 2, 1] {
        table.touch(&key(number), at(0));
    }
    let rows = table.rows(at(0), |row| row.values[0].value == 0);
    table.add(&key(2), Data::Gpc0, 0, 1, at(0));
    assert_eq!(rows.map(|row| row.key).collect::<Vec<_>>(), [key(1), key(3)]);
}

#[test]
fn full_table_evicts_the_oldest_entry() {
    let table = table(3, Some(100 * SECOND), "gpc0");
    for number in [1, 2, 3, 1, 4] {
        assert!(table.add(&key(number), Data::Gpc0, 0, 1, at(u64::from(number))).is_some());
    }
    let keys: Vec<_> = table.rows(at(9), |_| true).map(|row| row.key).collect();
    assert_eq!(keys, [key(1), key(3), key(4)]);
    for number in [1, 3, 4] {
        table.track(&key(number), at(10));
    }
    assert_eq!(table.add(&key(5), Data::Gpc0, 0, 1, at(11)), None, "all are in use");
    table.untrack(&key(3), at(12));
    assert_eq!(table.add(&key(5), Data::Gpc0, 0, 1, at(13)), Some(1));
    assert!(!table.contains(&key(3), at(14)) && table.len(at(14)) == 3);
}

#[test]
fn only_a_mirror_learns_the_connections_of_a_peer() {
    for (mirrors, learned) in [(false, 0), (true, 3)] {
        let table =
            Table::new(Settings { mirrors, ..table(2, None, "conn_cur").settings().clone() });
        table.learn(&key(1), None, [(Data::ConnectionsNow, 0, Datum::Number(3))], at(0));
        assert_eq!(table.get(&key(1), Data::ConnectionsNow, 0, at(0)), Some(learned));
    }
}

#[test]
fn nopurge_refuses_new_entries() {
    let settings = Settings { no_purge: true, ..table(2, Some(SECOND), "gpc0").settings().clone() };
    let table = Table::new(settings);
    let add = |number, now| table.add(&key(number), Data::Gpc0, 0, 1, at(now));
    assert_eq!([add(1, 0), add(2, 0), add(3, 1), add(1, 2)], [Some(1), Some(1), None, Some(2)]);
    assert_eq!(add(3, 1_500), Some(1), "old entries still expire");
}

#[test]
fn entries_are_removed_on_request() {
    let table = table(5, None, "gpc0,conn_cur");
    table.add(&key(1), Data::Gpc0, 0, 1, at(0));
    table.track(&key(2), at(0));
    table.add(&key(2), Data::Gpc0, 0, 5, at(0));
    assert_eq!(
        [1, 2, 3].map(|number| table.remove(&key(number))),
        [Removed::Gone, Removed::InUse, Removed::Missing]
    );
    assert_eq!(table.get(&key(2), Data::Gpc0, 0, at(0)), Some(0));
    assert_eq!(table.get(&key(2), Data::ConnectionsNow, 0, at(0)), Some(1));
}

#[test]
fn shard_behaves_like_a_map_despite_hash_collisions() {
    let (mut shard, mut model) = (Shard::default(), std::collections::HashMap::new());
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..20_000 {
        let number = random.u32(..1000);
        let key = key(number);
        let hashed = Hashed { key: &key, hash: u64::from(number % 300) };
        assert_eq!(shard.find(hashed), model.get(&number).copied());
        match model.remove(&number) {
            Some(slot) => shard.remove(slot),
            None => assert_eq!(model.insert(number, shard.insert(hashed, Box::new([]))), None),
        }
        assert_eq!(shard.len(), model.len());
    }
}

#[test]
fn rows_are_formatted_as_in_show_table() {
    let table = table(5, Some(30 * SECOND), "gpc0,http_req_rate,server_id,server_key");
    table.add(&key(7), Data::Gpc0, 0, 2, at(0));
    table.add(&key(7), Data::RequestCount, 0, 3, at(0));
    table.set_server(&key(7), &"s1".into(), 1, at(0));
    assert_eq!(table.server(&key(7), at(0)), Some((Some("s1".into()), 1)));
    assert_eq!(table.server(&key(8), at(0)), None);
    let row = table.row_of(&key(7), at(1000)).unwrap().to_string();
    assert_eq!(
        row,
        "key=7 use=0 exp=29000 shard=0 server_id=1 gpc0=2 http_req_rate(10000)=3 server_key=s1"
    );
}

#[test]
fn values_become_keys_of_the_tables_type() {
    use KeyType::{Binary, Integer, Ip, Ipv6, Text};
    let show = |key: Option<Key>| key.map_or_else(|| "-".to_owned(), |key| key.to_string());
    assert_eq!(Key::Text(b"\xc3\xa4"[..].into()).to_string(), "\\xC3\\xA4");
    let address = |kind, text: &str| show(Key::from_address(kind, text.parse().unwrap()));
    assert_eq!(address(Ip, "198.51.100.7"), "198.51.100.7");
    assert_eq!(address(Ipv6, "198.51.100.7"), "::ffff:198.51.100.7");
    assert_eq!(
        (address(Ip, "::ffff:198.51.100.7"), address(Ip, "2001:db8::1")),
        ("198.51.100.7".into(), "-".into())
    );
    assert_eq!(
        (address(Integer, "0.0.1.2"), address(Text(8), "2001:db8::1")),
        ("258".into(), "2001:db8".into())
    );
    let bytes = |kind, text: &str| show(Key::from_bytes(kind, text.as_bytes()));
    assert_eq!(
        (bytes(Text(3), "abcd"), bytes(Text(9), "a b\n")),
        ("abc".into(), "a\\ b\\n".into())
    );
    assert_eq!(
        (bytes(Binary(3), "ab"), bytes(Integer, "12"), bytes(Integer, "x")),
        ("616200".into(), "12".into(), "-".into())
    );
    assert_eq!((bytes(Ip, "192.0.2.1"), bytes(Ip, "so")), ("192.0.2.1".into(), "-".into()));
    assert_eq!(
        (show(Key::from_number(Ip, 258)), show(Key::from_number(Text(9), -3))),
        ("0.0.1.2".into(), "-3".into())
    );
}

#[test]
fn threads_share_a_table_and_never_exceed_its_size() {
    for size in [100, 5000] {
        let table = table(size, Some(SECOND), "gpc0");
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let table = &table;
                scope.spawn(move || {
                    for step in 0..5000_u32 {
                        table.add(
                            &key(step.wrapping_mul(2_654_435_761 + thread) % 20_000),
                            Data::Gpc0,
                            0,
                            1,
                            at(0),
                        );
                        table.add(&key(0), Data::Gpc0, 0, 1, at(0));
                    }
                });
            }
        });
        assert_eq!(table.len(at(0)), size);
        assert_eq!(table.rows(at(0), |_| true).count(), size, "the count is that of the entries");
        assert!(table.is_empty(at(1000)));
    }
}

#[test]
fn table_with_new_settings_inherits_old_entries() {
    let old = table(10, Some(60 * SECOND), "gpc0,gpt,http_req_rate");
    old.add(&key(1), Data::Gpc0, 0, 5, at(0));
    old.set(&key(1), Data::Gpt, 2, 7, at(0));
    old.add(&key(1), Data::RequestRate, 0, 3, at(0));
    let new = table(20, Some(90 * SECOND), "http_req_cnt,gpt,gpc0,http_req_rate");
    new.inherit(&old, at(1000));
    let row = new.row_of(&key(1), at(1000)).unwrap();
    assert_eq!(row.expires, Some(59 * SECOND));
    let get = |data, index| new.get(&key(1), data, index, at(1000));
    assert_eq!((get(Data::Gpc0, 0), get(Data::Gpt, 2)), (Some(5), Some(7)));
    assert_eq!((get(Data::RequestRate, 0), get(Data::RequestCount, 0)), (Some(3), Some(0)));
    let smaller = table(1, None, "gpc0");
    old.add(&key(2), Data::Gpc0, 0, 1, at(0));
    smaller.inherit(&old, at(1000));
    assert_eq!(smaller.len(at(1000)), 1);
}

#[test]
fn peer_entry_without_a_server_keeps_the_local_server() {
    let table = table(10, None, "server_id,server_key");
    let name: Arc<str> = "s1".into();
    table.set_server(&key(1), &name, 1, at(0));
    let values = [(Data::ServerId, 0, Datum::Number(0)), (Data::ServerKey, 0, Datum::Name(None))];
    table.learn(&key(1), None, values, at(0));
    assert_eq!(table.server(&key(1), at(0)), Some((Some(name), 0)));
}

#[test]
fn late_peer_update_does_not_shorten_entry_lifetime() {
    let table = table(10, Some(10 * SECOND), "gpc0");
    // The first one is kept only by its connection, the second one is fresh, and the third one is unknown.
    table.track(&key(1), at(0));
    table.touch(&key(2), at(20_000));
    let left = [1, 2, 3].map(|number| {
        table.learn(&key(number), Some(SECOND), [], at(21_000));
        table.row_of(&key(number), at(21_000)).unwrap().expires
    });
    assert_eq!(left, [SECOND, 9 * SECOND, SECOND].map(Some));
}

#[test]
fn inherited_entries_expire_on_time() {
    let [old, new] = [10, 20].map(|size| table(size, Some(10 * SECOND), "gpc0"));
    for (number, now) in [(1, 0), (2, 0), (3, 0), (1, 9000)] {
        old.touch(&key(number), at(now));
    }
    new.inherit(&old, at(9000));
    assert_eq!(new.len(at(11_000)), 1);
}

#[test]
fn a_smaller_table_inherits_the_entries_that_were_used_last() {
    for expire in [None, Some(100 * SECOND)] {
        let [old, new] = [5000, 3].map(|size| table(size, expire, "gpc0"));
        for (now, number) in (0..).zip((0..100).chain([7, 3, 5])) {
            old.touch(&key(number), at(now));
        }
        new.inherit(&old, at(200));
        let has = || [7, 3, 5].map(|number| new.contains(&key(number), at(200)));
        assert_eq!(has(), [true; 3]);
        new.touch(&key(100), at(200));
        assert_eq!(has(), [false, true, true]);
    }
}

#[test]
fn writes_during_the_copy_are_inherited() {
    let [old, new] = [10, 20].map(|size| table(size, Some(10 * SECOND), "gpc0,server_key"));
    for number in 1..=3 {
        old.touch(&key(number), at(0));
    }
    old.set_server(&key(4), &"s".into(), 1, at(0));
    let busy = std::sync::Once::new();
    let write = || {
        busy.call_once(|| {
            old.set(&key(1), Data::Gpc0, 0, 7, at(1));
            old.learn(&key(5), None, [(Data::Gpc0, 0, Datum::Number(9))], at(1));
        });
    };
    new.inherit_while(&old, write, at(0));
    let found = [1, 5].map(|number| new.get(&key(number), Data::Gpc0, 0, at(2)));
    assert_eq!((found, new.len(at(2))), ([Some(7), Some(9)], 5));
}
