//! Enters a UDP session in its frontend's budget, and ends one whose server is gone or whose client a reload has banned.

use std::cell::Cell;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use haproxy_cfg::model::proxy::Mode;
use proxy_io::clock::{self, Millis, NEVER};
use proxy_io::timer::Cancellation as _;
use proxy_transport::transport::Transport;
use sample::termination::Cause;

use super::Session;
use crate::pool::spec::{ConnectAddress, ConnectSpec};
use crate::state::ProxyState;
use crate::state::udp_budget::UdpSlot;
use crate::state::view::is_reached_from_itself;
use crate::txn::Transaction;
use crate::txn::migrate::would_ban;
use crate::upstream::affinity::Affinity;

/// How often an active session checks its server.
const CHECK_INTERVAL: Millis = 1000;

impl Session {
    /// `None`: this is not a UDP session.
    pub(super) fn take_udp_slot(&self) -> Option<UdpSlot> {
        let Transport::Plain(socket) = &self.client.transport else { return None };
        let (flow, txn) = (Arc::clone(socket.udp_flow()?), &self.txn);
        Some(UdpSlot::take(&txn.generation, &txn.front, txn.handle.clone()?, flow))
    }
}

/// Ends a session whose server was removed, is out of service or has a new address, or whose client a reload has
/// banned. A UDP client is not notified and may keep sending forever, and a removed server has no health checks.
pub(crate) struct UdpWatch {
    /// When the next check is due.
    next_check: Millis,
    /// The configuration load at the last check. `None`: the one that admitted the session.
    loaded: Option<u64>,
}

impl UdpWatch {
    /// Creates the watch for a new session. It never checks a TCP session.
    pub(crate) fn new(back: &ProxyState) -> Self {
        let next_check =
            if back.config.mode == Mode::Udp { clock::now() + CHECK_INTERVAL } else { NEVER };
        Self { next_check, loaded: None }
    }

    /// Checks the session if that is due. Call it whenever the session is active. `to`: the destination of its
    /// datagrams.
    pub(crate) fn check(
        &mut self,
        txn: &Transaction,
        affinity: Option<&Affinity>,
        to: &ConnectAddress,
    ) {
        if clock::now() < self.next_check {
            return;
        }
        self.next_check = clock::now() + CHECK_INTERVAL;
        let (Some(back), Some(server), Some(handle)) = (&txn.back, &txn.server, &txn.handle) else {
            return;
        };
        let newer = txn.generation.process.newer(&txn.generation);
        let generation = newer.as_ref().unwrap_or(&txn.generation);
        let source = txn.outgoing.as_ref().and_then(|it| it.source);
        let is_usable = generation.backend(&back.config.name).is_some_and(|back| {
            back.servers.iter().enumerate().any(|(index, now)| {
                now.is(server)
                    && affinity.is_none_or(|it| it.can_use(back, index))
                    && ConnectSpec::new(txn, back, Some(now))
                        .is_ok_and(|spec| spec.to == *to && !has_lost_source(&spec, source))
            })
        });
        let front = generation.frontend(&txn.front.config.name).map(|front| &front.config);
        let is_reloaded =
            self.loaded.replace(generation.loaded_id).unwrap_or(txn.generation.loaded_id)
                != generation.loaded_id;
        let is_banned = front.filter(|_| is_reloaded).is_some_and(|front| {
            let old = &txn.front.config;
            would_ban(&front.connection_rules, &old.connection_rules, txn)
                || would_ban(&front.session_rules, &old.session_rules, txn)
        });
        if is_banned {
            handle.cancel(Cause::Killed);
        } else if !is_usable {
            handle.cancel(Cause::ServerDown);
        }
    }
}

/// Whether the source address that the kernel chose for a session has left this machine. In IPv6 the kernel prefers the
/// newest address, which is a virtual one, and keeps sending from it while responses go to another node. In IPv4
/// sending fails.
fn has_lost_source(spec: &ConnectSpec, source: Option<SocketAddr>) -> bool {
    thread_local! {
        /// The address that was last found to be local, and when that result expires. Most sessions share one address.
        static FOUND: Cell<Option<(IpAddr, Millis)>> = const { Cell::new(None) };
    }
    let Some(source) = source.filter(|it| it.ip().to_canonical().is_ipv6()) else { return false };
    let is_set = spec.from.is_some_and(|from| !from.ip().is_unspecified());
    // The addresses of another namespace or of a VRF are not seen from here.
    let is_hidden = spec.namespace.is_some() || spec.interface.is_some();
    let is_known = FOUND.get().is_some_and(|(ip, until)| ip == source.ip() && clock::now() < until);
    // A link-local source has no scope id if the server's address is global, and cannot be probed without one.
    let lacks_scope = matches!(source, SocketAddr::V6(it)
        if it.ip().is_unicast_link_local() && it.scope_id() == 0);
    if is_set || is_hidden || is_known || lacks_scope {
        return false;
    }
    // A lack of descriptors says nothing about the address.
    let Ok(socket) = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)) else { return false };
    let is_local = is_reached_from_itself(&socket, source);
    if is_local {
        FOUND.set(Some((source.ip(), clock::now() + CHECK_INTERVAL / 10)));
    }
    !is_local
}
