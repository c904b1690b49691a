//! What a new worker restores from the output of `show servers state`.

use std::sync::Arc;

use balance::health;
use haproxy_cfg::{Memory, Options};
use proxy_core::build::Cause;
use proxy_core::build::restore::restore;
use proxy_core::state::{Resolution, World};
use proxy_io::lock::lock;

use super::states;

fn world(text: &str) -> World {
    let files = Memory::new().with("h.cfg", text);
    let config = haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config;
    World::new(Arc::new(config.expect("a configuration")), Arc::new(crate::new_process()), None, 1)
}

/// The C library returns a name's addresses in any order.
#[test]
fn servers_that_share_a_name_keep_their_machines() {
    let text = "resolvers r\n nameserver n 192.0.2.9:53\nbackend x\n \
                server-template s 3 x.example:80 resolvers r init-addr";
    let before = world(&format!("{text} 192.0.2.1\n"));
    let places = ["192.0.2.1:80", "192.0.2.2:80", "-"].map(|it| it.parse().ok());
    for (server, at) in before.servers().zip(places) {
        *server.address.write().unwrap() = at;
        let resolution = at.map_or(Resolution::Nowhere, |at| Resolution::At(at, None));
        *lock(&server.resolution) = Some(resolution);
    }
    let config = (*world(&format!("{text} 192.0.2.2\n")).config).clone();
    let after = before.next(config, Cause::Reload, None);
    assert_eq!(after.servers().map(|it| it.address()).collect::<Vec<_>>(), places);
    let upgraded = world(&format!("{text} 192.0.2.3\n"));
    restore(&upgraded, Some(&states(&after)));
    assert_eq!(upgraded.servers().take(2).map(|it| it.address()).collect::<Vec<_>>(), places[..2]);
}

#[test]
fn a_server_that_dns_has_lost_is_not_back_after_the_death_of_a_worker() {
    let text =
        "resolvers r\n nameserver n 192.0.2.9:53\nbackend x\n server s x.example:80 init-addr";
    let before = world(&format!("{text} 192.0.2.5 resolvers r\n"));
    let old = &before.proxies[0].servers[0];
    *old.address.write().unwrap() = None;
    lock(&old.health).handle(health::Event::Resolved(false), proxy_core::state::time());
    // An upgrade may come with a different `server` line.
    for (now, is_back) in
        [("192.0.2.5 resolvers r", false), ("192.0.2.6 resolvers r", true), ("192.0.2.5", true)]
    {
        let after = world(&format!("{text} {now}\n"));
        restore(&after, Some(&states(&before)));
        assert_eq!(after.proxies[0].servers[0].address().is_some(), is_back, "{now}");
        assert_eq!(lock(&after.proxies[0].pool).usable().0, usize::from(is_back), "{now}");
    }
}
