//! When a backend gets a new pool at a reload. Requests from before keep the old one, and its servers answer them.
//! And how new servers enter a pool that goes on.

use std::collections::HashSet;
use std::sync::Arc;

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::proxy::ServerChoice;
use haproxy_cfg::model::server::Server;

use crate::build::goes_on;
use crate::health::follow_tracked;
use crate::restore::restore_new_servers;
use crate::state::{ProxyState, ServerState, Servers, World, lock};
use crate::transaction::time;

/// Without any of its servers the name may stand for another application now, as when two backends swap names.
/// `known`: for each line, the server that it goes on with.
pub(crate) fn is_another_application(
    proxy: &Proxy,
    known: &[Option<(usize, &Arc<ServerState>)>],
) -> bool {
    // Backups tell only where there are no others: many backends have the same one.
    let only_backups = proxy.servers.iter().all(|it| it.backup);
    let mut telling = proxy.servers.iter().zip(known).filter(|(it, _)| only_backups || !it.backup);
    !telling.any(|(it, known)| known.is_some_and(|(_, before)| goes_on(before, it)))
}

/// Whether requests that belong to one server would get another one, if only these places of the pool were `kept`. They
/// wait for it, or an old `use-server` may yet name it. It may well live on: by another name, or in another backend.
pub(crate) fn would_mislead(
    old: &ProxyState,
    pool: &Servers,
    kept: impl Iterator<Item = usize>,
) -> bool {
    let is_named = |place: usize| {
        old.config.use_server.iter().any(|(choice, _)| match choice {
            ServerChoice::Known(named) => *named == place,
            ServerChoice::Named(_) => true,
        })
    };
    let kept: HashSet<usize> = kept.collect();
    let mut lost = (0..old.servers.len()).filter(|place| !kept.contains(place));
    lost.any(|place| pool.queued_at(place) > 0 || is_named(place))
}

/// Whether sessions hold slots of `maxconn` that may be stuck by settings which the file has changed. Those that wait
/// behind them have the old time-outs and `source` too, and would take each slot that comes free.
/// `known`: for each line, the server that it goes on with.
pub(crate) fn may_be_clogged(
    old: &Proxy,
    pool: &Servers,
    proxy: &Proxy,
    known: &[Option<(usize, &Arc<ServerState>)>],
) -> bool {
    proxy.servers.iter().zip(known).any(|(now, known)| {
        let Some((place, before)) = *known else { return false };
        now.maxconn.max(now.minconn) > 0
            && manner(old, &before.config) != manner(proxy, now)
            && pool.find(place, |it| it.is(before)).is_some_and(|at| pool.served(at) > 0)
    })
}

/// What decides whether a server hears and understands a session, and how long a silent one lasts.
fn manner<'a>(proxy: &'a Proxy, server: &'a Server) -> impl PartialEq + 'a {
    let source = server.source.as_ref().or(proxy.source.as_ref());
    let tls = server.tls.as_ref().filter(|tls| tls.traffic).map(|tls| &tls.alpn);
    let header = server.send_proxy.as_ref().map(|it| it.version);
    let times = &proxy.timeouts;
    (
        (source, server.socks4, &server.namespace),
        (proxy.mode, tls, header, &server.protocol),
        (times.connect, times.server, times.tunnel, times.server_fin),
    )
}

/// Requests use this pool all through the reload. Its new `servers` get none of them before state files, `track` and
/// scripts have had their say.
pub(crate) fn hold_new(old: &ProxyState, pool: &mut Servers, servers: &[Arc<ServerState>]) {
    // Log lines cannot wait.
    if old.config.takes_logs {
        return;
    }
    let known: HashSet<_> = old.servers.iter().map(|it| it.identity()).collect();
    for (place, server) in servers.iter().enumerate() {
        if old.config.disabled || !known.contains(&server.identity()) {
            pool.hold(place);
        }
    }
}

/// Servers that were not there `before` become what state files say, and what those are that they track.
pub(crate) fn prepare_new(world: &World, before: &World) {
    restore_new_servers(world, before);
    let known: HashSet<_> = before.servers().map(|it| it.identity()).collect();
    follow_tracked(world, |it| !known.contains(&it.identity()));
}

/// Ends [`hold_new`].
pub(crate) fn admit_new(world: &World) {
    for proxy in &world.proxies {
        lock(&proxy.pool).admit();
        proxy.serve_queue();
    }
}

/// Slow starts go on, in whichever pool.
pub(crate) fn follow_slow_starts(pool: &mut Servers) {
    let mut place = 0;
    while let Some(server) = pool.who(place) {
        let throttle = lock(&server.health).throttle(time());
        pool.set_throttle(place, throttle);
        place += 1;
    }
}
