//! Orders of scripts end with these: whoever takes a script away, or corrects it, knows nothing of what it has set.

use std::sync::atomic::Ordering;

use balance::Time;
use balance::health::Order;
use haproxy_cfg::States;

use super::{backends, make_up_for, skip_slow_start};
use crate::api::origin::Subject;
use crate::build::first_address;
use crate::health::order_by_reload;
use crate::listen::Listeners;
use crate::restore::{has_agent_off, has_checks_off, is_up, saved_state, saved_weight};
use crate::state::{ProxyState, ServerState, World, lock};
use crate::{accept, clock};

/// Takes no new orders from former scripts, unless they are the same. Returns whether their orders are to end.
pub(crate) fn dismiss(world: &World, before: &World) -> bool {
    let global = &world.config.global;
    // The same scripts would order the same, but later: a replica that they keep out would get clients meanwhile.
    if global.scripts.is_some() && global.lua_digests == before.config.global.lua_digests {
        return false;
    }
    for proxy in &world.proxies {
        proxy.origins.dismiss(world.loaded);
        for server in &proxy.servers {
            server.checks.origins.dismiss(world.loaded);
        }
    }
    true
}

/// What former scripts have set becomes what the file says, or a state file. The new ones have given their first orders
/// by now, so what they repeat is never interrupted.
pub(crate) fn end_orders(world: &World, listeners: &Listeners) {
    let (states, began) = (States::of(&world.config), Time::from_millis(clock::tick()));
    let mut has_ended = false;
    for proxy in backends(world) {
        let mut left = Vec::new();
        for server in &proxy.servers {
            let subjects = server.checks.origins.left();
            // A script that has looked at it may have found nothing to change.
            if server.checks.read_by_scripts.load(Ordering::Relaxed) <= world.loaded {
                let line = states.line(&proxy.config.name, &server.config.name);
                let all = subjects.into_iter().map(|subject| Left { subject, line });
                let ending =
                    all.filter(|it| !(it.takes_out(server) && looks_filled(world, server)));
                left.extend(ending.map(|it| (&**server, it)));
            }
        }
        has_ended |= !left.is_empty();
        make_up_for(
            world,
            &states,
            proxy,
            &left,
            |server, it| it.takes_out(server),
            |server, it| it.end(world, proxy, server),
        );
    }
    if has_ended {
        // Also those that track them.
        for proxy in backends(world) {
            for server in &proxy.servers {
                skip_slow_start(proxy, server, began);
            }
        }
    }
    for front in &world.proxies {
        for subject in front.origins.left() {
            front.origins.end(subject, true, || {
                if accept::pause(front, world, listeners, false) {
                    world.process.watchers.tell();
                    world.log_pause(front, false);
                    world.process.events.tell_pause(front, false);
                }
            });
        }
    }
}

/// Whether it has kept an address that an order gave it. A script that finds this there will not enable it once more.
fn looks_filled(world: &World, server: &ServerState) -> bool {
    world.config.global.scripts.is_some()
        && server.config.resolvers.is_none()
        && server.address() != first_address(&server.config)
}

/// An order that a former script has left with a server.
struct Left<'a> {
    subject: Subject,
    /// The server's line in a state file.
    line: Option<&'a [&'a str]>,
}

impl Left<'_> {
    /// What the server would begin with.
    fn state(&self, server: &ServerState) -> Order {
        let of_file = if server.config.disabled { Order::Maintain } else { Order::Ready };
        self.line.and_then(|line| saved_state(&server.config, line)).unwrap_or(of_file)
    }

    /// Likewise.
    fn weight(&self, server: &ServerState) -> u32 {
        self.line
            .and_then(|line| saved_weight(&server.config, line))
            .unwrap_or(server.config.weight)
    }

    /// Whether the server gets no clients without it.
    fn takes_out(&self, server: &ServerState) -> bool {
        match self.subject {
            Subject::State => self.state(server) != Order::Ready,
            Subject::Weight => self.weight(server) == 0,
            _ => false,
        }
    }

    fn end(&self, world: &World, proxy: &ProxyState, server: &ServerState) {
        // What a state file keeps ends with that file.
        let is_final = self.line.is_none();
        server.checks.origins.end(self.subject, is_final, || self.undo(world, proxy, server));
    }

    fn undo(&self, world: &World, proxy: &ProxyState, server: &ServerState) {
        let config = &server.config;
        let health = lock(&server.health).clone();
        let give = |order| order_by_reload(world, proxy, server, order);
        let is_stranded = health.is_stranded() && self.line.is_none_or(is_up);
        match self.subject {
            Subject::State => {
                let order = self.state(server);
                // What its agent has said since then stays.
                if order != Order::Ready || config.disabled || health.is_set_aside() {
                    give(order);
                }
            }
            Subject::Weight | Subject::MaxConnections => {
                let mut pool = lock(&proxy.pool);
                let Some(place) = proxy.place(&pool, server) else { return };
                if self.subject == Subject::MaxConnections {
                    pool.set_maxconn(place, config.maxconn.max(config.minconn));
                } else if !health.is_emptied_by_agent() {
                    pool.set_weight(place, self.weight(server));
                }
                drop(pool);
                proxy.serve_queue();
            }
            // Otherwise the next check or answer decides.
            Subject::Health if is_stranded => give(Order::Up),
            Subject::Checks if health.is_unchecked() && !self.line.is_some_and(has_checks_off) => {
                if is_stranded {
                    give(Order::Up);
                }
                lock(&server.health).doubt_unchecked();
                give(Order::Check(true));
            }
            Subject::Agent if !self.line.is_some_and(has_agent_off) => give(Order::Agent(true)),
            Subject::Health | Subject::Checks | Subject::Agent => {}
        }
    }
}
