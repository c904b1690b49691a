//! Moves a kept client connection to a newer generation, if a new connection would have started the same way there.

use std::sync::Arc;

use haproxy_cfg::model::action::{Action, Rule};
use haproxy_cfg::model::{Config, Proxy};
use http::h2::Role;
use sample::record::UniqueId;
use sample::variables::Scope;
use sample::{Condition, Needs};

use super::conditions::{Received, holds};
use super::{Transaction, unique_id};
use crate::state::{ProxyState, World};

impl Transaction {
    /// Goes over to the configuration that is in force now, for the next request of a connection that
    /// stands. `false`: that request is the last one, as the frontend is gone, has lost our socket, would not let
    /// this client in, would count it in other tables, or asks more or less in a handshake than it did of this one.
    pub fn renew(&mut self) -> bool {
        let Some(world) = self.world.process.newer(&self.world) else { return true };
        self.variables.get_mut().refresh();
        let Some(front) = self.front_in(&world) else { return false };
        self.client.listener = self.socket_in(&front).unwrap_or(self.client.listener);
        if let Some(socket) = front.listening.iter().find(|it| it.id == self.client.listener) {
            self.client.listener_name.clone_from(&socket.name);
        }
        self.captured_request = vec![None; front.config.captured_request.len()];
        self.captured_response = vec![None; front.config.captured_response.len()];
        if !matches!(self.record.unique_id.get_mut(), UniqueId::Made(_)) {
            self.record.unique_id = unique_id(&front);
        }
        if let Some(served) = &self.served {
            served.goes_by(world.generation);
        }
        if world.loaded != self.world.loaded {
            // What streams under way set by the old rules is not for the new ones.
            self.variables.replace_with(|it| it.detached());
            self.tracked.move_to(&self.world, &world);
        }
        self.front = front;
        self.world = world;
        true
    }

    /// Our frontend in a newer configuration, if this connection can [go over](Self::renew) to it.
    pub(crate) fn front_in(&mut self, world: &World) -> Option<Arc<ProxyState>> {
        let place = world.frontends.get(&self.front.config.name);
        let front = place.map(|place| Arc::clone(&world.proxies[*place]));
        let plain = self.client.tls.is_none();
        front.filter(|front| {
            front.config.mode == self.front.config.mode
                && self.leads_to(front)
                && sets_up_alike(&self.world.config, &world.config)
                && (world.loaded == self.world.loaded
                    || !self.world.is_own_tunnel(&self.front, &self.client))
                && (world.loaded == self.world.loaded || !self.would_begin_otherwise(&front.config))
                && counted_in(front, world).eq(counted_in(&self.front, &self.world))
                && (plain || Arc::ptr_eq(&front.demands, &self.front.demands))
        })
    }

    /// The number of our socket in a newer frontend. Sockets are numbered by their place, which may be another one.
    fn socket_in(&self, front: &ProxyState) -> Option<u32> {
        let old = self.front.listening.iter().find(|it| it.id == self.client.listener)?;
        let same = front.listening.iter().filter(|it| it.is_like(old));
        same.min_by_key(|it| (it.name != old.name, it.id != old.id)).map(|it| it.id)
    }

    /// Whether new clients of our socket come to this frontend. If not, a connection that is kept would go on with other
    /// rules than theirs for as long as it likes.
    fn leads_to(&self, front: &ProxyState) -> bool {
        let has_socket = self.front.listening.iter().any(|it| it.id == self.client.listener);
        (!has_socket || self.socket_in(front).is_some()) && !front.config.disabled
    }

    /// Whether the frontend has changed, and rejects this client now, expects another header, tracks it otherwise or
    /// might give it other variables or addresses: who is banned by a reload must not go on over a connection that it
    /// keeps, and rules must not miss what they count on.
    fn would_begin_otherwise(&mut self, front: &Arc<Proxy>) -> bool {
        let before = Arc::clone(&self.front.config);
        if Arc::ptr_eq(front, &before) {
            return false;
        }
        // First: a condition that counts or bans must not be evaluated for the same connection again.
        if sets_early(front) || sets_early(&before) {
            return true;
        }
        let differ = |new, old, txn: &Self| {
            would_reject(new, txn)
                || would_expect(new, txn) != would_expect(old, txn)
                || would_track(new, txn).ne(would_track(old, txn))
        };
        // Rules of the connection come before a PROXY header: they judge who has sent it, not whom it names.
        let named = (self.client.source, self.client.destination);
        (self.client.source, self.client.destination) = self.client.ends();
        let for_sender = differ(&front.connection_rules, &before.connection_rules, self);
        // Those of the session come before a request's `set-src`.
        (self.client.source, self.client.destination) = self.session_ends.unwrap_or(named);
        let for_client = differ(&front.session_rules, &before.session_rules, self);
        (self.client.source, self.client.destination) = named;
        for_sender
            || for_client
            // The old rules have made them: a login, or the name of a backend.
            || self.variables.get_mut().iter().any(|(name, _)| name.scope == Scope::Session)
    }
}

/// Whether a connection that began `before` has what it would get `now`: its settings of HTTP/2, and what is noted
/// only where an expression asks for it.
fn sets_up_alike(before: &Config, now: &Config) -> bool {
    let settings =
        |config: &Config| proxy_transport::mux::settings(&config.global.tune, Role::Server);
    before.global.tune.buffer == now.global.tune.buffer
        && settings(before) == settings(now)
        && before.needs.contains(now.needs & (Needs::SOCKET | Needs::KEYS))
}

/// Whether a list of `tcp-request connection` or `session` would end this connection if it came now. No action is run.
fn would_reject(rules: &[Rule], txn: &Transaction) -> bool {
    rejecting(rules, txn).next().is_some()
}

/// Likewise, but not by a rule that would have ended it in the `old` list too. That one has let it in: it is a limit for
/// newcomers, which this connection itself may have filled. A list of addresses is none: `add acl` has changed it since.
pub(crate) fn would_ban(new: &[Rule], old: &[Rule], txn: &Transaction) -> bool {
    let limits: Vec<_> = rejecting(old, txn).collect();
    let is_listed = |it: &Condition| it.holds_by_addresses(&Received::default().inputs(txn));
    rejecting(new, txn).any(|it| it.is_some_and(is_listed) || !limits.contains(&it))
}

/// The conditions of all rules that would end this connection, up to the first `accept` that holds.
/// One that has an effect is not evaluated again: it has let the connection in.
fn rejecting<'a>(
    rules: &'a [Rule],
    txn: &'a Transaction,
) -> impl Iterator<Item = Option<&'a Condition>> {
    let applies = move |rule: &Rule| holds(rule.condition.as_ref(), txn, Received::default());
    let decides = move |rule: &&Rule| match rule.action {
        Action::Allow => condition_has_effect(rule) || applies(rule),
        Action::Reject | Action::SilentDrop { .. } => !condition_has_effect(rule) && applies(rule),
        _ => false,
    };
    let rules = rules.iter().filter(decides);
    let rules = rules.take_while(|rule| !matches!(rule.action, Action::Allow));
    rules.map(|rule| rule.condition.as_ref())
}

/// Whether its condition changes a counter or a variable, or runs a fetch of Lua.
fn condition_has_effect(rule: &Rule) -> bool {
    rule.condition.as_ref().is_some_and(|it| it.needs().contains(Needs::EFFECT))
}

/// Whether these rules would want the header of another proxy from this client: an `accept` before them may exempt it.
fn would_expect(rules: &[Rule], txn: &Transaction) -> bool {
    let decides = |rule: &&Rule| {
        matches!(rule.action, Action::Allow | Action::ExpectProxy | Action::ExpectNetscaler)
            && holds(rule.condition.as_ref(), txn, Received::default())
    };
    rules.iter().find(decides).is_some_and(|rule| !matches!(rule.action, Action::Allow))
}

/// The counters and tables by which a frontend follows connections from their beginning. One that began with others would
/// escape limits and bans for as long as it is kept.
fn counted_in<'a>(
    front: &'a ProxyState,
    world: &'a World,
) -> impl Iterator<Item = (usize, &'a str, balance::stick::KeyType)> + 'a {
    let rules = front.config.connection_rules.iter().chain(&front.config.session_rules);
    rules.filter_map(|rule| {
        let Action::Track { counter, table, .. } = &rule.action else { return None };
        let name = table.as_deref().unwrap_or(&front.config.name);
        Some((*counter, name, world.tables.get(name)?.settings().kind))
    })
}

/// The counters, keys and tables by which rules would follow this client: conditions, or an `accept` before them, may
/// exempt it.
fn would_track<'a>(
    rules: &'a [Rule],
    txn: &'a Transaction,
) -> impl Iterator<Item = (usize, &'a str, Option<&'a str>)> + 'a {
    let applies = move |rule: &&Rule| {
        matches!(rule.action, Action::Allow | Action::Track { .. })
            && holds(rule.condition.as_ref(), txn, Received::default())
    };
    rules.iter().filter(applies).map_while(|rule| match &rule.action {
        Action::Track { counter, key, table } => Some((*counter, key.text(), table.as_deref())),
        _ => None,
    })
}

/// Whether a frontend gives connections something at their beginning: variables, other addresses, marks. A condition
/// may do so too, as by `src_inc_gpc0`.
fn sets_early(front: &Proxy) -> bool {
    let mut rules = front.connection_rules.iter().chain(&front.session_rules);
    rules.any(|rule| {
        matches!(rule.action, Action::SetVariable(..) | Action::Edit(_) | Action::Script { .. })
            || condition_has_effect(rule)
    })
}
