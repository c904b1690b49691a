//! One machine: what the failover role does with the outputs of the engine and of the core, on a model of the kernel.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use control::drain::HandoverPreview;
use control::drain::exchange::{Acceptance, Message};
use handover::{Endpoint, Event, Handover, Host, Input, Kept, Output, SavedDrains, Scope};
use vrrp::{Config, Engine, EventKind, Now, RouterId, Time, Transmit};

/// A client that waits for a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Client {
    Operator,
    Node { from: usize, sequence: u64 },
}

/// The node's requests to its threads and to the network.
#[derive(Debug)]
pub(crate) enum Effect {
    Advert(Transmit),
    Announce(Vec<IpAddr>),
    Survey(Vec<Scope>),
    Reset(Vec<IpAddr>),
    Close(u64),
    Send(Message),
    Respond(Client, Result<Acceptance, String>),
    Installed(u64, HashMap<IpAddr, bool>),
}

/// How a node is set up.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) config: Config,
    pub(crate) other_nodes: Vec<IpAddr>,
    pub(crate) has_vmac: bool,
    pub(crate) deadline: Duration,
    /// Its firewall drops forwarded packets.
    pub(crate) filters: bool,
    /// Its proxy has connections from the addresses of clients.
    pub(crate) is_transparent: bool,
    /// The address that it cannot drain.
    pub(crate) obstacle: Option<IpAddr>,
}

/// The state that the core reads through [`Host`].
pub(crate) struct Machine {
    pub(crate) setup: Setup,
    pub(crate) engine: Engine,
    /// The addresses on its interface. It answers ARP for these only.
    pub(crate) present: BTreeMap<IpAddr, RouterId>,
}

pub(crate) struct Node {
    pub(crate) machine: Machine,
    pub(crate) core: Handover<Client>,
    pub(crate) kept: Kept,
    /// The last message of each sender for which it forwards.
    pub(crate) rules: BTreeMap<u64, Message>,
    /// The addresses of the closes that its thread has not carried out yet.
    pub(crate) closes: BTreeMap<u64, BTreeSet<IpAddr>>,
    saved: (Option<SavedDrains>, Vec<String>),
    pub(crate) effects: Vec<Effect>,
    pub(crate) events: Vec<Event>,
    pub(crate) previews: Vec<HandoverPreview>,
    /// How many operators wait for a reply.
    pub(crate) operators: usize,
    pub(crate) proxy_waits: bool,
    pub(crate) is_stopping: bool,
    is_stopped: bool,
}

impl Host for Machine {
    fn engine(&self) -> &Engine {
        &self.engine
    }

    fn other_nodes(&self) -> Vec<IpAddr> {
        self.setup.other_nodes.clone()
    }

    fn drain_deadline(&self, _: RouterId) -> Duration {
        self.setup.deadline
    }

    fn configured_addresses(&self, router: RouterId) -> Vec<IpAddr> {
        self.engine.config(router).map(|it| it.addresses.clone()).unwrap_or_default()
    }

    fn leaving_addresses(&self, router: RouterId) -> Vec<IpAddr> {
        self.present.iter().filter(|(_, it)| **it == router).map(|(ip, _)| *ip).collect()
    }

    fn resettable_addresses(&self, router: RouterId) -> Vec<IpAddr> {
        self.leaving_addresses(router)
    }

    fn has_vmac(&self, _: RouterId) -> bool {
        self.setup.has_vmac
    }

    fn endpoints(&self, router: RouterId) -> Result<Vec<Endpoint>, String> {
        if self.setup.obstacle.is_some_and(|it| self.leaving_addresses(router).contains(&it)) {
            return Err("it is in a VRF".to_owned());
        }
        let arp_sender = Ipv4Addr::UNSPECIFIED;
        let endpoint = |ip| Endpoint { ip, ifindex: 1, mac: [0; 6], vmac: None, arp_sender };
        let all: Vec<_> = self.leaving_addresses(router).into_iter().map(endpoint).collect();
        if all.is_empty() { Err("no address leaves this machine".to_owned()) } else { Ok(all) }
    }

    fn is_anycast_draining(&self) -> bool {
        false
    }
}

impl Node {
    pub(crate) fn start(setup: Setup, sender: u64, now: Now) -> Self {
        let engine = Engine::new(setup.config.clone(), now);
        let mut node = Self::new(Machine { setup, engine, present: BTreeMap::new() }, sender);
        node.vrrp(vrrp::Input::Start, now);
        node
    }

    /// The next process after a crash. Only the addresses and the state store are left.
    pub(crate) fn resume(self, sender: u64, now: Now) -> Self {
        let Machine { setup, engine, .. } = self.machine;
        let saved: Vec<_> = engine.routers().filter_map(|it| engine.save(it)).collect();
        let engine = Engine::resume(setup.config.clone(), &saved, now);
        let mut node = Self::new(Machine { setup, engine, present: BTreeMap::new() }, sender);
        node.saved = self.saved.clone();
        node.core.resume(self.saved.0, self.saved.1, &node.machine.engine);
        node.follow_configuration();
        node.core.handle(Input::Holding, &node.machine, now);
        node.carry_out(now);
        // The new worker finds that the proxy is down.
        node.handle(Input::ProxyGone, now);
        node
    }

    fn new(machine: Machine, sender: u64) -> Self {
        Self {
            machine,
            core: Handover::new(sender),
            kept: Kept::default(),
            rules: BTreeMap::new(),
            closes: BTreeMap::new(),
            saved: (None, Vec::new()),
            effects: Vec::new(),
            events: Vec::new(),
            previews: Vec::new(),
            operators: 0,
            proxy_waits: false,
            is_stopping: false,
            is_stopped: false,
        }
    }

    pub(crate) fn reload(&mut self, config: Config, now: Now) {
        self.machine.setup.config = config.clone();
        self.machine.engine.handle(vrrp::Input::Reload(Box::new(config)), now);
        self.follow_configuration();
        self.handle(Input::Holding, now);
    }

    /// Gives the routers that hold their addresses the addresses of their current configuration.
    fn follow_configuration(&mut self) {
        for router in Vec::from_iter(self.machine.engine.routers()) {
            if self.machine.engine.holds(router) {
                self.machine.present.retain(|_, it| *it != router);
                self.hold(router);
            }
        }
    }

    fn hold(&mut self, router: RouterId) {
        let addresses = self.machine.configured_addresses(router);
        self.machine.present.extend(addresses.into_iter().map(|ip| (ip, router)));
    }

    pub(crate) fn vrrp(&mut self, input: vrrp::Input<'_>, now: Now) {
        self.machine.engine.handle(input, now);
        self.carry_out(now);
    }

    pub(crate) fn handle(&mut self, input: Input<Client>, now: Now) {
        self.core.handle(input, &self.machine, now);
        self.carry_out(now);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.machine.engine.poll_timeout().into_iter().chain(self.core.poll_timeout()).min()
    }

    /// The end of a turn of the role.
    pub(crate) fn handle_timeout(&mut self, now: Now) {
        self.machine.engine.handle_timeout(now);
        self.carry_out(now);
        self.core.handle_timeout(&self.machine, now);
        self.carry_out(now);
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.is_stopped && !self.core.is_busy()
    }

    /// The addresses of the routers that must have them.
    pub(crate) fn held(&self) -> Vec<IpAddr> {
        let masters = self.machine.engine.routers().filter(|&it| self.machine.engine.holds(it));
        masters.flat_map(|it| self.machine.configured_addresses(it)).collect()
    }

    /// Whether the kernel accepts packets for the address.
    pub(crate) fn accepts(&self, ip: IpAddr) -> bool {
        self.machine.present.contains_key(&ip) || self.kept.drained.iter().any(|it| it.ip == ip)
    }

    fn carry_out(&mut self, now: Now) {
        for _ in 0..10 {
            let outputs = Vec::from_iter(std::iter::from_fn(|| self.machine.engine.poll_output()));
            self.carry_out_vrrp(outputs, now);
            while let Some(output) = self.core.poll_output() {
                self.carry_out_one(output, now);
            }
            if self.machine.engine.pending_outputs().next().is_none() {
                return;
            }
        }
        panic!("the engine and the core keep each other busy");
    }

    fn carry_out_vrrp(&mut self, outputs: Vec<vrrp::Output>, now: Now) {
        let (mut withdrawn, mut followed, mut holds) = (Vec::new(), Vec::new(), false);
        for output in outputs {
            match output {
                vrrp::Output::Transmit(packet) => self.effects.push(Effect::Advert(packet)),
                vrrp::Output::Hold { router } => {
                    withdrawn.retain(|it| *it != router);
                    self.hold(router);
                    holds = true;
                }
                vrrp::Output::Withdraw { router } => withdrawn.push(router),
                vrrp::Output::Announce { router, .. } if self.machine.engine.holds(router) => {
                    self.effects.push(Effect::Announce(self.machine.configured_addresses(router)));
                }
                vrrp::Output::Event(event) => {
                    followed.extend(event.router.filter(|_| handover::has_successor(&event)));
                    if let (EventKind::DiscardingLower { .. }, Some(router)) =
                        (event.kind, event.router)
                    {
                        self.core.handle(Input::Preempting(router), &self.machine, now);
                    }
                }
                vrrp::Output::Stopped => self.is_stopped = true,
                _ => {}
            }
        }
        if holds {
            self.core.handle(Input::Holding, &self.machine, now);
        }
        for router in withdrawn {
            let is_followed = followed.contains(&router);
            self.core.handle(Input::Withdraw { router, is_followed }, &self.machine, now);
        }
    }

    fn carry_out_one(&mut self, output: Output<Client>, now: Now) {
        let engine = &mut self.machine.engine;
        match output {
            Output::Resign(routers) => {
                if let Some(router) = routers.into_iter().find(|&it| engine.config(it).is_some()) {
                    engine.handle(vrrp::Input::Handover { router }, now);
                }
            }
            Output::Reclaim { router, client } => {
                engine.handle(vrrp::Input::Reclaim { router }, now);
                self.operators -= usize::from(client.is_some());
            }
            Output::Stop { .. } => engine.handle(vrrp::Input::Stop, now),
            Output::ReleaseProxy { .. } => self.proxy_waits = false,
            Output::Preview { preview, .. } => {
                self.operators -= 1;
                self.previews.push(preview);
            }
            Output::Reset { addresses, .. } => self.effects.push(Effect::Reset(addresses)),
            Output::Remove(router) => self.machine.present.retain(|_, it| *it != router),
            Output::Keep(kept) => self.kept = kept,
            Output::Close { id, addresses } => {
                self.closes.insert(id, addresses.into_iter().collect());
                self.effects.push(Effect::Close(id));
            }
            Output::Spare { id, address } => {
                self.closes.entry(id).and_modify(|it| it.retain(|ip| *ip != address));
            }
            Output::Survey(scopes) => self.effects.push(Effect::Survey(scopes)),
            Output::Send(message) => self.effects.push(Effect::Send(message)),
            Output::Forward { message, acceptance, client } => {
                let offers = message.offers.iter().map(|it| (it.address, it.deadline_in.is_none()));
                self.effects.push(Effect::Installed(message.sender, offers.collect()));
                self.effects.extend(client.map(|it| Effect::Respond(it, Ok(acceptance))));
                self.rules.insert(message.sender, message);
            }
            Output::Outdated(client) => {
                self.effects.push(Effect::Respond(client, Err("outdated".to_owned())));
            }
            Output::EndForwarding(sender) => drop(self.rules.remove(&sender)),
            Output::Save(drains, returning) => self.saved = (drains, returning),
            Output::Event(event) => self.events.push(event),
            Output::Cancelled(_) | Output::ExtendStop { .. } => {}
        }
    }
}
