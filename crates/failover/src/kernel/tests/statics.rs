//! Static addresses stand before the virtual ones of their subnet.

use super::*;

#[test]
fn an_interface_that_appears_gets_its_addresses_in_order() {
    let mut bench = Bench::new();
    let owners = [Owner::Static].into_iter().chain((1..8).map(|id| Owner::Router(RouterId(id))));
    let ordered: Vec<_> = (1..=8).map(|host| format!("198.51.100.{host}")).collect();
    for (owner, ip) in owners.zip(&ordered) {
        bench.state.define(owner, vips(&[&format!("{ip}/24 dev eth7")]));
        bench.state.hold(owner);
    }
    bench.settle(at(1));
    bench.kernel.0.borrow_mut().rename(2, "eth7");
    bench.settle(at(2));
    assert_eq!(bench.order(), ordered);
}
