//! Ends a UDP session whose server is gone, or whose client a reload has banned.

use std::cell::Cell;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};

use haproxy_cfg::model::proxy::Mode;
use proxy_io::clock::{self, Millis, NEVER};
use proxy_io::timer::Cancellation as _;

use crate::pool::spec::{ConnectSpec, To};
use crate::state::ProxyState;
use crate::state::view::is_reached_from_itself;
use crate::txn::Transaction;
use crate::txn::renew::would_ban;
use crate::upstream::affinity::Affinity;

/// A session that moves looks at its server so often.
const LOOK: Millis = 1000;

/// Ends a session whose server is gone, out of service or elsewhere now, or whose client a reload has banned. Nothing
/// tells its client, who may go on for ever; and nobody checks a server that a reload has removed.
pub(crate) struct Route {
    /// When it is looked at next.
    due: Millis,
    /// The configuration that it was last judged by, if not the one that let it in.
    loaded: Option<u64>,
}

impl Route {
    /// Of a session that begins. Those of streams are never looked at.
    pub(crate) fn new(back: &ProxyState) -> Self {
        let due = if back.config.mode == Mode::Udp { clock::now() + LOOK } else { NEVER };
        Self { due, loaded: None }
    }

    /// The session moves. `to`: where its datagrams go.
    pub(crate) fn look(&mut self, txn: &Transaction, affinity: Option<&Affinity>, to: &To) {
        if clock::now() < self.due {
            return;
        }
        self.due = clock::now() + LOOK;
        let (Some(back), Some(server), Some(served)) = (&txn.back, &txn.server, &txn.served) else {
            return;
        };
        let newer = txn.world.process.newer(&txn.world);
        let world = newer.as_ref().unwrap_or(&txn.world);
        let source = txn.outgoing.as_ref().and_then(|it| it.source);
        let is_good = world.backend(&back.config.name).is_some_and(|back| {
            back.servers.iter().enumerate().any(|(place, now)| {
                now.is(server)
                    && affinity.is_none_or(|it| it.can_be(back, place))
                    && ConnectSpec::new(txn, back, Some(now))
                        .is_ok_and(|spec| spec.to == *to && !has_lost_source(&spec, source))
            })
        });
        let front =
            world.frontends.get(&txn.front.config.name).map(|at| &world.proxies[*at].config);
        let is_reloaded =
            self.loaded.replace(world.loaded).unwrap_or(txn.world.loaded) != world.loaded;
        let is_banned = front.filter(|_| is_reloaded).is_some_and(|front| {
            let old = &txn.front.config;
            would_ban(&front.connection_rules, &old.connection_rules, txn)
                || would_ban(&front.session_rules, &old.session_rules, txn)
        });
        if is_banned {
            served.cancel(b'K');
        } else if !is_good {
            served.cancel(b'D');
        }
    }
}

/// Whether the address that the system chose for a session has left this machine. In IPv6 it prefers the newest, which is
/// a virtual one, and goes on sending from it when the answers go to another node. In IPv4 sending fails.
fn has_lost_source(spec: &ConnectSpec, source: Option<SocketAddr>) -> bool {
    thread_local! {
        /// The address that was last found here, and until when that counts: most sessions have the same.
        static FOUND: Cell<Option<(IpAddr, Millis)>> = const { Cell::new(None) };
    }
    let Some(source) = source.filter(|it| it.ip().to_canonical().is_ipv6()) else { return false };
    let is_set = spec.from.is_some_and(|from| !from.ip().is_unspecified());
    // The addresses of another namespace or of a VRF are not seen from here.
    let is_hidden = spec.namespace.is_some() || spec.interface.is_some();
    let is_known = FOUND.get().is_some_and(|(ip, until)| ip == source.ip() && clock::now() < until);
    // One of a link comes without its interface if the server's is global, and cannot be asked for so.
    let lacks_scope = matches!(source, SocketAddr::V6(it)
        if it.ip().is_unicast_link_local() && it.scope_id() == 0);
    if is_set || is_hidden || is_known || lacks_scope {
        return false;
    }
    // A lack of descriptors says nothing about the address.
    let Ok(socket) = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)) else { return false };
    let is_here = is_reached_from_itself(&socket, source);
    if is_here {
        FOUND.set(Some((source.ip(), clock::now() + LOOK / 10)));
    }
    !is_here
}
