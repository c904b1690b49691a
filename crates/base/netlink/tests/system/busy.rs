//! Dumps of the real kernel during concurrent changes.

use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};

use netlink::{AddMode, Address, Kernel as _, Netlink, Request};
use standfast_netlink as netlink;

use crate::namespace::{inside, veth};

#[test]
fn stable_addresses_are_dumped_once_during_concurrent_changes() {
    const STABLE_COUNT: u32 = 2000;
    inside(|| {
        veth("v0", "v1");
        let mut kernel = Netlink::open().expect("netlink");
        assert_eq!(kernel.link("v2"), Ok(None));
        let mut index = |name| kernel.link(name).expect("a response").expect("it exists").index;
        let (stable, busy) = (index("v0"), index("v1"));
        let address = |at, n| Address::new(at, Ipv4Addr::from_bits(0xcb00_0000 + n).into(), 32);
        let add = |address| Request::AddAddress { address, mode: AddMode::Exclusive };
        let adds: Vec<_> = (0..STABLE_COUNT).map(|n| add(address(stable, n))).collect();
        assert!(kernel.apply(&adds).iter().all(Result::is_ok));
        let changes =
            [add(address(busy, STABLE_COUNT)), Request::DelAddress(address(busy, STABLE_COUNT))];
        let mut other = Netlink::open().expect("netlink");
        let is_read = AtomicBool::new(false);
        let dumps: Vec<_> = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_read.load(Ordering::Relaxed) {
                    other.apply(&changes);
                }
            });
            let dumps = (0..20).map(|_| kernel.addresses()).collect();
            is_read.store(true, Ordering::Relaxed);
            dumps
        });
        for dump in dumps {
            let dump = dump.expect("addresses");
            let kept = dump.iter().filter(|it| it.ifindex == stable && it.ip.is_ipv4());
            let ips: Vec<_> = kept.map(|it| it.ip).collect();
            let distinct: HashSet<_> = ips.iter().collect();
            assert_eq!((ips.len(), distinct.len()), (adds.len(), adds.len()));
        }
    });
}
