//! Creates the role's state for clients, and `keepalived_check.data`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use control::api::Reply;
use control::balancing::{Balancing, Health};
use control::supervisor::Dump;
use control::{Record, Records, SCHEMA, Timestamp, balancing as out};
use ipvs_checks::{CheckId, State};
use keepalived_conf::model::checker::{Checker, CheckerKind};
use keepalived_conf::model::global::FlushOnStop;
use netlink::ipvs::{DestinationState, ServiceKey, ServiceState};
use role::dump::{GlobalLines, log_dump};
use tokio::time::Instant;

use crate::balancer::{Balancer, now, stamp};
use crate::checks::Checks;
use crate::core::{CheckPlan, Details, VsPlan};
use crate::kernel::{CountedService, CounterReader, Kernel, role_word};

/// Maximum time for reading counters at once.
const COUNTER_READ_TIME: Duration = Duration::from_millis(10);

/// Number of real servers from which the memory of a reply is returned to the kernel.
const LARGE: usize = 1000;

/// Clients that want the state of all virtual servers.
#[derive(Default)]
pub(crate) struct StatusRequests {
    /// The kernel's counters are being read for these clients.
    counter_reader: Option<(CounterReader, Vec<SyncSender<Reply>>)>,
    /// When memory used by a large reply is returned to the kernel.
    trim_at: Option<Duration>,
}

impl StatusRequests {
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        if self.counter_reader.is_some() { Some(Duration::ZERO) } else { self.trim_at }
    }
}

impl Balancer {
    /// Replies to a full status request: at once, or when all counters have been read.
    pub(crate) fn reply_with_full_status(&mut self, client: SyncSender<Reply>) {
        match &mut self.status_requests.counter_reader {
            Some((_, clients)) => clients.push(client),
            None => {
                let counter_reader = self.kernel.counter_reader(&self.keys(None));
                self.status_requests.counter_reader = Some((counter_reader, vec![client]));
                self.continue_status();
            }
        }
    }

    /// Reads counters for a limited time; replies to the waiting clients when all are read.
    pub(crate) fn continue_status(&mut self) {
        let requests = &mut self.status_requests;
        if requests.trim_at.take_if(|at| *at <= now().mono).is_some() {
            sys::memory::release_unused();
        }
        let Some((counter_reader, _)) = &mut requests.counter_reader else { return };
        if !self.kernel.continue_counting(counter_reader, Some(COUNTER_READ_TIME)) {
            return;
        }
        let Some((counter_reader, clients)) = requests.counter_reader.take() else { return };
        let reply =
            Reply::Balancing(Box::new(self.build_status(None, counter_reader.counted, false)));
        for client in clients {
            // The client may have disconnected.
            let _ = client.try_send(reply.clone());
        }
    }

    /// The state of the virtual servers with these names.
    pub(crate) fn snapshot(&mut self, only: &BTreeSet<String>) -> Balancing {
        let counted = self.count(Some(only));
        self.build_status(Some(only), counted, false)
    }

    /// The services of all virtual servers, or of those with these names.
    fn keys(&self, only: Option<&BTreeSet<String>>) -> BTreeSet<ServiceKey> {
        let plans = self.core.plans();
        let wanted = plans.filter(|plan| only.is_none_or(|only| only.contains(&*plan.label)));
        wanted.flat_map(|plan| plan.services.iter().map(|(key, _)| *key)).collect()
    }

    /// Reads their counters from the kernel.
    fn count(&mut self, only: Option<&BTreeSet<String>>) -> Vec<CountedService> {
        let mut counter_reader = self.kernel.counter_reader(&self.keys(only));
        self.kernel.continue_counting(&mut counter_reader, None);
        counter_reader.counted
    }

    /// `settings`: also include those settings of checks that only the dump file contains.
    fn build_status(
        &mut self,
        only: Option<&BTreeSet<String>>,
        counted: Vec<CountedService>,
        settings: bool,
    ) -> Balancing {
        let wanted = |name: &str| only.is_none_or(|only| only.contains(name));
        let counted = counted
            .into_iter()
            .map(|(service, destinations)| {
                let by_address = destinations.into_iter().map(|d| (d.address, d)).collect();
                (service.key, (service, by_address))
            })
            .collect();
        let mut details = CurrentDetails {
            kernel: &self.kernel,
            counted,
            checks: &self.checks,
            records: &self.frame.records,
            now: Instant::now(),
            time: stamp(),
            wanted: &wanted,
            settings,
        };
        let mut virtual_servers = self.core.snapshot(&mut details, now());
        virtual_servers.retain(|server| wanted(&server.name));
        let servers: usize = virtual_servers.iter().map(|server| server.real_servers.len()).sum();
        if servers > LARGE {
            // By then the client has read the reply.
            self.status_requests.trim_at = Some(now().mono + Duration::from_secs(10));
        }
        self.with_node_state(virtual_servers)
    }

    /// The state without counters and check results, for name lookups.
    pub(crate) fn names(&self) -> Balancing {
        self.with_node_state(self.core.snapshot(&mut (), now()))
    }

    fn with_node_state(&self, virtual_servers: Vec<out::VirtualServer>) -> Balancing {
        let daemons = self.wanted_daemons();
        Balancing {
            schema: SCHEMA,
            time: stamp(),
            node: self.frame.node(self.global.router_id.as_deref()),
            ipvs: out::Ipvs {
                available: self.kernel.is_open(),
                since: self.ipvs.since,
                problem: self.ipvs.problem.as_ref().map(|p| p.problem.clone()),
                remedy: self.ipvs.problem.as_ref().map(|p| p.remedy.clone()),
                retry_in: self.reopened_in(),
                repaired: self.kernel.repaired(),
                refused: self
                    .kernel
                    .refusals()
                    .into_iter()
                    .chain(self.marking.last_error())
                    .collect(),
                sync_daemons: daemons
                    .iter()
                    .map(|d| format!("{} {} {}", role_word(d.role), d.interface, d.sync_id))
                    .collect(),
            },
            virtual_servers,
            notices: self.notices.clone(),
        }
    }

    /// `--dump-conf`: logs the content of `keepalived_check.data`.
    pub(crate) fn log_data(&mut self) {
        log_dump(&self.data());
    }

    fn data(&mut self) -> String {
        let counted = self.count(None);
        let snapshot = self.build_status(None, counted, true);
        role::dump::check_data(&snapshot, &self.global_lines(&snapshot))
    }

    /// Writes `keepalived_check.data`; the failover role writes the other files.
    pub(crate) fn dump(&mut self, what: Dump) {
        if what != Dump::Data {
            return;
        }
        log::info!("Printing checker data for process({}) on signal", std::process::id());
        let text = self.data();
        let dumps = &self.global.dumps;
        let umask = self.global.umask;
        self.frame.write_dump(None, "keepalived_check.data", dumps.use_instance, umask, text);
    }

    /// The first section of `keepalived_check.data`.
    fn global_lines(&self, snapshot: &Balancing) -> Vec<String> {
        let global = &self.global;
        let lvs = &global.lvs;
        let unset = |value: Option<bool>| value.map_or("unset".to_owned(), |on| on.to_string());
        let mut out = GlobalLines::default();
        out.put("Network namespace", global.net_namespace.as_deref().unwrap_or("(default)"));
        let namespace = global.net_namespace_ipvs.as_deref().unwrap_or("(main namespace)");
        out.put("Network namespace ipvs", namespace);
        out.put_node(&snapshot.node.router_id, global);
        out.put("Default smtp_alert", unset(global.mail.alert));
        out.put("Default smtp_alert_checker", unset(global.mail.alert_checker));
        out.put("Checkers log all failures", lvs.log_all_failures);
        for (label, time) in [
            ("LVS TCP timeout", lvs.timeout_tcp),
            ("LVS TCP FIN timeout", lvs.timeout_tcp_fin),
            ("LVS UDP timeout", lvs.timeout_udp),
        ] {
            if let Some(time) = time {
                out.put(label, time.as_secs());
            }
        }
        out.put("LVS flush", lvs.flush);
        let flush_on_stop = match lvs.flush_on_stop {
            None => "disabled",
            Some(FlushOnStop::All) => "full",
            Some(FlushOnStop::Own) => "VS",
        };
        out.put("LVS flush on stop", flush_on_stop);
        let process = &global.checker_process;
        out.put("Checker process priority", process.nice);
        out.put("Checker don't swap", process.no_swap);
        out.put("Checker realtime priority", process.rt_priority.unwrap_or(0));
        out.put("rs_init_notifies", u8::from(lvs.rs_init_notifies));
        out.put("no_checker_emails", u8::from(global.mail.no_checker));
        out.put("umask", format_args!("0{:o}", global.umask));
        out.0
    }
}

type Destinations = BTreeMap<SocketAddr, DestinationState>;

/// The details that the core does not have.
struct CurrentDetails<'a> {
    kernel: &'a Kernel,
    counted: BTreeMap<ServiceKey, (ServiceState, Destinations)>,
    checks: &'a Checks,
    records: &'a Records,
    now: Instant,
    time: Timestamp,
    wanted: &'a dyn Fn(&str) -> bool,
    settings: bool,
}

impl CurrentDetails<'_> {
    fn states(&self, destinations: &[(ServiceKey, SocketAddr)]) -> Vec<&DestinationState> {
        let find =
            |(key, address): &(ServiceKey, SocketAddr)| self.counted.get(key)?.1.get(address);
        destinations.iter().filter_map(find).collect()
    }
}

fn counters(from: &netlink::ipvs::Counters) -> out::Counters {
    out::Counters {
        connections: from.connections,
        packets_in: from.packets_in,
        packets_out: from.packets_out,
        bytes_in: from.bytes_in,
        bytes_out: from.bytes_out,
        connection_rate: from.connection_rate,
        packet_rate_in: from.packet_rate_in,
        packet_rate_out: from.packet_rate_out,
        byte_rate_in: from.byte_rate_in,
        byte_rate_out: from.byte_rate_out,
    }
}

fn connections<'a>(states: impl IntoIterator<Item = &'a DestinationState>) -> out::Connections {
    states.into_iter().fold(out::Connections::default(), |sum, state| out::Connections {
        active: sum.active + u64::from(state.active),
        inactive: sum.inactive + u64::from(state.inactive),
        persistent: sum.persistent + u64::from(state.persistent),
    })
}

impl Details for CurrentDetails<'_> {
    fn service(&mut self, key: &ServiceKey, service: &mut out::Service) {
        service.set = self.kernel.is_open() && self.kernel.mirror().get(key).is_some();
        if let Some((state, _)) = self.counted.get(key) {
            service.counters = counters(&state.counters);
        }
    }

    fn server(&mut self, destinations: &[(ServiceKey, SocketAddr)], server: &mut out::RealServer) {
        let states = self.states(destinations);
        server.set = !states.is_empty();
        server.connections = connections(states.iter().copied());
        for state in &states {
            server.counters += counters(&state.counters);
        }
    }

    fn sorry(&mut self, destinations: &[(ServiceKey, SocketAddr)], sorry: &mut out::SorryServer) {
        sorry.connections = connections(self.states(destinations));
    }

    fn check(&mut self, id: CheckId, plan: &CheckPlan, check: &mut out::Check) {
        if let Some(target) = self.checks.checkers.target(id) {
            check.target = target;
        }
        if self.settings {
            check.settings = settings(&plan.checker, &check.target);
        }
        let Some(status) = self.checks.checkers.status(id) else { return };
        check.failures = status.failures;
        check.suspended = status.suspended;
        check.next_in = status.next.map(|at| (at - self.now).as_secs_f64());
        if let Some((at, result)) = status.last {
            let ago = u64::try_from((self.now - at).as_micros()).unwrap_or(u64::MAX);
            check.last_time = Some(Timestamp::from_micros(self.time.micros.saturating_sub(ago)));
            check.last = match result {
                Ok(success) => success.to_string(),
                Err(failure) => failure.to_string(),
            };
        }
        // The core only receives changes.
        if check.state == Health::Unknown && status.state != State::Unknown {
            check.state = if status.state == State::Up { Health::Up } else { Health::Down };
        }
    }

    fn history(&mut self, plan: &VsPlan, history: &mut Vec<Record>) {
        if (self.wanted)(&plan.label) {
            *history = self.records.of(&plan.label);
        }
    }
}

/// Settings of a check as Keepalived's dump file prints them.
fn settings(checker: &Checker, target: &str) -> Vec<(String, String)> {
    let mut list = Vec::new();
    let mut put = |label: &str, value: String| list.push((label.to_owned(), value));
    let micros = |time: Duration| format!("{} us", time.as_micros());
    let yes = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
    put("Alpha", yes(checker.schedule.alpha));
    put("Delay loop", micros(checker.schedule.delay_loop));
    put("Warmup", micros(checker.schedule.warmup));
    put("Retries", checker.schedule.retry.to_string());
    put("Delay before retry", micros(checker.schedule.delay_before_retry));
    put("Log all failures", yes(checker.log_all_failures));
    if let Some(connection) = checker.kind.clone().targets().first() {
        put("Connection", String::new());
        put("  Dest", target.to_owned());
        if let Some(ip) = connection.bind_address {
            put("  Bind to", ip.to_string());
        }
        if let Some(interface) = &connection.interface {
            put("  Bind i/f", interface.to_string());
        }
        put("  Timeout", format!("{:.6}", connection.timeout.as_secs_f64()));
    }
    match &checker.kind {
        CheckerKind::Http(http) => {
            for url in &http.pages {
                put("Checked url", url.path.split('?').next().unwrap_or_default().to_owned());
                if let Some(digest) = &url.digest {
                    let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
                    put("  digest", hex);
                }
                if let Some(regex) = &url.regex {
                    put("  Regex", format!("\"{}\"", regex.text));
                }
            }
        }
        CheckerKind::Smtp(smtp) => put("helo", smtp.helo.clone()),
        CheckerKind::Dns(dns) => put("Name", dns.name.clone()),
        CheckerKind::Misc(misc) => {
            put("script", format!("'{}'", misc.command.name()));
            put("timeout", misc.timeout.as_secs().to_string());
            put("dynamic", if misc.dynamic { "YES" } else { "NO" }.to_owned());
        }
        CheckerKind::File(file) => put("Tracked file", file.file.to_string()),
        CheckerKind::Bfd(session) => put("BFD instance", session.to_string()),
        _ => {}
    }
    list
}
