//! `log backend@name`: each line goes to one server of a backend of `mode log`.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use haproxy_cfg::model::log::Sink;
use haproxy_cfg::model::proxy::hash_value;
use haproxy_cfg::model::{Config, Proxy};
use proxy_io::lock::lock;
use proxy_select::health::State;
use proxy_select::select::{Assignment, SelectionCriteria};
use proxy_select::stick::Table;
use sample::Value;
use sample::inputs::{Inputs, ProcessStatus, ProcessView, ProxyStatus, ServerStatus};
use sample::variables::Variables;

use super::Logger;
use super::outlet::Outlet;
use crate::state::edit::not_in;
use crate::state::{Generation, ProxyState, ServerState, Servers, TcpListeners, time};

/// A backend that takes log lines.
#[derive(Debug)]
pub(super) struct Backend {
    proxy: Arc<ProxyState>,
    selection: Mutex<Selection>,
    /// Servers that are internal tunnels. A connection to one that was kept across a reload would use the old
    /// configuration.
    tunnels: Vec<Arc<str>>,
}

#[derive(Debug, Default)]
struct Selection {
    /// The server that got the last line.
    last: Option<Arc<ServerState>>,
    /// Each server's address when it last got a line.
    sinks: HashMap<Arc<str>, Sink>,
}

impl Logger {
    /// Registers the log backends of a generation that becomes active. Removed backends stay for earlier sessions; new
    /// sessions cannot name them. Those that it shares with the generation `before` it are registered already.
    pub fn use_backends(&self, generation: &Generation, before: Option<&Generation>) {
        let new = not_in(&generation.proxies, before.map(|it| &it.proxies));
        for (_, proxy) in new.filter(|(_, proxy)| proxy.config.is_log_backend) {
            let mut all = self.0.backends.write().unwrap_or_else(PoisonError::into_inner);
            let known = all.remove(&*proxy.config.name);
            let selection = known.map(|it| self.forget_removed(it, proxy)).unwrap_or_default();
            let entrances = TcpListeners::of(generation);
            let tunnels = proxy.servers.iter().filter(|it| entrances.may_include(it));
            let tunnels = tunnels.map(|it| Arc::clone(&it.config.name)).collect();
            let backend = Backend { proxy: Arc::clone(proxy), selection, tunnels };
            all.insert(proxy.config.name.to_string(), backend);
        }
    }

    /// Closes the outlets of the servers that `now` no longer has.
    fn forget_removed(&self, before: Backend, now: &ProxyState) -> Mutex<Selection> {
        let remaining: HashSet<_> = now.servers.iter().map(|it| &it.config.name).collect();
        for server in before.proxy.servers.iter().filter(|it| !remaining.contains(&it.config.name))
        {
            if let Some(sink) = lock(&before.selection).sinks.remove(&server.config.name) {
                self.close_outlet(&sink, server);
            }
        }
        before.selection
    }

    fn close_outlet(&self, sink: &Sink, server: &ServerState) {
        let tls = server.config.tls.as_deref().filter(|tls| tls.traffic);
        let mut outlets = self.0.outlets.write().unwrap_or_else(PoisonError::into_inner);
        outlets.extract_if(.., |outlet| outlet.is(sink, tls)).for_each(|outlet| outlet.close());
    }

    /// The open outlets of the servers that remain in `config`. The outlet of a server that has moved is closed at its
    /// next line.
    pub(super) fn outlets_of_backends(&self, config: &Config) -> Vec<Arc<Outlet>> {
        let backends = self.0.backends.read().unwrap_or_else(PoisonError::into_inner);
        let mut found = Vec::new();
        for proxy in config.proxies.iter().filter(|proxy| proxy.is_log_backend) {
            let Some(backend) = backends.get(&*proxy.name) else { continue };
            let selection = lock(&backend.selection);
            let outlets = self.0.outlets.read().unwrap_or_else(PoisonError::into_inner);
            for server in proxy.servers.iter().filter(|it| !backend.tunnels.contains(&it.name)) {
                let Some(sink) = selection.sinks.get(&server.name) else { continue };
                let tls = server.tls.as_deref().filter(|tls| tls.traffic);
                found.extend(outlets.iter().find(|outlet| outlet.is(sink, tls)).cloned());
            }
        }
        found
    }

    /// Queues a line for the next server. `None`: there is no server, or its queue is full.
    pub(super) fn send_to_backend(&self, name: &str, line: &[u8], message: &[u8]) -> Option<()> {
        let backends = self.0.backends.read().unwrap_or_else(PoisonError::into_inner);
        let Backend { proxy, selection: turns, .. } = backends.get(name)?;
        let hash = hash(&proxy.config, message);
        let mut selection = lock(turns);
        // A caller that logs an event of this same backend may hold its lock. The last selection is used then.
        if let Ok(mut pool) = proxy.pool.try_lock() {
            let server = pool.sticky().filter(|_| proxy.config.balance.name == "sticky");
            let criteria = SelectionCriteria { hash, server, ..SelectionCriteria::default() };
            selection.last = choose(&mut pool, &criteria);
        } else if selection.last.is_none() {
            selection.last = first_usable(proxy);
        }
        let server = selection.last.clone()?;
        let (config, address) = (&server.config, server.address()?);
        let source = config.source.as_ref().or(proxy.config.source.as_ref());
        let sink = match config.is_udp {
            true => Sink::Udp(address),
            false => Sink::Tcp(address, config.counts_octets, source.cloned().map(Box::new)),
        };
        let tls = config.tls.as_deref().filter(|tls| tls.traffic);
        let before = selection.sinks.insert(Arc::clone(&config.name), sink.clone());
        if let Some(before) = before.filter(|before| *before != sink) {
            self.close_outlet(&before, &server);
        }
        let outlet = self.outlet(&sink, tls);
        if config.log_queue_size > 0 {
            outlet.reserve(config.log_queue_size);
        }
        outlet.push(line).then_some(())
    }
}

/// `balance log-hash`: the hash of a message. `None`: the converters find no key, so round robin applies.
fn hash(proxy: &Proxy, message: &[u8]) -> Option<u32> {
    let converters = proxy.balance.log_hash.as_ref()?;
    Inputs::without_connection(&NoProcess::default(), &RefCell::default(), |inputs| {
        let key = converters.convert(Value::Text(message.into()), inputs)?;
        Some(hash_value(key, &proxy.hash))
    })
}

/// The process as the converters of `log-hash` see it: empty, because a line may be logged under any of its locks.
#[derive(Default)]
struct NoProcess(Mutex<Variables>);

impl ProcessView for NoProcess {
    fn proxy(&self, _: &str) -> Option<ProxyStatus> {
        None
    }

    fn server(&self, _: &str, _: &str) -> Option<ServerStatus> {
        None
    }

    fn table(&self, _: &str) -> Option<Arc<Table>> {
        None
    }

    fn table_time(&self) -> proxy_select::Time {
        time()
    }

    fn process_variables(&self) -> &Mutex<Variables> {
        &self.0
    }

    fn process(&self) -> ProcessStatus {
        ProcessStatus::default()
    }

    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    fn utc_offset(&self, _: SystemTime) -> i32 {
        0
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
            pool.give_back(index, time());
            pool.who(index).cloned()
        }
        Assignment::Wait(ticket) => {
            pool.withdraw(ticket);
            None
        }
        Assignment::Unavailable(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::path::PathBuf;
    use std::time::Duration;

    use haproxy_cfg::{Memory, Options};

    use super::*;
    use crate::state::Process;

    #[test]
    fn the_first_line_finds_a_server_while_the_pool_is_locked() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        server.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let address = server.local_addr().unwrap();
        let text = format!(
            "backend x\n mode log\n server a udp@127.0.0.1:9 disabled\n server b udp@{address}\n"
        );
        let files = Memory::new().with("h.cfg", text.as_str());
        let loaded = haproxy_cfg::load(&[PathBuf::from("h.cfg")], &Options::default(), &files);
        let generation = Generation::new(
            Arc::new(loaded.config.unwrap()),
            Arc::new(Process::new(None)),
            None,
            1,
        );
        generation.logger().use_backends(&generation, None);
        let _pool = lock(&generation.proxies[0].pool);
        assert!(generation.logger().send_to_backend("x", b"first\n", b"first").is_some());
        assert!(server.recv(&mut [0; 100]).is_ok());
    }

    /// The number of outlets left after server `before` got a line and a reload replaced it with `after`.
    fn kept_outlets(before: &str, after: &str) -> usize {
        let load = |server: &str| {
            let text = format!("backend x\n mode log\n server {server}\n");
            let files = Memory::new().with("h.cfg", text.as_str());
            let loaded = haproxy_cfg::load(&[PathBuf::from("h.cfg")], &Options::default(), &files);
            Arc::new(loaded.config.unwrap())
        };
        let generation = Generation::new(load(before), Arc::new(Process::new(None)), None, 1);
        let logger = generation.logger();
        logger.use_backends(&generation, None);
        assert!(logger.send_to_backend("x", b"first\n", b"first").is_some());
        logger.configure(&load(after));
        logger.0.outlets.read().unwrap().len()
    }

    #[test]
    fn a_server_keeps_its_outlet_until_it_is_removed() {
        assert_eq!(kept_outlets("a 127.0.0.1:9", "a 127.0.0.1:9"), 1);
        assert_eq!(kept_outlets("a 127.0.0.1:9", "b 127.0.0.2:9"), 0);
    }

    #[test]
    fn an_internal_tunnel_is_reconnected_after_a_reload() {
        let own = "a 127.0.0.1:9\nlisten tunnel\n bind 127.0.0.1:9";
        assert_eq!(kept_outlets(own, own), 0);
    }
}
