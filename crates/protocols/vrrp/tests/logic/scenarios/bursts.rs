//! Many routers on one link.

use vrrp::{Config, Family, Version};

use crate::scenarios::settled;
use crate::support::lan::Lan;
use crate::support::{ms, router_at};

#[test]
fn routers_that_begin_or_stall_together_do_not_all_advertise_at_once() {
    let router =
        |vrid: u8| router_at(&format!("V{vrid}"), 0, 0, vrid, Version::V3, Family::V4, 150);
    let config = Config { routers: (1..=100).map(router).collect(), ..Config::default() };
    let mut lan = settled(Lan::new(vec![config], 1, 1));
    sends_in_sets(&mut lan);
    lan.pause(0, ms(1500));
    lan.run(ms(2000));
    sends_in_sets(&mut lan);
}

fn sends_in_sets(lan: &mut Lan) {
    let start = lan.nodes[0].sent;
    for _ in 0..1000 {
        let before = lan.nodes[0].sent;
        lan.run(ms(10));
        assert!(lan.nodes[0].sent - before <= 32);
    }
    assert_eq!(lan.nodes[0].sent - start, 1000, "each sends one a second");
}
