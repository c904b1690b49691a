//! Gives the logger the backends of `mode log`, and selects their servers.

use std::net::SocketAddr;
use std::sync::Arc;

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::server::Server;
use proxy_select::health::State;
use proxy_select::select::{Assignment, SelectionCriteria};

use super::edit::not_in;
use super::{Generation, ProxyState, ServerState, Servers, TcpListeners, time};
use crate::logger::{LogBackend, LogServer};

impl Generation {
    /// Registers the log backends of a generation that becomes active. Those that it shares with the generation
    /// `before` it are registered already.
    pub fn register_log_backends(&self, before: Option<&Self>) {
        let new = not_in(&self.proxies, before.map(|it| &it.proxies));
        for (_, proxy) in new.filter(|(_, proxy)| proxy.config.is_log_backend) {
            let listeners = TcpListeners::of(self);
            let tunnels = proxy.servers.iter().filter(|it| listeners.may_include(it));
            let tunnels = tunnels.map(|it| Arc::clone(&it.config.name)).collect();
            self.logger().register_backend(Arc::clone(proxy) as _, tunnels);
        }
    }
}

impl LogBackend for ProxyState {
    fn config(&self) -> &Proxy {
        &self.config
    }

    fn select_server(
        &self,
        hash: Option<u32>,
        last: Option<Arc<dyn LogServer>>,
    ) -> Option<Arc<dyn LogServer>> {
        let Ok(mut pool) = self.pool.try_lock() else {
            return last.or_else(|| first_usable(self).map(|it| it as _));
        };
        let server = pool.sticky().filter(|_| self.config.balance.name == "sticky");
        let criteria = SelectionCriteria { hash, server, ..SelectionCriteria::default() };
        choose(&mut pool, &criteria).map(|it| it as _)
    }
}

impl LogServer for ServerState {
    fn config(&self) -> &Server {
        &self.config
    }

    fn address(&self) -> Option<SocketAddr> {
        Self::address(self)
    }
}

/// Selects a server without waiting for any lock.
fn first_usable(proxy: &ProxyState) -> Option<Arc<ServerState>> {
    let usable = proxy.servers.iter().filter(|server| {
        let health = server.health.try_lock();
        !health.is_ok_and(|it| it.state() == State::Stopped || it.is_maintained())
    });
    usable.min_by_key(|server| server.config.backup).cloned()
}

/// The next server by `balance`.
fn choose(pool: &mut Servers, criteria: &SelectionCriteria) -> Option<Arc<ServerState>> {
    match pool.assign(criteria, time()) {
        Assignment::Server(index) => {
            pool.release(index, time());
            pool.handle(index).cloned()
        }
        Assignment::Wait(ticket) => {
            pool.withdraw(ticket);
            None
        }
        Assignment::Unavailable(_) => None,
    }
}
