//! Valid and invalid packets, and the fuzz target `bfd` over its seeds.

use std::fs;
use std::path::Path;

use bfd::{Malformed, Packet, State};
use proptest::prelude::*;

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/bfd.rs"]
mod fuzzed;

const UP: [u8; 24] =
    [0x20, 0xc0, 3, 24, 0, 0, 0, 7, 0, 0, 0, 9, 0, 0, 0x27, 0x10, 0, 0, 0x27, 0x10, 0, 0, 0, 0];

#[test]
fn seeds_pass() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/seeds/bfd");
    let seeds: Vec<_> = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).collect();
    assert!(seeds.len() >= 6, "only {seeds:?}");
    for seed in seeds {
        let bytes = fs::read(&seed).unwrap();
        (0..=bytes.len()).for_each(|length| fuzzed::run(&bytes[..length]));
    }
}

#[test]
fn invalid_packets_are_rejected_with_their_reason() {
    let packet = Packet::parse(&UP).unwrap();
    assert_eq!((packet.state, packet.min_tx), (State::Up, bfd::Interval::from_millis(10)));
    let with = |at: usize, byte: u8| {
        let mut bytes = UP;
        bytes[at] = byte;
        Packet::parse(&bytes).unwrap_err()
    };
    assert_eq!(Packet::parse(&UP[..23]).unwrap_err(), Malformed::Truncated(23));
    assert_eq!(with(0, 0), Malformed::Version(0));
    assert_eq!(with(1, 0xc4), Malformed::Authenticated);
    assert_eq!(with(1, 0xc1), Malformed::Multipoint);
    assert_eq!(with(1, 0xf0), Malformed::PollAndFinal);
    assert_eq!(with(2, 0), Malformed::Multiplier);
    assert_eq!(with(3, 23), Malformed::Length(23));
    assert_eq!(with(7, 0), Malformed::MyDiscriminator);
    assert_eq!(with(11, 0), Malformed::YourDiscriminator);
}

proptest! {
    #[test]
    fn accepted_packets_round_trip(mut bytes: [u8; 30], valid: bool) {
        if valid {
            // Most random bytes fail at the first checks.
            (bytes[0], bytes[1], bytes[3]) = (0x20 | bytes[0] & 0x1f, bytes[1] & 0xea, 24);
        }
        fuzzed::run(&bytes);
    }
}
