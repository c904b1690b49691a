//! Input from a peer to a session that shares tables of every type: nothing panics, the result is
//! independent of how the input is split, and learned entries propagate to another peer.
//!
//! Input: two alternating chunk lengths, flags (bit 0: the peer uses version 2.1, bit 1: we request
//! a full resync), then the peer's data. Its hello message is read from the same bytes.

use std::sync::Arc;
use std::time::Duration;

use peers::{Event, Fault, PeerHello, Position, Session, Shared, Status};
use proxy_select::Time;
use proxy_select::stick::{Data, KeyType, Settings, Store, Table};

use super::portions::portions;

const NOW: Time = Time::from_millis(100_000);

pub fn run(data: &[u8]) {
    greeting(data);
    let Some((&[one, two, flags], stream)) = data.split_first_chunk() else { return };
    let whole = receive(&mut [stream].into_iter(), flags);
    let parts = receive(&mut portions(stream, [one, two]), flags);
    assert_eq!(parts.refused, whole.refused);
    assert_eq!(parts.events, whole.events);
    assert_eq!(parts.positions, whole.positions);
    assert_eq!(rows(&parts.tables), rows(&whole.tables));
    check_propagation(&whole);
}

fn greeting(data: &[u8]) {
    match PeerHello::read(data) {
        Ok(Some((greeting, length))) => {
            assert!(length <= data.len());
            let again = greeting.to_string();
            assert_eq!(PeerHello::read(again.as_bytes()), Ok(Some((greeting, again.len()))));
        }
        Ok(None) => assert!(data.len() < 4096, "the hello message has no size limit"),
        Err(status) => assert!(status != Status::Accepted),
    }
    if let Ok(Some((status, length))) = Status::read(data) {
        assert!(length <= data.len() && !status.to_string().is_empty());
    }
}

struct Received {
    tables: Arc<[Shared]>,
    refused: Option<Fault>,
    events: Vec<Event>,
    positions: Vec<Position>,
}

fn receive(portions: &mut dyn Iterator<Item = &[u8]>, flags: u8) -> Received {
    let tables = tables();
    let mut session = Session::new(Arc::clone(&tables), &[], flags & 1 != 0, NOW);
    if flags & 2 != 0 {
        session.request_resync();
    }
    let refused = portions.map(|portion| session.handle(portion, NOW)).find_map(Result::err);
    let events = std::iter::from_fn(|| session.poll_event()).collect();
    Received { tables, refused, events, positions: session.positions().to_vec() }
}

/// Synchronises the tables to another peer, and checks that it gets the same rows.
fn check_propagation(received: &Received) {
    let other_tables = tables();
    let mut session = Session::new(Arc::clone(&received.tables), &[], true, NOW);
    let mut other = Session::new(Arc::clone(&other_tables), &[], true, NOW);
    session.teach();
    loop {
        let mut out = Vec::new();
        session.poll_output(true, NOW, &mut out);
        if out.is_empty() {
            break;
        }
        assert_eq!(other.handle(&out, NOW), Ok(()));
    }
    assert_eq!(rows(&other_tables), rows(&received.tables));
}

fn rows(tables: &[Shared]) -> Vec<String> {
    let rows = tables.iter().flat_map(|shared| shared.table.rows(NOW, |_| true));
    let mut rows: Vec<_> = rows.map(|row| format!("{row:?}")).collect();
    rows.sort();
    rows
}

/// The tables `a` to `e`, one for each key type.
fn tables() -> Arc<[Shared]> {
    let kinds =
        [KeyType::Ip, KeyType::Ipv6, KeyType::Integer, KeyType::Text(8), KeyType::Binary(3)];
    let store = [
        (Data::ServerId, 1, 0),
        (Data::Gpt0, 1, 0),
        (Data::Gpc0, 1, 0),
        (Data::RequestRate, 1, 10),
        (Data::ServerKey, 1, 0),
        (Data::Gpc, 2, 0),
        (Data::GpcRate, 2, 5),
    ];
    let shared = kinds.into_iter().zip('a'..).map(|(kind, name)| {
        let store = store.iter().map(|&(data, count, seconds)| {
            let period = Duration::from_secs(seconds);
            Store { data, count, period }
        });
        let expire = Some(Duration::from_secs(30));
        let settings = Settings { expire, store: store.collect(), ..Settings::new(kind, 100) };
        let table = Table::new(settings);
        table.share(std::task::Waker::noop());
        Shared::new(name.to_string(), Arc::new(table))
    });
    shared.collect()
}
