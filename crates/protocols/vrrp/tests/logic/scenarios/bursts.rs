//! Many routers on one link.

use vrrp::{Config, Family, Version};

use crate::scenarios::settled;
use crate::support::lan::Lan;
use crate::support::{ms, router_at};

#[test]
fn routers_that_start_or_stall_together_advertise_in_batches() {
    let router =
        |vrid: u8| router_at(&format!("V{vrid}"), 0, 0, vrid, Version::V3, Family::V4, 150);
    let config = Config { routers: (1..=100).map(router).collect(), ..Config::default() };
    let mut lan = settled(Lan::new(vec![config], 1, 1));
    assert_sends_in_batches(&mut lan);
    lan.pause(0, ms(1500));
    lan.run(ms(2000));
    assert_sends_in_batches(&mut lan);
}

fn assert_sends_in_batches(lan: &mut Lan) {
    let start = lan.nodes[0].sent;
    for _ in 0..1000 {
        let before = lan.nodes[0].sent;
        lan.run(ms(10));
        assert!(lan.nodes[0].sent - before <= 32);
    }
    assert_eq!(lan.nodes[0].sent - start, 1000, "each sends one a second");
}
