//! Addresses that leave this node: the [`handover`] core, and the state for executing its outputs.
//!
//! | what | where |
//! |---|---|
//! | the information that the core reads | `host` |
//! | operators who wait for a handover | `clients` |
//! | listing, moving and closing connections | `connections`, `resets` |
//! | the kernel state of a node that drains | `routes` |
//! | the rules of a node that forwards | `forwarding` |
//!
//! Blocking work runs on two [threads](thread): one for this node's connections, and one for forwarding.

mod clients;
mod connections;
mod forwarding;
mod host;
mod resets;
mod routes;
mod thread;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use control::api::Reply;
use control::drain::HandoverPreview;
use control::drain::exchange::Message;
use control::snapshot::Instance;
use handover::{Handover, Input, Kept, Output, Proof, SavedDrains, Scope};
use keepalived_conf::model::Model;
use netlink::nftables::Closed;
use role::Frame;
use sys::event_loop::Waker;
use vrrp::{Engine, Event, Now, RouterId, State, Time};

use self::clients::Clients;
use self::connections::{Close, Worker};
use self::forwarding::Tables;
pub(crate) use self::host::HostView;
use self::resets::Resets;
use self::routes::DrainRoutes;
use self::thread::Thread;
use crate::kernel::{KernelState, ObjectSet, Owner};
use crate::plan::needs_proxy;
use crate::view::View;

/// Sends the reply to a request.
pub(crate) type Sender = SyncSender<Reply>;
/// A sender, and the instance or sync group that its request names.
pub(crate) type Client = (Sender, String);

pub(crate) struct Leaving {
    core: Handover<Client>,
    clients: Clients,
    /// The last [`Output::Keep`], and whether `routes` reflects it.
    kept: Kept,
    is_applied: bool,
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

pub(crate) enum Report {
    /// The result of [`Leaving::create_routes`].
    Routes(Result<Box<DrainRoutes>, String>),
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
            kept: Kept::default(),
            is_applied: true,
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

    /// Continues the drains of an earlier process. Its routes are gone, so packets are lost until they are back.
    pub(crate) fn resume(
        &mut self,
        drains: Option<SavedDrains>,
        departing: Vec<String>,
        engine: &Engine,
    ) {
        self.core.resume(drains, departing, engine);
    }

    pub(crate) fn handle(
        &mut self,
        inputs: impl IntoIterator<Item = Input<Client>>,
        host: &HostView<'_>,
    ) {
        let now = host.view.now();
        for input in inputs {
            if let Input::Closed { id, .. } = &input {
                self.closes.remove(id);
            }
            self.core.handle(input, host, now);
        }
    }

    pub(crate) fn handle_timeout(&mut self, host: &HostView<'_>) {
        self.core.handle_timeout(host, host.view.now());
    }

    /// Read-only access, for queries.
    pub(crate) fn core(&self) -> &Handover<Client> {
        &self.core
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output<Client>> {
        self.core.poll_output()
    }

    /// Executes an output, unless it needs the engine, the kernel or the store.
    pub(crate) fn execute(
        &mut self,
        output: Output<Client>,
        host: &HostView<'_>,
        frame: &mut Frame,
    ) {
        let view = host.view;
        let node_name = || frame.node(view.model.global.router_id.as_deref()).router_id;
        match output {
            Output::Cancelled(routers) => {
                for router in routers {
                    let text =
                        format!("the handover of {} was cancelled", view.router_name(router));
                    self.clients.note(router, &Reply::Error(text));
                }
            }
            Output::ReleaseProxy { is_still_master: in_vain } => frame.handed_over(in_vain),
            Output::Preview { client: (client, _), preview, addresses } => {
                // Without a thread the sender is dropped, which the client notices.
                self.connections.run_detached(move |_| {
                    let _ = client.try_send(match connections::by_port(&addresses) {
                        Ok(open) => Reply::Preview(Box::new(HandoverPreview { open, ..preview })),
                        Err(why) => {
                            Reply::Error(format!("cannot list the open connections: {why}"))
                        }
                    });
                });
            }
            Output::Reset { router, addresses, is_followed } => {
                let vmacs = host.devices.vmacs_of(router, view.kernel).into_iter();
                let silent =
                    vmacs.filter(|_| is_followed).filter_map(|it| view.kernel.index_of(&it));
                let has_rules = view.router(router).is_some_and(|it| !it.objects.rules.is_empty());
                self.resets.add(addresses, silent.collect(), has_rules);
            }
            Output::Close { id, addresses } => {
                self.closes.insert(id, Close::new(addresses));
                self.deferred.push(id);
            }
            Output::Spare { id, address } => {
                self.closes.get(&id).inspect(|it| it.spare(address));
            }
            Output::Send(message) => {
                self.outbox = Some(Message { name: node_name(), ..message });
                self.pass_to_console();
            }
            Output::Forward { message, mut acceptance, client } => {
                acceptance.name = node_name();
                let paths = host.paths(&message.offers, &mut acceptance.refused);
                let failure = client.clone();
                let queued = self.forwarding.run(move |tables| {
                    let addresses = tables.apply(&message, &paths, &mut acceptance);
                    if let Some((client, _)) = client {
                        let _ = client.try_send(Reply::DrainAcceptance(Box::new(acceptance)));
                    }
                    Some(Report::Inputs(vec![Input::Forwarding {
                        sender: message.sender,
                        addresses,
                    }]))
                });
                if let (Err(reason), Some((client, _))) = (queued, failure) {
                    let _ = client.try_send(Reply::Error(reason));
                }
            }
            Output::Outdated((client, _)) => {
                let _ = client.try_send(Reply::Error("a later message has arrived first".into()));
            }
            // Without a thread there is no table.
            Output::EndForwarding(id) => self.forwarding.run_detached(move |it| it.remove(id)),
            Output::Event(event) => {
                let (kind, severity, subject) = event.class();
                frame.record_event(severity, subject, kind, event.to_string(), None);
            }
            Output::Resign(_)
            | Output::Reclaim { .. }
            | Output::Stop { .. }
            | Output::ExtendStop { .. }
            | Output::Remove(_)
            | Output::Keep(_)
            | Output::Survey(_)
            | Output::Save(..) => {
                unreachable!("the role executes these outputs")
            }
        }
    }

    pub(crate) fn next_report(&self) -> Option<Report> {
        self.connections.next_report().or_else(|| self.forwarding.next_report())
    }

    /// Adds the drains and the forwarding to an instance's status.
    pub(crate) fn report(&self, instance: &mut Instance, view: View<'_>, now: Time) {
        let Some(router) = view.router_id(&instance.name) else { return };
        instance.drain = self.core.drain(router, now);
        instance.last_drain = self.core.outcome(router).cloned();
        if view.engine.holds(router) {
            let held = view.kernel.held_addresses(Owner::Router(router)).map(|it| it.ip);
            instance.forwarding = self.core.forwarding(&held.collect::<Vec<_>>(), now);
        }
    }

    /// Checks a `standfast handover` before the core gets it. `Ok(None)`: the client waits for the result.
    pub(crate) fn accept(
        &mut self,
        router: RouterId,
        (client, name): Client,
        deadline: Option<Duration>,
        view: View<'_>,
        frame: &Frame,
    ) -> Result<Option<Reply>, String> {
        let (engine, now) = (view.engine, view.now());
        let mut members = engine.members(router);
        if engine.is_handed_over(router) {
            // A client repeats its request if an upgrade has disconnected it.
            return Ok(Some(clients::repeated(&name, router, &engine.snapshot(now))));
        }
        if engine.state(router) != Some(State::Master) {
            // It may drain after a preemption.
            let is_draining = members.iter().any(|&it| self.core.drain(it, now.mono).is_some());
            return match deadline.is_some() && is_draining {
                true => Ok(Some(Reply::Done(format!("the drain of {name} has a new deadline")))),
                false => Err(not_master(&name)),
            };
        }
        if frame.is_stopping() {
            return Err("this node is stopping and is handing everything over".to_owned());
        }
        members.retain(|&it| engine.state(it) == Some(State::Master));
        self.clients.wait(members, client);
        Ok(None)
    }

    /// Records an engine event that may end a handover.
    pub(crate) fn handle_event(&mut self, event: &Event, engine: &Engine) {
        self.clients.follow(event, || engine.router(event.router?));
    }

    /// Replies to the clients whose handover is complete.
    pub(crate) fn reply_to_clients(&mut self) {
        self.clients.reply_unless(|router| self.core.is_undecided(router));
    }

    /// Executes [`Output::Resign`].
    pub(crate) fn resign(&mut self, routers: &[RouterId], engine: &mut Engine, now: Now) {
        if let Some(&router) = routers.iter().find(|&&it| engine.config(it).is_some()) {
            engine.handle(vrrp::Input::Handover { router }, now);
        }
        // No event reports the result for a router that was preempted or removed since the command.
        for &router in routers {
            let reply = match engine.config(router).zip(engine.state(router)) {
                Some((config, State::Backup)) => {
                    Reply::Done(format!("{} is handed over", config.name))
                }
                Some(_) => continue,
                None => {
                    Reply::Error("a reload removed the instance during its handover".to_owned())
                }
            };
            self.clients.note(router, &reply);
        }
    }

    /// The console waits for the next message to other nodes.
    pub(crate) fn fetch(&mut self, console: Sender) {
        self.fetcher = Some(console);
        self.pass_to_console();
    }

    fn pass_to_console(&mut self) {
        if let Some(message) = &self.outbox
            && let Some(fetcher) = self.fetcher.take()
            // Otherwise the console's request has timed out, and it will repeat it.
            && fetcher.try_send(Reply::DrainMessage(Box::new(message.clone()))).is_ok()
        {
            self.outbox = None;
        }
    }

    /// The objects that a router holds while it is MASTER.
    pub(crate) fn objects_of(&self, router: RouterId, view: View<'_>) -> Option<ObjectSet> {
        let mut objects = view.router(router)?.objects.clone();
        // With IPv6 the kernel would otherwise choose a virtual IP as the source of any program's new connections.
        if self.kept.deprecated.contains(&router) {
            let leaving =
                HashSet::<_>::from_iter(view.kernel.leaving_addresses(Owner::Router(router)));
            let addresses = objects.addresses.iter_mut().map(|it| &mut it.kernel);
            for address in addresses.filter(|it| it.ip.is_ipv6() && leaving.contains(&it.ip)) {
                address.preferred_lft = 0;
            }
        }
        Some(objects)
    }

    /// Records an [`Output::Keep`]. Returns the routers for which [`Self::objects_of`] has changed.
    pub(crate) fn set_kept(&mut self, kept: Kept) -> Vec<RouterId> {
        let before = std::mem::replace(&mut self.kept, kept);
        self.is_applied = false;
        let [old, new] = [&before, &self.kept].map(|it| HashSet::<_>::from_iter(&it.deprecated));
        old.symmetric_difference(&new).map(|&&router| router).collect()
    }

    /// The addresses that the firewall must block on VMACs, or the kernel would reset the successor's connections.
    pub(crate) fn blocked_on_vmacs(&self) -> BTreeSet<Closed> {
        let on_vmacs = self.kept.succeeded.iter().filter(|it| it.vmac.is_some());
        on_vmacs.map(|it| Closed { ip: it.ip, ifindex: it.vmac }).collect()
    }

    /// Starts to create the [`DrainRoutes`] if they are needed. Returns the report if that fails immediately.
    pub(crate) fn create_routes(&mut self) -> Option<Report> {
        if self.kept.offered.is_empty() || self.routes.is_some() || self.awaits_routes {
            return None;
        }
        self.awaits_routes = true;
        let resumed = self.kept.drained.iter().map(|it| it.ip).collect();
        let create =
            move |_: &mut Worker| Some(Report::Routes(DrainRoutes::create(&resumed).map(Box::new)));
        self.connections.run(create).err().map(|reason| Report::Routes(Err(reason)))
    }

    /// Ends the wait for [`Self::create_routes`]; `None` if it has failed.
    pub(crate) fn set_routes(&mut self, routes: Option<DrainRoutes>) {
        self.awaits_routes = false;
        if routes.is_some() {
            (self.routes, self.is_applied) = (routes, false);
        }
    }

    /// Applies the last [`Output::Keep`] to the routes, if that is needed and possible.
    pub(crate) fn apply_routes(&mut self, kernel: &mut KernelState) -> Result<(), String> {
        let Some(routes) = self.routes.as_mut().filter(|_| !self.is_applied) else { return Ok(()) };
        // Addresses that have returned must be on their interfaces before their routes are removed.
        if kernel.has_work() && routes.only_releases(&self.kept.drained) {
            return Ok(());
        }
        self.is_applied = true;
        let result = routes.keep(&self.kept, kernel);
        if let Some(routes) =
            self.routes.take_if(|_| self.kept.offered.is_empty() || result.is_err())
        {
            // Without a thread it is dropped here.
            self.connections.run_detached(move |_| drop(routes));
        }
        result.map_err(|error| format!("cannot keep the addresses: {error}"))
    }

    /// How far another node's probes with this token got, for each offered address.
    pub(crate) fn proofs(&mut self, token: u64) -> HashMap<IpAddr, Proof> {
        self.routes.as_mut().map(|it| it.proofs(&self.kept.offered, token)).unwrap_or_default()
    }

    /// Resets the connections that [`Output::Reset`] has queued.
    pub(crate) fn reset_connections(&mut self, kernel: &mut KernelState, now: Time) {
        self.resets.run(kernel.kernel(), now);
    }

    /// Starts the queued closes, unless addresses are being removed: nothing may be sent from a VMAC that has a
    /// successor. Returns the report if that fails immediately.
    pub(crate) fn start_closes(&mut self, kernel: &KernelState) -> Option<Report> {
        if self.deferred.is_empty() || kernel.is_sending() {
            return None;
        }
        let ids = std::mem::take(&mut self.deferred);
        let closes: Vec<_> = ids.iter().filter_map(|id| self.closes.get(id).cloned()).collect();
        let report = move |counts: Vec<u64>| {
            let results = ids.iter().zip(counts).map(|(&id, count)| Input::Closed { id, count });
            Report::Inputs(results.collect())
        };
        let failure = report(vec![0; closes.len()]);
        let reason =
            self.connections.run(move |_| Some(report(connections::close(&closes)))).err()?;
        log::warn!("cannot close connections: {reason}");
        Some(failure)
    }

    /// Executes [`Output::Survey`]. Returns the report if that fails immediately.
    pub(crate) fn start_survey(&mut self, scopes: &[Scope], host: &HostView<'_>) -> Option<Report> {
        let (targets, site) = (host.targets(scopes), host.site(scopes.iter().map(|it| it.address)));
        let report = |result| Report::Inputs(vec![Input::Surveyed(result)]);
        let survey = move |worker: &mut Worker| {
            let result = worker.survey(&targets, &site);
            Some(report(result.map_err(|error| format!("cannot list TCP connections: {error}"))))
        };
        self.connections.run(survey).err().map(|reason| report(Err(reason)))
    }
}

/// Executes [`Output::Reclaim`]. The client comes with whether its request has cancelled a handover.
pub(crate) fn reclaim(
    router: RouterId,
    client: Option<(Client, bool)>,
    engine: &mut Engine,
    now: Now,
) {
    let was_handed_over =
        engine.router(router).is_some_and(|it| it.handed_over) || engine.is_yielding(router);
    engine.handle(vrrp::Input::Reclaim { router }, now);
    if let Some(((client, name), was_cancelled)) = client {
        let reply = clients::reclaimed(&name, engine, router, was_cancelled || was_handed_over);
        let _ = client.try_send(reply);
    }
}

/// The routers that need these parts of a proxy, directly or through their sync group.
pub(crate) fn proxy_dependents(parts: &[String], model: &Model, engine: &Engine) -> Vec<RouterId> {
    let dependents = model.vrrp.iter().filter(|instance| {
        let group = model.sync_groups.iter().find(|it| it.members.contains(&instance.name));
        needs_proxy(&instance.tracks, parts)
            || group.is_some_and(|it| needs_proxy(&it.tracks, parts))
    });
    dependents.filter_map(|it| engine.find(&it.name)).collect()
}

/// The error for a handover of an instance that is not MASTER.
pub(crate) fn not_master(instance: &str) -> String {
    format!("{instance} is not MASTER on this node: there is nothing to hand over")
}
