//! Turns this node's counters into rates, and adds up the rates of the group. No I/O.
//!
//! Counters are read only on request, so this costs nothing while no client is connected.

use std::collections::{BTreeMap, HashMap};

use control::Timestamp;
use control::daemon::Status;
use control::overview::{Node, Rates, ServiceRate, Traffic};
use sorting::Arrange as _;

/// Readings that are closer than this many seconds give the previous rates.
const MIN_INTERVAL: f64 = 0.5;
/// An average over more seconds does not describe the present. Without its script, the page reloads every 10 s.
pub(crate) const MAX_INTERVAL: f64 = 15.0;
/// The number of services whose rates a node publishes.
const SERVICES: usize = 20;

/// Computes rates from consecutive readings.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    last: Option<Reading>,
    rates: Option<Rates>,
}

/// The counters at one time.
#[derive(Debug, Default)]
struct Reading {
    time: Timestamp,
    /// The proxies that were counted. One that does not respond is 0.
    pids: Vec<u32>,
    requests: u64,
    errors: u64,
    connections: u64,
    bytes: u64,
    /// Requests of backends and connections of virtual servers, if they had any.
    services: HashMap<String, u64>,
}

impl Meter {
    /// This node's traffic. `None`: it has neither a proxy nor a virtual server.
    pub(crate) fn read(&mut self, status: &Status, now: Timestamp) -> Option<Traffic> {
        let (proxy, ipvs) = (!status.proxies.is_empty(), status.balancing.is_some());
        if !proxy && !ipvs {
            *self = Self::default();
            return None;
        }
        let is_recent = |last: &Reading| last.time <= now && last.time.until(now) < MIN_INTERVAL;
        if !self.last.as_ref().is_some_and(is_recent) {
            let reading = Reading::of(status, now);
            self.rates = self.last.as_ref().and_then(|last| reading.rates_since(last));
            self.last = Some(reading);
        }
        let virtual_servers = status.balancing.iter().flat_map(|it| &it.virtual_servers);
        let of_ipvs =
            virtual_servers.flat_map(|it| &it.real_servers).map(|it| it.connections.active);
        let open = status.proxies.iter().map(|it| u64::from(it.connections)).chain(of_ipvs).sum();
        Some(Traffic { proxy, ipvs, open, rates: self.rates.clone() })
    }
}

impl Reading {
    fn of(status: &Status, time: Timestamp) -> Self {
        let mut reading = Self { time, ..Self::default() };
        for proxy in &status.proxies {
            reading.pids.push(proxy.pid);
            reading.requests += proxy.traffic.requests;
            reading.errors += proxy.traffic.errors;
            reading.bytes += proxy.traffic.bytes_in + proxy.traffic.bytes_out;
            proxy.backends.iter().for_each(|it| reading.count(&it.name, it.requests));
        }
        reading.pids.sort_unstable();
        for server in status.balancing.iter().flat_map(|it| &it.virtual_servers) {
            for counters in server.services.iter().map(|it| &it.counters) {
                reading.connections += counters.connections;
                reading.bytes += counters.bytes_in + counters.bytes_out;
                reading.count(&server.name, counters.connections);
            }
        }
        reading
    }

    fn count(&mut self, service: &str, count: u64) {
        if count > 0 {
            *self.services.entry(service.to_owned()).or_default() += count;
        }
    }

    /// `None` if the readings are far apart, a proxy did not respond, or counters were reset in between.
    fn rates_since(&self, earlier: &Self) -> Option<Rates> {
        let seconds = earlier.time.until(self.time);
        if !(MIN_INTERVAL..=MAX_INTERVAL).contains(&seconds)
            || self.pids != earlier.pids
            || self.pids.contains(&0)
        {
            return None;
        }
        let rate = |now: u64, then: u64| Some(now.checked_sub(then)? as f64 / seconds);
        let services = self.services.iter().filter_map(|(name, count)| {
            let before = earlier.services.get(name).copied().unwrap_or_default();
            Some((name.as_str(), rate(*count, before)?))
        });
        Some(Rates {
            requests: rate(self.requests, earlier.requests)?,
            errors: rate(self.errors, earlier.errors)?,
            connections: rate(self.connections, earlier.connections)?,
            bytes: rate(self.bytes, earlier.bytes)?,
            services: busiest(services),
        })
    }
}

/// The sum over the nodes that report traffic. `None`: there is none, or one of them has no rates yet.
pub(crate) fn of_group(nodes: &[Node]) -> Option<Rates> {
    let mut all = nodes.iter().filter_map(|node| node.traffic.as_ref()).peekable();
    all.peek()?;
    let (mut sum, mut services) = (Rates::default(), BTreeMap::<&str, f64>::new());
    for traffic in all {
        let rates = traffic.rates.as_ref()?;
        sum.requests += rates.requests;
        sum.errors += rates.errors;
        sum.connections += rates.connections;
        sum.bytes += rates.bytes;
        for service in &rates.services {
            *services.entry(&service.name).or_default() += service.rate;
        }
    }
    Some(Rates { services: busiest(services.into_iter()), ..sum })
}

fn busiest<'a>(services: impl Iterator<Item = (&'a str, f64)>) -> Vec<ServiceRate> {
    let mut all: Vec<_> = services.filter(|(_, rate)| *rate > 0.0).collect();
    all.arrange_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(b.0)));
    let first = all.into_iter().take(SERVICES);
    first.map(|(name, rate)| ServiceRate { name: name.to_owned(), rate }).collect()
}

#[cfg(test)]
mod tests {
    use control::proxy;
    use control::proxy::{Backend, ProxyStatus};

    use super::*;

    fn read(meter: &mut Meter, millis: u64, pid: u32, requests: u64) -> Option<Traffic> {
        let backends = vec![Backend { name: "app".into(), requests, ..Backend::default() }];
        let traffic = proxy::Traffic { requests, ..proxy::Traffic::default() };
        let proxies = vec![ProxyStatus { pid, traffic, backends, ..ProxyStatus::default() }];
        meter.read(&Status { proxies, ..Status::default() }, Timestamp::from_micros(millis * 1000))
    }

    #[test]
    fn a_rate_is_unknown_rather_than_wrong() {
        let mut meter = Meter::default();
        for (millis, pid, requests, expected, case) in [
            (1_000, 7, 500, None, "the first reading"),
            (3_000, 7, 700, Some(100.0), "the second"),
            (3_100, 7, 701, Some(100.0), "too soon"),
            (60_000, 7, 900, None, "too late"),
            (61_000, 7, 900, Some(0.0), "idle"),
            (62_000, 7, 10, None, "cleared counters"),
            (63_000, 8, 20, None, "another process"),
            (64_000, 0, 0, None, "no response"),
            (65_000, 0, 0, None, "still none"),
            (66_000, 8, 30, None, "a response again"),
            (10_000, 8, 30, None, "the clock was set back"),
            (11_000, 8, 35, Some(5.0), "afterwards"),
        ] {
            let rates = read(&mut meter, millis, pid, requests).unwrap().rates;
            assert_eq!(rates.map(|it| it.requests), expected, "{case}");
        }
    }

    #[test]
    fn the_group_has_a_rate_once_all_its_nodes_have_one() {
        let node = |counts: &[u64]| {
            let mut meter = Meter::default();
            let readings = (1..).zip(counts).map(|(at, it)| read(&mut meter, at * 1000, 7, *it));
            Node { traffic: readings.last().flatten(), ..Node::default() }
        };
        assert_eq!(of_group(&[node(&[])]), None);
        assert_eq!(of_group(&[node(&[0, 30]), node(&[5])]), None);
        let sum = of_group(&[node(&[0, 30]), node(&[5, 17]), node(&[])]).unwrap();
        assert_eq!(sum.requests, 42.0);
        assert_eq!(sum.services, [ServiceRate { name: "app".into(), rate: 42.0 }]);
    }
}
