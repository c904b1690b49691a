//! Tests of concurrent checks, commands and reloads.

use balance::health::Order;
use haproxy_cfg::model::Config;
use proxy_core::build::Cause;
use proxy_core::state::health::{align_pool, tell};

use super::*;

fn config(server: &str) -> Config {
    let text =
        format!("listen web\n bind :80\n balance roundrobin\n server a 127.0.0.1:9 {server}\n");
    let here = haproxy_cfg::Memory::new().with("/cfg", text);
    haproxy_cfg::load(&["/cfg".into()], &haproxy_cfg::Options::default(), &here).config.unwrap()
}

fn world(server: &str) -> Arc<World> {
    Arc::new(World::new(Arc::new(config(server)), Arc::new(crate::new_process()), None, 1))
}

fn until(holds: impl Fn() -> bool) {
    let began = std::time::Instant::now();
    while !holds() {
        assert!(began.elapsed() < Duration::from_secs(20), "it does not happen");
        std::thread::yield_now();
    }
}

fn follow_until(world: &Arc<World>, holds: impl Fn() -> bool) {
    let checks = Checks::start().unwrap();
    checks.follow(Arc::clone(world));
    until(holds);
}

#[test]
fn checks_go_by_the_configuration_in_force_whichever_was_told_last() {
    let old = world("check inter 10ms");
    let new = Arc::new(old.next(config("check inter 10ms port 7"), Cause::Order, None));
    new.process.put_in_force(&new);
    follow_until(&old, || lock(&new.proxies[0].servers[0].checks.check).is_some());
}

#[test]
fn no_outage_stays_on_record_that_another_thread_has_ended() {
    // A long reason makes logging slow.
    let reason = "x".repeat(1 << 20);
    for _ in 0..20 {
        let world = world("");
        let web = &world.proxies[0];
        let order = |order, reason| tell(&world, web, &web.servers[0], Event::Order(order), reason);
        std::thread::scope(|threads| {
            threads.spawn(|| order(Order::Down, Some(reason.as_str())));
            until(|| lock(&web.pool).usable() == (0, 0));
            order(Order::Up, None);
        });
        assert!(!web.outages.set(false, proxy_core::state::time()));
    }
}

#[test]
fn a_pool_learns_of_a_slow_start_that_has_ended() {
    let world = world("maxconn 100 slowstart 1s");
    let web = &world.proxies[0];
    lock(&web.pool).set_throttle(0, 50);
    assert_eq!(lock(&web.pool).limit(0), Some(50));
    align_pool(web);
    assert_eq!(lock(&web.pool).limit(0), Some(100));
}
