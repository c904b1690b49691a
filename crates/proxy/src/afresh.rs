//! What a reload ends although no line of the file says so, since its reason has gone. HAProxy begins everything anew,
//! and administrators count on that.
//!
//! | file | what |
//! |---|---|
//! | this one | orders that keep servers from clients, and slow starts |
//! | `roles` | which servers the file takes away, or out of reserve |
//! | `routes` | which backends get other clients |
//! | `scripted` | orders of scripts |
//! | `warning` | the orders that stay |
//! | `moved` | sessions at a server's former address |
//! | `pools` | slots and queues that stay with the old file; when new servers get slots |
//! | `demoted`, `tables` | entries of stick tables: their servers, and their counts |

pub(crate) mod demoted;
mod moved;
pub(crate) mod pools;
mod roles;
mod routes;
pub(crate) mod scripted;
mod tables;
mod warning;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use balance::Time;
use balance::health::{Event, Health, Order};
use balance::select::{Member, Usable};
use haproxy_cfg::States;
use haproxy_cfg::model::server::Host;

pub(crate) use moved::{is_held_elsewhere, note_end, note_move};
use roles::{Reloaded, is_disabled};
pub(crate) use tables::{EndedRules, shares_table};
pub(crate) use warning::warn_of_orders;

use crate::api::origin::Subject;
use crate::build::is_service;
use crate::clock;
use crate::health::{follow_tracked, tell, with_tracked};
use crate::restore::sets_aside;
use crate::state::{ProxyState, ServerState, World, lock};

/// Who serves the clients of a backend.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Service {
    Nobody,
    Backups,
    Active,
}

impl Service {
    /// A server may still be in its pool for a moment although the one that it tracks is in maintenance: it does not count.
    fn of(world: &World, proxy: &ProxyState) -> Self {
        Self::without(world, proxy, &HashSet::new())
    }

    /// The same when the servers with these identities have left.
    fn without(world: &World, proxy: &ProxyState, leaving: &HashSet<usize>) -> Self {
        let members = proxy
            .servers
            .iter()
            .filter(|it| !leaving.contains(&it.identity()) && !tracks_maintained(world, it))
            .filter_map(|it| member(proxy, it));
        let serving = members.filter(|it| it.usable == Usable::Yes && it.weight > 0);
        serving
            .map(|it| if it.backup { Self::Backups } else { Self::Active })
            .max()
            .unwrap_or(Self::Nobody)
    }
}

/// No check of the configuration with this number has passed yet for these servers.
fn mark_untried(world: &World, generation: u64) {
    for server in backends(world).flat_map(|proxy| &proxy.servers) {
        server.checks.untried.store(generation, Ordering::Relaxed);
    }
}

/// The configuration before a reload. It is looked at before the next one is built, which takes over its pools.
pub(crate) struct Before<'a> {
    world: &'a World,
    /// By the name of the backend.
    services: HashMap<&'a str, Service>,
    /// When the reload began.
    ended: Time,
}

impl<'a> Before<'a> {
    pub(crate) fn of(world: &'a World) -> Self {
        // Its checks go on while the next one is built.
        mark_untried(world, world.generation + 1);
        let services =
            backends(world).map(|it| (&*it.config.name, Service::of(world, it))).collect();
        Self { world, services, ended: Time::from_millis(clock::tick()) }
    }

    /// Ends what does not fit the configuration that follows.
    pub(crate) fn give_way_to(self, world: &World) {
        let states = States::of(&world.config);
        mark_untried(world, world.generation);
        // Those that are to leave do so later, so that no backend is empty in between.
        follow_tracked(world, |server| !tracks_maintained(world, server));
        // All are found first: a server that comes back for one backend may stand in another.
        let needs = self.needs(world);
        for (proxy, needs) in &needs {
            let reloaded = Reloaded::of(self.world, world, proxy);
            for server in proxy.servers.iter().filter(|it| !is_saved(&states, proxy, it)) {
                lock(&server.health).hear_agent_afresh();
            }
            for server in recallable(&states, proxy) {
                if needs.every_server || reloaded.as_ref().is_some_and(|it| it.has_raised(server)) {
                    call_back(world, proxy, server);
                }
                if needs.every_server {
                    call_back_tracked(world, &states, server);
                }
            }
        }
        // Only now: those that track a server come back with it, wherever they stand.
        for (proxy, needs) in &needs {
            let since = if needs.full_weight { EVER } else { self.ended };
            for server in recallable(&states, proxy) {
                let since = if is_saved(&states, proxy, server) { self.ended } else { since };
                skip_slow_start(proxy, server, since);
            }
        }
    }

    /// What each backend of the configuration that follows needs.
    fn needs<'b>(&self, world: &'b World) -> Vec<(&'b ProxyState, Needs)> {
        let is_starting = |it: &Arc<ServerState>| lock(&it.health).throttle(self.ended) < 100;
        let weak = backends(world).filter(|it| {
            Service::of(world, it) < Service::Active || it.servers.iter().any(is_starting)
        });
        let weak = weak.map(|it| &*it.config.name).collect();
        let wanted = routes::wanted(&self.world.config, &world.config, &weak);
        let needs = |proxy: &ProxyState| {
            let name = &*proxy.config.name;
            let (service, is_wanted) = (Service::of(world, proxy), wanted.contains(name));
            let reloaded = Reloaded::of(self.world, world, proxy);
            let is_worse = self.services.get(name).is_some_and(|before| service < *before);
            // Checks go on meanwhile: a server that they take down is not taken by the file.
            let has_lost = is_worse && reloaded.as_ref().is_some_and(|it| !it.offers_the_same());
            Needs {
                every_server: has_lost || is_wanted && service < Service::Active,
                full_weight: is_wanted || reloaded.is_some_and(|it| it.has_retired()),
            }
        };
        backends(world).map(|proxy| (proxy, needs(proxy))).collect()
    }
}

/// What a backend needs after a reload, so that its clients get no 503.
struct Needs {
    /// Also those that orders keep out: it has lost the last one that served, or gets other clients while no active one does.
    every_server: bool,
    /// No slow start: its servers may have to take all at once, since others are gone or other clients come.
    full_weight: bool,
}

/// A time before all slow starts.
const EVER: Time = Time::from_millis(0);

/// The worker before, which has `told` its states, may have had servers of `add server`. Where only they served, those of
/// the file come back, as at a reload.
pub(crate) fn replace_lost(world: &World, told: Option<&str>) {
    let Some(told) = told else { return };
    let states = States::of(&world.config);
    let told = States::parse(told);
    let lost = told.serving().filter_map(|([backend, name], is_backup)| {
        let proxy = world.backend(backend).filter(|it| it.server(name).is_none())?;
        let had = if is_backup { Service::Backups } else { Service::Active };
        Some((backend, proxy, had))
    });
    // All are found first, as there.
    let missed = lost.filter(|(_, proxy, had)| Service::of(world, proxy) < *had);
    let missed: HashSet<_> = missed.map(|(backend, ..)| backend).collect();
    for proxy in backends(world).filter(|it| missed.contains(&*it.config.name)) {
        call_back_all(world, &states, proxy);
    }
}

/// Applies `news` to servers of a backend. Where these take the last one that served, or the last active one, orders for
/// the others end: a state file may be from the middle of a rolling deployment. Who `leaves` does so last, so that the
/// backend is not empty in between.
pub(crate) fn make_up_for<T>(
    world: &World,
    states: &States<'_>,
    proxy: &ProxyState,
    news: &[(&ServerState, T)],
    leaves: impl Fn(&ServerState, &T) -> bool,
    apply: impl Fn(&ServerState, &T),
) {
    if news.is_empty() {
        return;
    }
    let before = Service::of(world, proxy);
    let (mut last, mut leaving) = (Vec::new(), HashSet::new());
    for (server, what) in news {
        if leaves(server, what) {
            leaving.insert(server.identity());
            last.push((*server, what));
        } else {
            apply(server, what);
        }
    }
    if Service::without(world, proxy, &leaving) < before {
        call_back_all(world, states, proxy);
    }
    for (server, what) in last {
        apply(server, what);
    }
    // Those that track them may have left too.
    if Service::of(world, proxy) < before {
        call_back_all(world, states, proxy);
    }
}

/// Its servers come back with all of their weight, as far as the state file allows it.
fn call_back_all(world: &World, states: &States<'_>, proxy: &ProxyState) {
    for server in recallable(states, proxy) {
        call_back(world, proxy, server);
        call_back_tracked(world, states, server);
        skip_slow_start(proxy, server, EVER);
    }
}

/// Those that have servers and are not `disabled`.
fn backends(world: &World) -> impl Iterator<Item = &ProxyState> {
    world.proxies.iter().map(|it| &**it).filter(|it| !it.config.disabled && !it.servers.is_empty())
}

/// The servers whose orders may end.
fn recallable<'a>(
    states: &'a States<'_>,
    proxy: &'a ProxyState,
) -> impl Iterator<Item = &'a ServerState> {
    proxy.servers.iter().map(|it| &**it).filter(move |it| !is_saved_aside(states, proxy, it))
}

/// Whether a state file sets it aside. One that was written before an order is no reason for that to last.
fn is_saved_aside(states: &States<'_>, proxy: &ProxyState, server: &ServerState) -> bool {
    states.line(&proxy.config.name, &server.config.name).is_some_and(sets_aside)
}

/// Whether a state file has a line for it. Who has one wants states to last.
fn is_saved(states: &States<'_>, proxy: &ProxyState, server: &ServerState) -> bool {
    states.line(&proxy.config.name, &server.config.name).is_some()
}

/// Whether a server that it tracks is in maintenance, by the file or by an order.
fn tracks_maintained(world: &World, server: &ServerState) -> bool {
    with_tracked(world, server).skip(1).any(|it| lock(&it.health).is_maintained())
}

/// Whether its weight is 0, and neither an agent nor SRV records will give it another one.
pub(crate) fn is_emptied(proxy: &ProxyState, server: &ServerState) -> bool {
    let config = &server.config;
    let has_records = matches!(&config.address.host, Host::Name(name, _) if is_service(name));
    // Many agents never tell a weight.
    let by_agent = lock(&server.health).is_emptied_by_agent();
    !by_agent && !has_records && member(proxy, server).is_some_and(|it| it.weight == 0)
}

fn member(proxy: &ProxyState, server: &ServerState) -> Option<Member> {
    let pool = lock(&proxy.pool);
    pool.member(proxy.place(&pool, server)?).copied()
}

/// The file counts on a server that an operator may have set aside: it says so, has taken away the last one that served,
/// or sends clients where none does.
fn call_back(world: &World, proxy: &ProxyState, server: &ServerState) {
    if is_emptied(proxy, server) {
        server.checks.origins.overrule(Subject::Weight, world.loaded, || {
            let mut pool = lock(&proxy.pool);
            if let Some(at) = proxy.place(&pool, server) {
                pool.set_weight(at, server.config.weight);
            }
        });
        proxy.serve_queue();
    }
    end_orders(world, proxy, server);
}

/// The same for the servers that it tracks: an order for these keeps it out too. Their weights do not, and no order
/// matters if the file keeps it out.
fn call_back_tracked(world: &World, states: &States<'_>, server: &ServerState) {
    if is_disabled(world, server) {
        return;
    }
    let Some((proxy, tracked)) = world.tracked_by(server) else { return };
    // Orders in a backend that is `disabled` keep nobody out. A chain without an end is refused with its file.
    if !proxy.config.disabled && !is_saved_aside(states, proxy, tracked) {
        end_orders(world, proxy, tracked);
        call_back_tracked(world, states, tracked);
    }
}

/// Ends what operators have ordered for its health. What the scripts of this file have ordered stays.
fn end_orders(world: &World, proxy: &ProxyState, server: &ServerState) {
    let order_if = |is_due: fn(&Health) -> bool, order| {
        let is_due = is_due(&lock(&server.health));
        if is_due {
            server.checks.origins.overrule(Subject::of(order), world.loaded, || {
                tell(world, proxy, server, Event::Order(order), None);
            });
        }
    };
    order_if(Health::is_set_aside, Order::Ready);
    order_if(Health::is_stranded, Order::Up);
    lock(&server.health).doubt_unchecked();
    order_if(Health::is_unchecked, Order::Check(true));
}

/// A server that has come into service `since` then has all of its weight and `maxconn`.
fn skip_slow_start(proxy: &ProxyState, server: &ServerState, since: Time) {
    if !lock(&server.health).skip_slow_start(since) {
        return;
    }
    let mut pool = lock(&proxy.pool);
    if let Some(place) = proxy.place(&pool, server) {
        pool.set_throttle(place, 100);
    }
    drop(pool);
    proxy.serve_queue();
}
