//! Connection counters for sockets whose `bind` line has a `maxconn`.

use std::collections::HashMap;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex};

use haproxy_cfg::model::bind::{Bind, Endpoint, Network};
use proxy_io::lock::lock;

/// Where a socket listens.
type Address = (Endpoint, Network);

/// The connection count of each socket, keyed by its address and by the number of earlier lines with that address. A
/// reload forgets only the draining clients.
#[derive(Debug, Default)]
pub(crate) struct SocketCounters(Mutex<HashMap<(Address, usize), Arc<AtomicU32>>>);

impl SocketCounters {
    /// Returns a function that yields the counter for each address of each `bind` line of one configuration. Call it in
    /// their order.
    pub(crate) fn allocator(&self) -> impl FnMut(&Bind, &Endpoint) -> Arc<AtomicU32> + '_ {
        let mut seen: HashMap<Address, usize> = HashMap::new();
        move |bind: &Bind, endpoint: &Endpoint| {
            if bind.maxconn.is_none() {
                return Arc::default();
            }
            let address = (endpoint.clone(), bind.network.clone());
            let earlier = seen.entry(address.clone()).or_default();
            let key = (address, *earlier);
            *earlier += 1;
            Arc::clone(lock(&self.0).entry(key).or_default())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use haproxy_cfg::Memory;

    use super::*;

    #[test]
    fn a_socket_with_a_limit_counts_its_clients_over_a_reload() {
        let file = std::path::PathBuf::from("/haproxy.cfg");
        let here = Memory::new().with(&file, "frontend f\n bind :80-81 maxconn 3\n bind :82\n");
        let options = haproxy_cfg::Options::default();
        let counters = SocketCounters::default();
        let counts = || {
            let loaded = haproxy_cfg::load(std::slice::from_ref(&file), &options, &here);
            let config = loaded.config.unwrap();
            let (mut counts, mut counter) = (Vec::new(), counters.allocator());
            for bind in config.proxies.iter().flat_map(|proxy| &proxy.binds) {
                for endpoint in &bind.endpoints {
                    counts.push(counter(bind, endpoint).fetch_add(1, Ordering::Relaxed));
                }
            }
            counts
        };
        assert_eq!((counts(), counts()), (vec![0, 0, 0], vec![1, 1, 0]));
    }
}
