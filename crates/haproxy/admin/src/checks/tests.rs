//! Tests of concurrent checks, commands and reloads.

use haproxy_cfg::model::Config;
use proxy_core::build::Cause;
use proxy_core::state::health::{report_event, sync_pool};
use proxy_select::health::AdminCommand;

use super::*;

fn config(server: &str) -> Config {
    let text =
        format!("listen web\n bind :80\n balance roundrobin\n server a 127.0.0.1:9 {server}\n");
    let here = haproxy_cfg::Memory::new().with("/cfg", text);
    haproxy_cfg::load(&["/cfg".into()], &haproxy_cfg::Options::default(), &here).config.unwrap()
}

fn generation(server: &str) -> Arc<Generation> {
    Arc::new(Generation::new(Arc::new(config(server)), Arc::new(crate::new_process()), None, 1))
}

fn until(holds: impl Fn() -> bool) {
    let started = std::time::Instant::now();
    while !holds() {
        assert!(started.elapsed() < Duration::from_secs(20), "timed out waiting for the condition");
        std::thread::yield_now();
    }
}

fn follow_until(generation: &Arc<Generation>, holds: impl Fn() -> bool) {
    let checks = Checks::start().unwrap();
    checks.follow(Arc::clone(generation));
    until(holds);
}

#[test]
fn real_time_checks_use_the_active_generation_whichever_was_sent_last() {
    let old = generation("check inter 10ms");
    let new = Arc::new(old.next(config("check inter 10ms port 7"), Cause::Command, None));
    new.process.activate(&new);
    follow_until(&old, || lock(&new.proxies[0].servers[0].checks.check).is_some());
}

#[test]
fn real_time_an_outage_that_another_thread_ended_is_not_recorded_as_ongoing() {
    // A long reason makes logging slow.
    let reason = "x".repeat(1 << 20);
    for _ in 0..20 {
        let generation = generation("");
        let web = &generation.proxies[0];
        let command = |command, reason| {
            report_event(&generation, web, &web.servers[0], Event::Command(command), reason);
        };
        std::thread::scope(|threads| {
            threads.spawn(|| command(AdminCommand::Down, Some(reason.as_str())));
            until(|| lock(&web.pool).usable() == (0, 0));
            command(AdminCommand::Up, None);
        });
        assert!(!web.outages.set(false, proxy_core::state::time()));
    }
}

#[test]
fn end_of_slow_start_updates_the_pool() {
    let generation = generation("maxconn 100 slowstart 1s");
    let web = &generation.proxies[0];
    lock(&web.pool).set_throttle(0, 50);
    assert_eq!(lock(&web.pool).limit(0), Some(50));
    sync_pool(web);
    assert_eq!(lock(&web.pool).limit(0), Some(100));
}
