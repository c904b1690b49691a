//! Nodes on one segment, their threads and consoles, clients with connections, and the invariants of every step.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU8;
use std::time::Duration;

use control::drain::exchange::{Acceptance, Message};
use fastrand::Rng;
use handover::{Found, Input, Proof, Scope, Survey};
use vrrp::{
    Config, Datagram, Family, GroupConfig, Interface, InterfaceId, Now, RouterConfig, RouterId,
    Time, Version,
};

use crate::node::{Client, Effect, Node, Setup};

/// How long a console waits for another node.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an address may stay on the interface of a router that has left: lingering, and the wait for the close.
const MAX_OVERLAP: Duration = Duration::from_millis(1060);

pub(crate) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) fn node_address(node: usize) -> IpAddr {
    Ipv4Addr::new(198, 51, 100, 11 + node as u8).into()
}

pub(crate) fn virtual_ip(number: u8) -> IpAddr {
    Ipv4Addr::new(198, 51, 100, 100 + number).into()
}

/// Routers `R0`, `R1`, … with one address each, on which node 0 has the highest priority.
pub(crate) fn setups(nodes: usize, routers: u8, is_synced: bool) -> Vec<Setup> {
    let router = |node: usize, number: u8| {
        let interface = Interface { id: InterfaceId(1), name: "eth0".to_owned() };
        let (name, vrid) = (format!("R{number}"), NonZeroU8::MIN.saturating_add(number));
        let mut it = RouterConfig::new(&name, interface, Version::V3, Family::V4, vrid);
        it.priority = NonZeroU8::new(200 - 50 * node as u8).unwrap();
        (it.source, it.addresses) = (Some(node_address(node)), vec![virtual_ip(number)]);
        it
    };
    let setup = |node| {
        let routers: Vec<_> = (0..routers).map(|number| router(node, number)).collect();
        let members = routers.iter().map(|it| it.name.clone()).collect();
        let group = GroupConfig { name: "G".to_owned(), members, tracks: Vec::new() };
        let groups = Vec::from_iter(is_synced.then_some(group));
        Setup {
            config: Config { routers, groups, ..Config::default() },
            other_nodes: (0..nodes).filter(|it| *it != node).map(node_address).collect(),
            has_vmac: false,
            deadline: Duration::from_secs(300),
            filters: false,
            is_transparent: false,
            obstacle: None,
        }
    };
    (0..nodes).map(setup).collect()
}

/// A client's connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connection {
    pub(crate) node: usize,
    pub(crate) address: IpAddr,
    ends: Time,
    /// Its node has closed it.
    pub(crate) is_closed: bool,
}

/// An event that is delivered to a node.
enum Arrival {
    Advert(Vec<u8>),
    Survey(Vec<Scope>),
    Close(u64),
    Input(Input<Client>),
    Message(usize, Message),
    /// The end of the console's call to that node.
    Response(usize, u64, Result<Acceptance, String>),
}

/// The state of a node that survives its processes.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) node: Option<Node>,
    /// Distinguishes its processes, and is the `sender` of a new one.
    process: u64,
    pub(crate) paused_until: Time,
    /// Until then its switch port drops all frames.
    pub(crate) cut_until: Time,
    /// Until then only its console is unreachable.
    pub(crate) console_down_until: Time,
    /// When its thread has done all its jobs.
    thread_free: Time,
    latest: Option<Message>,
    /// The message that its console is sending to each node.
    calls: BTreeMap<usize, u64>,
    /// Since when an address has been on its interface without a router that holds it.
    strays: BTreeMap<IpAddr, Time>,
}

pub(crate) struct Cluster {
    pub(crate) now: Time,
    pub(crate) rng: Rng,
    pub(crate) setups: Vec<Setup>,
    pub(crate) slots: Vec<Slot>,
    pub(crate) connections: Vec<Connection>,
    /// The node that has announced each address last.
    pub(crate) neighbours: BTreeMap<IpAddr, usize>,
    /// The longest time that a job of a thread takes, in milliseconds.
    pub(crate) job_time: u64,
    /// Prints what the nodes do.
    pub(crate) is_traced: bool,
    /// Keyed by time and order: the node, the target process if any, and the event.
    arrivals: BTreeMap<(Time, u64), (usize, Option<u64>, Arrival)>,
    serial: u64,
}

impl Cluster {
    /// Starts all nodes, and runs until node 0 is the master.
    pub(crate) fn start(setups: Vec<Setup>, seed: u64) -> Self {
        let mut cluster = Self {
            now: Time::from_millis(1),
            rng: Rng::with_seed(seed),
            slots: setups.iter().map(|_| Slot::default()).collect(),
            setups,
            connections: Vec::new(),
            neighbours: BTreeMap::new(),
            job_time: 5,
            is_traced: false,
            arrivals: BTreeMap::new(),
            serial: 0,
        };
        (0..cluster.slots.len()).for_each(|node| cluster.boot(node));
        cluster.run(ms(5000));
        cluster
    }

    pub(crate) fn node(&self, node: usize) -> &Node {
        self.slots[node].node.as_ref().expect("the node runs")
    }

    pub(crate) fn boot(&mut self, node: usize) {
        let (setup, now) = (self.setups[node].clone(), self.clock());
        self.replace(node, |_, sender| Some(Node::start(setup, sender, now)));
    }

    /// The failover role crashes, and is restarted at once.
    pub(crate) fn crash(&mut self, node: usize) {
        let now = self.clock();
        self.replace(node, |old, sender| Some(old?.resume(sender, now)));
    }

    pub(crate) fn power_off(&mut self, node: usize) {
        self.connections.retain(|it| it.node != node);
        self.replace(node, |_, _| None);
    }

    fn replace(&mut self, node: usize, next: impl FnOnce(Option<Node>, u64) -> Option<Node>) {
        self.serial += 1;
        let Slot { node: old, cut_until, .. } = std::mem::take(&mut self.slots[node]);
        let process = self.serial;
        self.slots[node] = Slot { node: next(old, process), process, cut_until, ..Slot::default() };
        self.act(node, |_, _| {});
    }

    /// Runs `action` on a running node, and then finishes its turn of the event loop.
    pub(crate) fn act(&mut self, node: usize, action: impl FnOnce(&mut Node, Now)) {
        let now = self.clock();
        let Some(it) = &mut self.slots[node].node else { return };
        action(it, now);
        it.handle_timeout(now);
        for effect in std::mem::take(&mut it.effects) {
            self.take_effect(node, effect);
        }
        self.check_overlap(node);
        if self.node(node).has_exited() {
            assert_eq!(self.node(node).machine.present, BTreeMap::new(), "left after a stop");
            self.power_off(node);
        }
    }

    /// Gives the core an input about a node's first router.
    pub(crate) fn command(&mut self, node: usize, input: impl FnOnce(RouterId) -> Input<Client>) {
        self.act(node, |it, now| {
            let input = input(it.machine.engine.routers().next().expect("a router"));
            it.operators +=
                usize::from(matches!(input, Input::Preview { .. } | Input::Reclaim { .. }));
            it.proxy_waits |= matches!(input, Input::ProxyStops(_));
            it.is_stopping |= matches!(input, Input::Stop { .. });
            it.handle(input, now);
        });
    }

    /// Opens a connection that its client keeps for this long, if the address is served.
    pub(crate) fn connect(&mut self, address: IpAddr, duration: Duration) {
        let is_served =
            |node: &&usize| self.slots[**node].node.as_ref().is_some_and(|it| it.accepts(address));
        if let Some(&node) = self.neighbours.get(&address).filter(is_served) {
            let ends = self.now + duration;
            self.connections.push(Connection { node, address, ends, is_closed: false });
        }
    }

    /// Whether a client's packet would reach the node of its connection.
    pub(crate) fn is_reachable(&self, index: usize) -> bool {
        let Connection { node, address, is_closed, .. } = self.connections[index];
        let first = self.neighbours[&address];
        let forwards = |it: &Message| {
            let offer = it.offers.iter().find(|it| it.address == address);
            let is_listed = it.flows.split(' ').any(|it| it == index.to_string());
            it.name == node.to_string()
                && offer.is_some_and(|it| is_listed || it.switching.is_some())
        };
        let is_forwarded =
            || self.node(first).rules.values().any(forwards) && !self.setups[node].filters;
        !is_closed && self.node(node).accepts(address) && (first == node || is_forwarded())
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        for _ in 0..100_000 {
            let timer = |(node, it): (usize, &Slot)| {
                Some((it.node.as_ref()?.poll_timeout()?.max(it.paused_until), node))
            };
            let timer =
                self.slots.iter().enumerate().filter_map(timer).min().filter(|it| it.0 <= end);
            let until = timer.map_or(end, |(at, _)| at);
            if let Some(entry) = self.arrivals.first_entry().filter(|it| it.key().0 <= until) {
                let ((at, _), (node, process, arrival)) = entry.remove_entry();
                self.now = self.now.max(at);
                self.arrive(node, process, arrival);
            } else if let Some((at, node)) = timer {
                self.now = self.now.max(at);
                self.act(node, |_, _| {});
            } else {
                self.now = end;
                return;
            }
        }
        panic!("a timeout is always due");
    }

    fn clock(&self) -> Now {
        Now::new(self.now, Duration::from_nanos(self.now.nanos()))
    }

    fn schedule(&mut self, at: Time, node: usize, process: Option<u64>, arrival: Arrival) {
        self.serial += 1;
        self.arrivals.insert((at, self.serial), (node, process, arrival));
    }

    /// Queues a job for the node's thread.
    fn work(&mut self, node: usize, job: Arrival) {
        let slot = &mut self.slots[node];
        slot.thread_free = slot.thread_free.max(self.now) + ms(self.rng.u64(1..=self.job_time));
        let (at, process) = (slot.thread_free, slot.process);
        self.schedule(at, node, Some(process), job);
    }

    fn are_linked(&self, nodes: [usize; 2]) -> bool {
        nodes.iter().all(|&it| self.slots[it].cut_until <= self.now)
    }

    fn consoles_are_linked(&self, nodes: [usize; 2]) -> bool {
        self.are_linked(nodes)
            && nodes.iter().all(|&it| self.slots[it].console_down_until <= self.now)
    }

    fn take_effect(&mut self, node: usize, effect: Effect) {
        if self.is_traced && !matches!(effect, Effect::Advert(_)) {
            let Slot { cut_until, paused_until, process, .. } = &self.slots[node];
            println!(
                "{:?} node {node} ({process}, {cut_until:?}, {paused_until:?}): {effect:?}",
                self.now
            );
        }
        let soon = self.now + Duration::from_micros(self.rng.u64(100..3000));
        match effect {
            Effect::Advert(packet) => {
                for to in 0..self.slots.len() {
                    if to != node && self.are_linked([node, to]) {
                        let at = self.now + Duration::from_micros(100);
                        self.schedule(at, to, None, Arrival::Advert(packet.bytes.clone()));
                    }
                }
            }
            Effect::Announce(addresses) if self.are_linked([node, node]) => {
                self.neighbours.extend(addresses.into_iter().map(|ip| (ip, node)));
            }
            Effect::Announce(_) => {}
            Effect::Survey(scopes) => self.work(node, Arrival::Survey(scopes)),
            Effect::Close(id) => self.work(node, Arrival::Close(id)),
            Effect::Reset(addresses) => drop(self.close(node, &addresses)),
            Effect::Send(message) => {
                self.slots[node].latest = Some(Message { name: node.to_string(), ..message });
                (0..self.slots.len()).for_each(|to| self.call(node, to));
            }
            Effect::Respond(Client::Node { from, sequence }, result) => {
                if self.consoles_are_linked([node, from]) {
                    let result = result.map(|it| Acceptance { name: format!("lb{node}"), ..it });
                    self.schedule(soon, from, None, Arrival::Response(node, sequence, result));
                }
            }
            Effect::Respond(Client::Operator, _) => panic!("an operator has sent no message"),
            Effect::Installed(sender, addresses) => {
                let input = Arrival::Input(Input::Forwarding { sender, addresses });
                self.schedule(self.now, node, Some(self.slots[node].process), input);
            }
        }
    }

    /// Sends the latest message, unless a call to that node is in progress.
    fn call(&mut self, from: usize, to: usize) {
        let slot = &mut self.slots[from];
        let is_listed = self.setups[from].other_nodes.contains(&node_address(to));
        let Some(message) =
            slot.latest.clone().filter(|_| is_listed && !slot.calls.contains_key(&to))
        else {
            return;
        };
        slot.calls.insert(to, message.sequence);
        let timeout = Arrival::Response(to, message.sequence, Err("timeout".to_owned()));
        self.schedule(self.now + CALL_TIMEOUT, from, None, timeout);
        if self.consoles_are_linked([from, to]) && !self.setups[to].other_nodes.is_empty() {
            let at = self.now + ms(self.rng.u64(1..10));
            self.schedule(at, to, None, Arrival::Message(from, message));
        }
    }

    fn arrive(&mut self, node: usize, process: Option<u64>, arrival: Arrival) {
        let slot = &mut self.slots[node];
        if slot.node.is_none() || process.is_some_and(|it| it != slot.process) {
            return;
        }
        if self.now < slot.paused_until {
            let at = slot.paused_until;
            return self.schedule(at, node, process, arrival);
        }
        let input = match arrival {
            Arrival::Advert(bytes) => {
                let (interface, datagram) = (InterfaceId(1), Datagram::V4 { bytes: &bytes });
                let packet = vrrp::Input::Packet { interface, datagram };
                return self.act(node, |it, now| it.vrrp(packet, now));
            }
            Arrival::Survey(scopes) => Input::Surveyed(Ok(self.survey(node, &scopes))),
            Arrival::Close(id) => {
                let addresses = slot.node.as_mut().and_then(|it| it.closes.remove(&id));
                Input::Closed { id, count: self.close(node, &Vec::from_iter(addresses.unwrap())) }
            }
            Arrival::Input(input) => input,
            Arrival::Message(from, message) => Input::Message {
                client: Client::Node { from, sequence: message.sequence },
                message,
            },
            Arrival::Response(from, sequence, _) if slot.calls.get(&from) != Some(&sequence) => {
                return;
            }
            Arrival::Response(from, sequence, result) => {
                slot.calls.remove(&from);
                if slot.latest.as_ref().is_some_and(|it| it.sequence > sequence) {
                    self.call(node, from);
                }
                let proof =
                    if self.setups[node].filters { Proof::Filtered } else { Proof::Received };
                let proofs = self.node(node).kept.offered.iter().map(|it| (it.ip, proof)).collect();
                Input::Response { node: node_address(from), sequence, result, proofs }
            }
        };
        self.act(node, |it, now| it.handle(input, now));
    }

    fn open_on(&self, node: usize, address: IpAddr) -> impl Iterator<Item = usize> {
        let is_match = move |it: &Connection| (it.node, it.address) == (node, address);
        let all = self.connections.iter().enumerate();
        all.filter(move |(_, it)| is_match(it) && !it.is_closed && self.now < it.ends)
            .map(|it| it.0)
    }

    fn survey(&self, node: usize, scopes: &[Scope]) -> Survey {
        let (mut addresses, mut flows) = (HashMap::new(), String::new());
        for scope in scopes {
            let connections = self.open_on(node, scope.address).count() as u64;
            addresses.insert(scope.address, Found { connections, ..Found::default() });
            let listed = self.open_on(node, scope.address).filter(|_| scope.has_moved);
            flows.extend(listed.map(|index| format!("{index} ")));
        }
        Survey { addresses, has_transparent: self.setups[node].is_transparent, flows }
    }

    /// Invariant: no connection is closed on an address that the node holds.
    fn close(&mut self, node: usize, addresses: &[IpAddr]) -> u64 {
        let held = self.node(node).held();
        assert!(!addresses.iter().any(|it| held.contains(it)), "node {node} closes {addresses:?}");
        let open: Vec<_> = addresses.iter().flat_map(|it| self.open_on(node, *it)).collect();
        open.iter().for_each(|&index| self.connections[index].is_closed = true);
        open.len() as u64
    }

    /// Invariant: a node answers for exactly the addresses that it holds, except for the documented overlap.
    fn check_overlap(&mut self, node: usize) {
        let (now, slot) = (self.now, &mut self.slots[node]);
        let Some(it) = &slot.node else { return };
        let (held, machine) = (it.held(), &it.machine);
        assert!(
            held.iter().all(|ip| machine.present.contains_key(ip)),
            "node {node} lacks an address"
        );
        assert!(
            !it.kept.drained.iter().any(|it| held.contains(&it.ip)),
            "node {node} hides its address"
        );
        slot.strays.retain(|ip, _| machine.present.contains_key(ip) && !held.contains(ip));
        for (ip, router) in machine.present.iter().filter(|(ip, _)| !held.contains(ip)) {
            let since = (*slot.strays.entry(*ip).or_insert(now)).max(slot.paused_until);
            let is_exclusive = machine.engine.config(*router).is_some_and(|it| it.is_exclusive);
            let may_linger = !is_exclusive && (!machine.setup.has_vmac || it.is_stopping);
            assert!(may_linger && now.since(since) <= MAX_OVERLAP, "node {node} answers for {ip}");
        }
    }

    /// Invariant: every wait has ended, and each address has one node. Call it after a long time without a fault.
    pub(crate) fn check_rest(&self) {
        let running = self.slots.iter().filter_map(|it| it.node.as_ref());
        for it in running.clone() {
            assert_eq!((it.operators, it.proxy_waits, it.is_stopping), (0, false, false));
            assert_eq!((it.core.poll_timeout(), it.core.is_busy()), (None, false));
            assert!(it.kept == Default::default() && it.rules.is_empty() && it.closes.is_empty());
        }
        for router in running.clone().flat_map(|it| &it.machine.setup.config.routers) {
            let holders = running.clone().filter(|it| it.accepts(router.addresses[0]));
            assert_eq!(holders.count(), 1, "nodes with the address of {}", router.name);
        }
    }
}
