//! Carries out what the [`handover`] core decides about addresses that leave this node.
//!
//! | what | where |
//! |---|---|
//! | the facts that the core reads | `host` |
//! | operators who wait for a handover | `clients` |
//! | listing, moving and closing connections | `connections`, `resets` |
//! | the kernel state of a node that drains | `keeper` |
//! | the rules of a node that forwards | `forwarding` |
//!
//! What blocks runs on two [threads](thread): one for this node's connections, and one for forwarding.

mod clients;
mod connections;
mod forwarding;
mod host;
mod resets;
mod routes;
mod thread;

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use control::api::Reply;
use control::drain::HandoverPreview;
use control::drain::exchange::{Acceptance, Message, Relay};
use control::snapshot::Instance;
use control::supervisor::FromRole;
use handover::{Handover, Input, Kept, Output, Scope};
use keepalived_conf::model::Tracks;
use netlink::nftables::Closed;
use sys::event_loop::Waker;
use vrrp::{RouterId, State};

use self::clients::Clients;
use self::connections::{Close, Worker};
use self::forwarding::Tables;
use self::host::View;
use self::resets::Resets;
use self::routes::DrainRoutes;
use self::thread::Thread;
use crate::kernel::Owner;
use crate::plan::ObjectSet;
use crate::role::Role;

/// Receives the reply to a request.
type Sender = SyncSender<Reply>;
/// The same, and the instance or sync group that the request names.
type Client = (Sender, String);

/// The core, and the state of what it has asked for.
pub(crate) struct Leaving {
    pub(crate) core: Handover<Client>,
    pub(crate) clients: Clients,
    /// The last [`Output::Keep`], and whether the keeper has it.
    kept: (Kept, bool),
    /// It exists while there are offers, from shortly after the first.
    routes: Option<DrainRoutes>,
    awaits_routes: bool,
    resets: Resets,
    /// The closes without a result, and the ids of those that wait for the removal of addresses.
    closes: HashMap<u64, Close>,
    deferred: Vec<u64>,
    /// The latest message until the console fetches it, and the console if it waits for one.
    outbox: Option<Message>,
    fetcher: Option<Sender>,
    connections: Thread<Worker, Report>,
    forwarding: Thread<Tables, Report>,
}

/// A result of a thread.
enum Report {
    DrainRoutes(Result<Box<DrainRoutes>, String>),
    Inputs(Vec<Input<Client>>),
}

impl Leaving {
    pub(crate) fn new(waker: &Waker) -> Self {
        if let Err(error) = netlink::tcp::prepare() {
            log::debug!("cannot list TCP connections: {error}");
        }
        Self {
            core: Handover::new(RandomState::new().hash_one(std::process::id())),
            clients: Clients::default(),
            kept: (Kept::default(), true),
            routes: None,
            awaits_routes: false,
            resets: Resets::default(),
            closes: HashMap::new(),
            deferred: Vec::new(),
            outbox: None,
            fetcher: None,
            connections: Thread::new("connections", waker.clone()),
            forwarding: Thread::new("forwarding", waker.clone()),
        }
    }

    fn pass_to_console(&mut self) {
        if let Some(message) = &self.outbox
            && let Some(fetcher) = self.fetcher.take()
            // Otherwise the console's request has timed out, and it asks again.
            && fetcher.try_send(Reply::DrainMessage(Box::new(message.clone()))).is_ok()
        {
            self.outbox = None;
        }
    }
}

/// Inputs.
impl Role {
    /// Gives the core these inputs, and carries out what follows. The kernel gets its changes with the next
    /// [`Self::carry_out`].
    pub(crate) fn feed_handover(&mut self, inputs: impl IntoIterator<Item = Input<Client>>) {
        let now = self.now();
        let (leaving, host) = self.leaving_and_host();
        inputs.into_iter().for_each(|input| leaving.core.handle(input, &host, now));
        self.carry_out_handover();
    }

    /// Follows the engine, after its outputs were carried out.
    pub(crate) fn advance_handover(&mut self) {
        let awaits_proxy = self.leaving.core.awaits_proxy() || self.anycast.awaits_proxy();
        if awaits_proxy && self.plan.worker.proxies.parts.is_empty() {
            // A reload has ended `track_proxy`, so no report will come.
            self.proxy_left();
        }
        let now = self.now();
        let (leaving, host) = self.leaving_and_host();
        leaving.core.handle_timeout(&host, now);
        if self.carry_out_handover() {
            self.carry_out();
        }
        self.start_closes();
        self.apply_kept();
        let Leaving { core, clients, .. } = &mut self.leaving;
        clients.reply_unless(|router| core.is_undecided(router));
    }

    /// Continues the drains of an earlier process. Its routes are gone, so packets are lost until they are back.
    pub(crate) fn resume_handover(&mut self) {
        let kept = self.store.kept();
        self.leaving.core.resume(kept.drains.clone(), kept.departing.clone(), &self.engine);
        self.feed_handover([Input::Holding]);
    }

    /// Takes the results of the threads. Call it when the role was woken.
    pub(crate) fn receive_handover_reports(&mut self) {
        while let Some(report) =
            self.leaving.connections.next_report().or_else(|| self.leaving.forwarding.next_report())
        {
            self.receive_report(report);
        }
    }

    fn receive_report(&mut self, report: Report) {
        match report {
            Report::DrainRoutes(Ok(routes)) => {
                (self.leaving.routes, self.leaving.awaits_routes) = (Some(*routes), false);
                self.leaving.kept.1 = false;
            }
            Report::DrainRoutes(Err(reason)) => {
                self.feed_handover([Input::Interrupt(reason)]);
                self.leaving.awaits_routes = false;
            }
            Report::Inputs(inputs) => {
                for input in &inputs {
                    if let Input::Closed { id, .. } = input {
                        self.leaving.closes.remove(id);
                    }
                }
                self.feed_handover(inputs);
            }
        }
    }

    /// Handles a request of the console.
    pub(crate) fn relay(&mut self, step: Relay, client: Sender) {
        match step {
            Relay::Fetch => {
                self.leaving.fetcher = Some(client);
                self.leaving.pass_to_console();
            }
            Relay::Deliver(message) => {
                self.feed_handover([Input::Message { message, client: (client, String::new()) }]);
            }
            Relay::Report { node, sequence, result } => {
                let Leaving { routes, kept: (kept, _), .. } = &mut self.leaving;
                let proofs = routes.as_mut().zip(result.as_ref().ok());
                let proofs = proofs.map(|(routes, it)| routes.proofs(&kept.offered, it.token));
                let proofs = proofs.unwrap_or_default();
                self.feed_handover([Input::Response { node, sequence, result, proofs }]);
                let _ = client.try_send(Reply::Done(String::new()));
            }
        }
    }

    /// `standfast handover`. `Ok(None)`: the client gets its reply when the result is known.
    pub(crate) fn hand_over(
        &mut self,
        instance: &str,
        deadline: Option<Duration>,
        client: &Sender,
    ) -> Result<Option<Reply>, String> {
        let (router, now) = (self.router_called(instance)?, self.now());
        let mut members = self.engine.members(router);
        let is_draining = |&it: &RouterId| self.leaving.core.drain(it, now.mono).is_some();
        let reply = if self.engine.is_handed_over(router) {
            // A client asks again if an upgrade has cut it off.
            Some(clients::repeated(instance, router, &self.engine.snapshot(now)))
        } else if self.engine.state(router) != Some(State::Master) {
            // It may drain after a preemption.
            if deadline.is_none() || !members.iter().any(is_draining) {
                return Err(nothing_to_hand_over(instance));
            }
            Some(Reply::Done(format!("the drain of {instance} has a new deadline")))
        } else if self.frame.is_stopping() {
            return Err("this node is stopping and is handing everything over".to_owned());
        } else {
            members.retain(|&it| self.engine.state(it) == Some(State::Master));
            self.leaving.clients.wait(members, client.clone());
            None
        };
        self.feed_handover([Input::Handover { router, deadline }]);
        Ok(reply)
    }

    /// `standfast handover --dry-run`
    pub(crate) fn preview_handover(
        &mut self,
        instance: &str,
        deadline: Option<Duration>,
        client: &Sender,
    ) -> Result<(), String> {
        let router = self.router_called(instance)?;
        if self.engine.state(router) != Some(State::Master) || self.engine.is_yielding(router) {
            return Err(nothing_to_hand_over(instance));
        }
        self.feed_handover([Input::Preview {
            router,
            deadline,
            client: (client.clone(), instance.to_owned()),
        }]);
        Ok(())
    }

    /// The proxy with these parts was told to stop, and waits until what depends on it has moved.
    pub(crate) fn proxy_leaves(&mut self, parts: &[String]) {
        // A `notify_stop` that stops the proxy waits for this handover.
        self.resign();
        let depends = |tracks: &Tracks| {
            let mut proxies = tracks.proxies.iter().filter(|it| !it.weight.reverse);
            proxies.any(|it| parts.contains(&it.name.text))
        };
        let dependents = self.model.vrrp.iter().filter(|instance| {
            let group =
                self.model.sync_groups.iter().find(|it| it.members.contains(&instance.name));
            depends(&instance.tracks) || group.is_some_and(|it| depends(&it.tracks))
        });
        let dependents: Vec<_> = dependents.filter_map(|it| self.engine.find(&it.name)).collect();
        for &router in dependents.iter().filter(|&&it| self.engine.state(it) == Some(State::Master))
        {
            log::info!("({}) the proxy is stopping: handing over first", self.router_name(router));
        }
        self.feed_handover([Input::ProxyStops(dependents)]);
        self.withdraw_served(&depends);
    }

    /// That proxy is known to be down.
    pub(crate) fn proxy_left(&mut self) {
        self.feed_handover([Input::ProxyGone]);
        self.release_served();
    }

    /// Adds the drains and the forwarding to the status.
    pub(crate) fn report_drains(&self, instances: &mut [Instance]) {
        let (core, now) = (&self.leaving.core, self.now().mono);
        for instance in instances {
            let Some(&place) = self.plan.indexes.get(&instance.name) else { continue };
            let Some(&router) = self.routers.ids.get(place) else { continue };
            instance.drain = core.drain(router, now);
            instance.last_drain = core.outcome(router).cloned();
            if self.engine.holds(router) {
                let held = self.kernel.held_addresses(Owner::Router(router)).map(|it| it.ip);
                instance.forwarding = core.forwarding(&held.collect::<Vec<_>>(), now);
            }
        }
    }

    /// What the kernel has for a router while it is MASTER.
    pub(crate) fn objects_of(&self, router: RouterId) -> Option<ObjectSet> {
        let mut objects = self.routers.plan(&self.plan, router)?.objects.clone();
        // With IPv6 the kernel would otherwise choose a virtual IP as the source of any program's new connections.
        if self.leaving.kept.0.deprecated.contains(&router) {
            let leaving =
                HashSet::<_>::from_iter(self.kernel.leaving_addresses(Owner::Router(router)));
            let addresses = objects.addresses.iter_mut().map(|it| &mut it.kernel);
            for address in addresses.filter(|it| it.ip.is_ipv6() && leaving.contains(&it.ip)) {
                address.preferred_lft = 0;
            }
        }
        Some(objects)
    }

    fn leaving_and_host(&mut self) -> (&mut Leaving, View<'_>) {
        let Self { leaving, engine, kernel, devices, plan, routers, model, anycast, frame, .. } =
            self;
        (leaving, View { engine, kernel, devices, plan, routers, model, anycast, frame })
    }
}

/// Outputs.
impl Role {
    /// Returns whether there were any.
    fn carry_out_handover(&mut self) -> bool {
        let mut has_outputs = false;
        while let Some(output) = self.leaving.core.poll_output() {
            self.carry_out_one(output);
            has_outputs = true;
        }
        let now = self.now().mono;
        self.leaving.resets.carry_out(self.kernel.kernel(), now);
        has_outputs
    }

    fn carry_out_one(&mut self, output: Output<Client>) {
        match output {
            Output::Resign(routers) => self.resign_for_handover(&routers),
            Output::Cancelled(routers) => {
                for router in routers {
                    let text =
                        format!("the handover of {} was cancelled", self.router_name(router));
                    self.leaving.clients.note(router, &Reply::Error(text));
                }
            }
            Output::Reclaim { router, client } => {
                let (client, was_cancelled) = client.unzip();
                let was_handed_over = was_cancelled == Some(true)
                    || self.engine.router(router).is_some_and(|it| it.handed_over)
                    || self.engine.is_yielding(router);
                self.engine.handle(vrrp::Input::Reclaim { router }, self.now());
                if let Some((client, name)) = client {
                    let _ = client.try_send(clients::reclaimed(
                        &name,
                        &self.engine,
                        router,
                        was_handed_over,
                    ));
                }
            }
            Output::Stop { waited } => self.continue_stop(waited),
            Output::ExtendStop { resignation, exit } => {
                self.timers.stop = self.timers.stop.map(|at| at + resignation);
                self.frame.send(&FromRole::StopExtended { by: exit });
            }
            Output::ReleaseProxy { in_vain } => self.frame.handed_over(in_vain),
            Output::Preview { client: (client, _), preview, addresses } => {
                // Without a thread the client learns that there is no response.
                let _ = self.leaving.connections.run(move |_| {
                    let _ = client.try_send(match connections::by_port(&addresses) {
                        Ok(open) => Reply::Preview(Box::new(HandoverPreview { open, ..preview })),
                        Err(error) => {
                            Reply::Error(format!("cannot list the open connections: {error}"))
                        }
                    });
                    None
                });
            }
            Output::Reset { router, addresses, is_followed } => {
                let vmacs = self.devices.vmacs_of(router, &self.kernel).into_iter();
                let silent =
                    vmacs.filter(|_| is_followed).filter_map(|it| self.kernel.index_of(&it));
                let plan = self.routers.plan(&self.plan, router);
                let has_rules = plan.is_some_and(|it| !it.objects.rules.is_empty());
                self.leaving.resets.add(addresses, silent.collect(), has_rules);
            }
            Output::Remove(router) => {
                self.kernel.withdraw(Owner::Router(router));
                self.details.push((router, "removing"));
            }
            Output::Keep(kept) => self.keep_in_kernel(kept),
            Output::Close { id, addresses } => {
                self.leaving.closes.insert(id, Close::new(addresses));
                self.leaving.deferred.push(id);
            }
            Output::Spare { id, address } => {
                self.leaving.closes.get(&id).inspect(|it| it.spare(address));
            }
            Output::Survey(scopes) => self.start_survey(&scopes),
            Output::Send(message) => {
                self.leaving.outbox = Some(Message { name: self.node_name(), ..message });
                self.leaving.pass_to_console();
            }
            Output::Forward { message, acceptance, client } => {
                self.forward(message, Acceptance { name: self.node_name(), ..acceptance }, client);
            }
            Output::Outdated((client, _)) => {
                let _ =
                    client.try_send(Reply::Error("a later message has arrived first".to_owned()));
            }
            Output::EndForwarding(sender) => {
                // Without a thread there is no table.
                let _ = self.leaving.forwarding.run(move |tables| {
                    tables.remove(sender);
                    None
                });
            }
            Output::Save(drains, returning) => {
                self.store.update(|kept| (kept.drains, kept.departing) = (drains, returning));
            }
            Output::Event(event) => {
                let (kind, severity, subject) = event.class();
                self.frame.note(severity, subject, kind, event.to_string(), None);
            }
        }
    }

    fn resign_for_handover(&mut self, routers: &[RouterId]) {
        if let Some(&router) = routers.iter().find(|&&it| self.engine.config(it).is_some()) {
            self.engine.handle(vrrp::Input::Handover { router }, self.now());
        }
        // No event reports the result for a router that was preempted or removed since the command.
        for &router in routers {
            let reply = match self.engine.state(router) {
                Some(State::Backup) => {
                    Reply::Done(format!("{} is handed over", self.router_name(router)))
                }
                None => {
                    Reply::Error("a reload removed the instance during its handover".to_owned())
                }
                Some(_) => continue,
            };
            self.leaving.clients.note(router, &reply);
        }
    }

    fn keep_in_kernel(&mut self, kept: Kept) {
        let (before, _) = std::mem::replace(&mut self.leaving.kept, (kept.clone(), false));
        let [old, new] = [&before, &kept].map(|it| HashSet::<_>::from_iter(&it.deprecated));
        for &&router in old.symmetric_difference(&new) {
            if let Some(objects) = self.objects_of(router) {
                self.kernel.define(Owner::Router(router), objects);
            }
        }
        // The kernel would reset the successor's connections.
        let on_vmacs = kept.succeeded.iter().filter(|it| it.vmac.is_some());
        if self
            .firewall
            .set_drained(on_vmacs.map(|it| Closed { ip: it.ip, ifindex: it.vmac }).collect())
        {
            self.sync_firewall();
        }
        let leaving = &mut self.leaving;
        if !kept.offered.is_empty() && leaving.routes.is_none() && !leaving.awaits_routes {
            leaving.awaits_routes = true;
            let resumed = kept.drained.iter().map(|it| it.ip).collect();
            let create = move |_: &mut Worker| {
                Some(Report::DrainRoutes(DrainRoutes::create(&resumed).map(Box::new)))
            };
            if let Err(reason) = leaving.connections.run(create) {
                self.receive_report(Report::DrainRoutes(Err(reason)));
            }
        }
        self.apply_kept();
    }

    fn apply_kept(&mut self) {
        let Leaving { kept: (kept, is_applied), routes, connections, .. } = &mut self.leaving;
        let Some(it) = routes.as_mut().filter(|_| !*is_applied) else { return };
        // Addresses that have returned must be on their interfaces before their routes go.
        if self.kernel.has_work() && it.only_releases(&kept.drained) {
            return;
        }
        *is_applied = true;
        let result = it.keep(kept, &mut self.kernel);
        if let Some(routes) = routes.take_if(|_| kept.offered.is_empty() || result.is_err()) {
            // Without a thread it is dropped here.
            let _ = connections.run(move |_| {
                drop(routes);
                None
            });
        }
        if let Err(error) = result {
            self.feed_handover([Input::Interrupt(format!("cannot keep the addresses: {error}"))]);
        }
    }

    /// Starts the closes, unless addresses are being removed: nothing may be sent from a VMAC that has a successor.
    fn start_closes(&mut self) {
        let leaving = &mut self.leaving;
        if leaving.deferred.is_empty() || self.kernel.is_sending() {
            return;
        }
        let ids = std::mem::take(&mut leaving.deferred);
        let closes: Vec<_> = ids.iter().filter_map(|id| leaving.closes.get(id).cloned()).collect();
        let report = move |counts: Vec<u64>| {
            let results = ids.iter().zip(counts).map(|(&id, count)| Input::Closed { id, count });
            Report::Inputs(results.collect())
        };
        let (failure, nothing) = (report.clone(), vec![0; closes.len()]);
        if let Err(reason) =
            leaving.connections.run(move |_| Some(report(connections::close(&closes))))
        {
            log::warn!("cannot close connections: {reason}");
            self.receive_report(failure(nothing));
        }
    }

    fn start_survey(&mut self, scopes: &[Scope]) {
        // First, because the survey tells the proxies that those addresses stay.
        self.start_closes();
        let (leaving, host) = self.leaving_and_host();
        let (targets, site) = (host.targets(scopes), host.site(scopes.iter().map(|it| it.address)));
        let survey = move |worker: &mut Worker| {
            let result = worker.survey(&targets, &site);
            let result = result.map_err(|error| format!("cannot list TCP connections: {error}"));
            Some(Report::Inputs(vec![Input::Surveyed(result)]))
        };
        if let Err(reason) = leaving.connections.run(survey) {
            self.feed_handover([Input::Surveyed(Err(reason))]);
        }
    }

    fn forward(&mut self, message: Message, mut acceptance: Acceptance, client: Option<Client>) {
        let (leaving, host) = self.leaving_and_host();
        let paths = host.paths(&message.offers, &mut acceptance.refused);
        let failure = client.clone();
        let queued = leaving.forwarding.run(move |tables| {
            let addresses = tables.apply(&message, &paths, &mut acceptance);
            if let Some((client, _)) = client {
                let _ = client.try_send(Reply::DrainAcceptance(Box::new(acceptance)));
            }
            Some(Report::Inputs(vec![Input::Forwarding { sender: message.sender, addresses }]))
        });
        if let (Err(reason), Some((client, _))) = (queued, failure) {
            let _ = client.try_send(Reply::Error(reason));
        }
    }

    fn node_name(&self) -> String {
        self.frame.node(self.model.global.router_id.as_deref()).router_id
    }
}

fn nothing_to_hand_over(instance: &str) -> String {
    format!("{instance} is not MASTER on this node: there is nothing to hand over")
}
