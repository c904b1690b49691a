//! Messages captured from `snmpd` and Keepalived, the fuzz target `agentx`, and invalid messages.

use std::fs;
use std::path::Path;

use agentx::{Body, ByteOrder, Malformed, Message, Oid, Range, Value, VarBind};
use proptest::prelude::*;

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/agentx.rs"]
mod fuzzed;

/// `KEEPALIVED-MIB::vrrp`
const VRRP: [u32; 10] = [1, 3, 6, 1, 4, 1, 9586, 100, 5, 2];

fn seed(name: &str) -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/seeds/agentx").join(name))
        .unwrap()
}

fn body(bytes: &[u8]) -> Body {
    let (message, length) = Message::decode(bytes).unwrap().unwrap();
    assert_eq!(length, bytes.len());
    message.body
}

#[test]
fn captured_messages_are_decoded() {
    let priority = Oid::from(VRRP).with(&[3, 1, 7, 2]);
    let VarBind { name, value } = VarBind { name: priority, value: Value::Integer(77) };
    assert_eq!(body(&seed("test_set")), Body::TestSet(vec![VarBind { name, value }]));
    assert_eq!(body(&seed("commit_set")), Body::CommitSet);
    assert_eq!(
        body(&seed("register")),
        Body::Register(Oid::from(VRRP[..9].to_vec()).with(&[1, 1]))
    );
    let Body::GetNext(ranges) = body(&seed("get_next")) else { panic!() };
    assert_eq!(ranges[0].start, Oid::from(VRRP[..9].to_vec()).with(&[1, 1]));
    assert!(ranges[0].included);
    let Body::Notify(values) = body(&seed("notify")) else { panic!() };
    assert!(values.contains(&VarBind {
        name: Oid::from([1, 3, 6, 1, 6, 3, 1, 1, 4, 1, 0]),
        value: Value::Oid(Oid::from(VRRP).with(&[10, 0, 2])),
    }));
    assert!(matches!(body(&seed("opened")), Body::Response { error: 0, uptime: 250, .. }));
}

#[test]
fn seeds_and_their_prefixes_pass() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/seeds/agentx");
    for seed in fs::read_dir(folder).unwrap() {
        let bytes = fs::read(seed.unwrap().path()).unwrap();
        (0..=bytes.len()).for_each(|length| fuzzed::run(&bytes[..length]));
        assert_eq!(Message::decode(&bytes[..bytes.len() - 1]), Ok(None));
    }
}

#[test]
fn invalid_messages_are_rejected() {
    let with = |at: usize, byte: u8| {
        let mut bytes = seed("test_set");
        bytes[at] = byte;
        Message::decode(&bytes)
    };
    assert_eq!(with(0, 2), Err(Malformed::Version(2)));
    assert_eq!(with(1, 99), Err(Malformed::Kind(99)));
    assert_eq!(with(24, 9), Err(Malformed::Value(9)));
    assert!(matches!(with(19, 9), Err(Malformed::Long(_))));
}

fn any_oid() -> impl Strategy<Value = Oid> {
    prop::collection::vec(any::<u32>(), 0..12).prop_map(Oid::from)
}

fn any_value() -> impl Strategy<Value = Value> {
    prop_oneof![
        any::<i32>().prop_map(Value::Integer),
        prop::collection::vec(any::<u8>(), 0..9).prop_map(Value::Octets),
        any_oid().prop_map(Value::Oid),
        any::<[u8; 4]>().prop_map(|octets| Value::Address(octets.into())),
        any::<u32>().prop_map(Value::Ticks),
        any::<u64>().prop_map(Value::Counter64),
        Just(Value::NoSuchInstance),
    ]
}

proptest! {
    #[test]
    fn messages_round_trip(
        values in prop::collection::vec((any_oid(), any_value()), 0..4),
        (start, end, included) in (any_oid(), any_oid(), any::<bool>()),
        [session, transaction, packet, uptime] in any::<[u32; 4]>(),
        big in any::<bool>(),
    ) {
        let values: Vec<_> =
            values.into_iter().map(|(name, value)| VarBind { name, value }).collect();
        let ranges = vec![Range { start, included, end }];
        for body in [
            Body::GetBulk { non_repeaters: 1, repetitions: 500, ranges },
            Body::Response { uptime, error: 7, index: 2, values },
        ] {
            let message = Message { session, transaction, packet, body };
            let order = if big { ByteOrder::Big } else { ByteOrder::Little };
            let bytes = message.encode(order);
            prop_assert_eq!(Message::decode(&bytes), Ok(Some((message, bytes.len()))));
            fuzzed::run(&bytes);
        }
    }
}
