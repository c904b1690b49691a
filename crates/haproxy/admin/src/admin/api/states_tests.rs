//! What a new worker restores from the output of `show servers state`.

use std::sync::Arc;

use haproxy_cfg::{Memory, Options};
use proxy_core::build::Cause;
use proxy_core::build::restore::restore;
use proxy_core::state::{Generation, Resolution};
use proxy_io::lock::lock;
use proxy_select::health;

use super::states;

fn generation(text: &str) -> Generation {
    let files = Memory::new().with("h.cfg", text);
    let config = haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config;
    Generation::new(
        Arc::new(config.expect("a configuration")),
        Arc::new(crate::new_process()),
        None,
        1,
    )
}

/// The C library returns a name's addresses in any order.
#[test]
fn servers_that_share_a_name_keep_their_addresses() {
    let text = "resolvers r\n nameserver n 192.0.2.9:53\nbackend x\n \
                server-template s 3 x.example:80 resolvers r init-addr";
    let before = generation(&format!("{text} 192.0.2.1\n"));
    let addresses = ["192.0.2.1:80", "192.0.2.2:80", "-"].map(|it| it.parse().ok());
    for (server, at) in before.servers().zip(addresses) {
        *server.address.write().unwrap() = at;
        let resolution = at.map_or(Resolution::NoAddress, |at| Resolution::Address(at, None));
        *lock(&server.resolution) = Some(resolution);
    }
    let config = (*generation(&format!("{text} 192.0.2.2\n")).config).clone();
    let after = before.next(config, Cause::Reload, None);
    assert_eq!(after.servers().map(|it| it.address()).collect::<Vec<_>>(), addresses);
    let upgraded = generation(&format!("{text} 192.0.2.3\n"));
    restore(&upgraded, Some(&states(&after)));
    assert_eq!(
        upgraded.servers().take(2).map(|it| it.address()).collect::<Vec<_>>(),
        addresses[..2]
    );
}

#[test]
fn an_unresolved_server_stays_down_after_a_worker_restart() {
    let text =
        "resolvers r\n nameserver n 192.0.2.9:53\nbackend x\n server s x.example:80 init-addr";
    let before = generation(&format!("{text} 192.0.2.5 resolvers r\n"));
    let old = &before.proxies[0].servers[0];
    *old.address.write().unwrap() = None;
    lock(&old.health).handle(health::Event::Resolved(false), proxy_core::state::time());
    // An upgrade may come with a different `server` line.
    for (now, is_back) in
        [("192.0.2.5 resolvers r", false), ("192.0.2.6 resolvers r", true), ("192.0.2.5", true)]
    {
        let after = generation(&format!("{text} {now}\n"));
        restore(&after, Some(&states(&before)));
        assert_eq!(after.proxies[0].servers[0].address().is_some(), is_back, "{now}");
        assert_eq!(lock(&after.proxies[0].pool).usable().0, usize::from(is_back), "{now}");
    }
}
