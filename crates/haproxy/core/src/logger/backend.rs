//! `log backend@name`: each line goes to one server of a backend of `mode log`.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use haproxy_cfg::model::log::Sink;
use haproxy_cfg::model::proxy::hash_value;
use haproxy_cfg::model::server::Server;
use haproxy_cfg::model::{Config, Proxy};
use proxy_io::clock;
use proxy_io::lock::lock;
use proxy_select::stick::Table;
use sample::Value;
use sample::inputs::{Inputs, ProcessStatus, ProcessView, ProxyStatus, ServerStatus};
use sample::variables::Variables;

use super::Logger;
use super::outlet::Outlet;

/// The runtime state of a backend of `mode log`, as far as the logger needs it.
pub(crate) trait LogBackend: Debug + Send + Sync {
    fn config(&self) -> &Proxy;

    /// Selects the server for a line. `hash` is for `balance log-hash`, and `last` got the previous line. It must not
    /// wait for a lock: a caller that logs an event of this same backend may hold it.
    fn select_server(
        &self,
        hash: Option<u32>,
        last: Option<Arc<dyn LogServer>>,
    ) -> Option<Arc<dyn LogServer>>;
}

/// The runtime state of a server of a [`LogBackend`].
pub(crate) trait LogServer: Debug + Send + Sync {
    fn config(&self) -> &Server;

    /// The current address, which DNS and the runtime API may change.
    fn address(&self) -> Option<SocketAddr>;
}

/// A registered [`LogBackend`].
#[derive(Debug)]
pub(super) struct Backend {
    proxy: Arc<dyn LogBackend>,
    selection: Mutex<Selection>,
    /// Servers that are internal tunnels. A connection to one that was kept across a reload would use the old
    /// configuration.
    tunnels: Vec<Arc<str>>,
}

#[derive(Debug, Default)]
struct Selection {
    /// The server that got the last line.
    last: Option<Arc<dyn LogServer>>,
    /// Each server's address when it last got a line.
    sinks: HashMap<Arc<str>, Sink>,
}

impl Logger {
    /// Registers a log backend, or replaces the one of the same name. Removed backends stay for earlier sessions; new
    /// sessions cannot name them.
    pub(crate) fn register_backend(&self, proxy: Arc<dyn LogBackend>, tunnels: Vec<Arc<str>>) {
        let mut all = self.0.backends.write().unwrap_or_else(PoisonError::into_inner);
        let config = proxy.config();
        let known = all.remove(&*config.name);
        let selection = known.map(|it| self.forget_removed(it, config)).unwrap_or_default();
        let name = config.name.to_string();
        all.insert(name, Backend { proxy, selection, tunnels });
    }

    /// Closes the outlets of the servers that `now` no longer has.
    fn forget_removed(&self, before: Backend, now: &Proxy) -> Mutex<Selection> {
        let remaining: HashSet<_> = now.servers.iter().map(|it| &it.name).collect();
        for server in
            before.proxy.config().servers.iter().filter(|it| !remaining.contains(&it.name))
        {
            if let Some(sink) = lock(&before.selection).sinks.remove(&server.name) {
                self.close_outlet(&sink, server);
            }
        }
        before.selection
    }

    fn close_outlet(&self, sink: &Sink, server: &Server) {
        let tls = server.tls.as_deref().filter(|tls| tls.traffic);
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
        let Backend { proxy, selection, .. } = backends.get(name)?;
        let hash = hash(proxy.config(), message);
        let mut selection = lock(selection);
        selection.last = proxy.select_server(hash, selection.last.take());
        let server = selection.last.clone()?;
        let (config, address) = (server.config(), server.address()?);
        let source = config.source.as_ref().or(proxy.config().source.as_ref());
        let sink = match config.is_udp {
            true => Sink::Udp(address),
            false => Sink::Tcp(address, config.counts_octets, source.cloned().map(Box::new)),
        };
        let tls = config.tls.as_deref().filter(|tls| tls.traffic);
        let before = selection.sinks.insert(Arc::clone(&config.name), sink.clone());
        if let Some(before) = before.filter(|before| *before != sink) {
            self.close_outlet(&before, config);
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
        proxy_select::Time::from_millis(clock::now())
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

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::path::PathBuf;
    use std::time::Duration;

    use haproxy_cfg::{Memory, Options};

    use super::*;
    use crate::state::{Generation, Process};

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
        generation.register_log_backends(None);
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
        generation.register_log_backends(None);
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
