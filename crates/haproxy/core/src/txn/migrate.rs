//! Migrates a keep-alive connection to a newer generation, if a new connection would have been set up the same way
//! there.

use std::sync::Arc;

use haproxy_cfg::model::action::{Action, Rule};
use haproxy_cfg::model::{Config, Proxy};
use http::h2::Role;
use sample::record::UniqueId;
use sample::variables::Scope;
use sample::{Condition, Needs};

use super::conditions::{Received, holds};
use super::{Transaction, empty_slots, unique_id};
use crate::state::{Generation, ProxyState};

impl Transaction {
    /// Migrates the connection to the active generation for its next request.
    ///
    /// Returns `false` if that request must be the last: the frontend is gone, no longer has this socket, would reject
    /// this client, would track it in other tables, or has different TLS requirements.
    pub fn migrate(&mut self) -> bool {
        let Some(generation) = self.generation.process.newer(&self.generation) else { return true };
        self.variables.get_mut().refresh();
        let Some(front) = self.compatible_frontend(&generation) else { return false };
        self.client.listener = self.matching_listener(&front).unwrap_or(self.client.listener);
        if let Some(socket) = front.listeners.iter().find(|it| it.id == self.client.listener) {
            self.client.listener_name.clone_from(&socket.name);
        }
        self.captured_request = empty_slots(&front.config.captured_request);
        self.captured_response = empty_slots(&front.config.captured_response);
        if !matches!(self.record.unique_id.get_mut(), UniqueId::Made(_)) {
            self.record.unique_id = unique_id(&front);
        }
        if let Some(handle) = &self.handle {
            handle.set_generation(generation.id);
        }
        if generation.loaded_id != self.generation.loaded_id {
            // Variables that running streams set under the old rules must not reach new streams.
            self.variables.replace_with(|it| it.detached());
            self.tracked.migrate(&self.generation, &generation);
        }
        self.front = front;
        self.generation = generation;
        true
    }

    /// This frontend in a newer generation, if the connection can [migrate](Self::migrate) to it.
    pub(crate) fn compatible_frontend(
        &mut self,
        generation: &Generation,
    ) -> Option<Arc<ProxyState>> {
        let front = generation.frontend(&self.front.config.name).cloned();
        let plain = self.client.tls.is_none();
        front.filter(|front| {
            front.config.mode == self.front.config.mode
                && self.listener_belongs_to(front)
                && has_same_connection_settings(&self.generation.config, &generation.config)
                && (generation.loaded_id == self.generation.loaded_id
                    || !self.generation.is_own_tunnel(&self.front, &self.client))
                && (generation.loaded_id == self.generation.loaded_id
                    || !self.would_set_up_differently(&front.config))
                && tracking_tables(front, generation)
                    .eq(tracking_tables(&self.front, &self.generation))
                && (plain || Arc::ptr_eq(&front.tls_policy, &self.front.tls_policy))
        })
    }

    /// The id of this connection's listening socket in a newer frontend. Ids are positions, which a reload may change.
    fn matching_listener(&self, front: &ProxyState) -> Option<u32> {
        let old = self.front.listeners.iter().find(|it| it.id == self.client.listener)?;
        let same = front.listeners.iter().filter(|it| it.is_equivalent(old));
        same.min_by_key(|it| (it.name != old.name, it.id != old.id)).map(|it| it.id)
    }

    /// Whether new clients of this listening socket reach `front`. If not, a keep-alive connection could use other
    /// rules than they do indefinitely.
    fn listener_belongs_to(&self, front: &ProxyState) -> bool {
        let has_socket = self.front.listeners.iter().any(|it| it.id == self.client.listener);
        (!has_socket || self.matching_listener(front).is_some()) && !front.config.disabled
    }

    /// Whether the frontend has changed so that it would reject this client, expect another header, track it
    /// differently, or possibly give it other variables or addresses. A client that a reload bans must not continue on
    /// a keep-alive connection, and rules must not miss state that they rely on.
    fn would_set_up_differently(&mut self, front: &Arc<Proxy>) -> bool {
        let before = Arc::clone(&self.front.config);
        if Arc::ptr_eq(front, &before) {
            return false;
        }
        // Check this first: a condition that counts or bans must not be evaluated twice for one connection.
        if modifies_connection(front) || modifies_connection(&before) {
            return true;
        }
        let differ = |new, old, txn: &Self| {
            would_reject(new, txn)
                || would_expect(new, txn) != would_expect(old, txn)
                || would_track(new, txn).ne(would_track(old, txn))
        };
        // Connection rules run before the PROXY header: they see its sender, not the client that it names.
        let named = (self.client.source, self.client.destination);
        (self.client.source, self.client.destination) = self.client.ends();
        let for_sender = differ(&front.connection_rules, &before.connection_rules, self);
        // Session rules run before a request's `set-src`.
        (self.client.source, self.client.destination) = self.session_addresses.unwrap_or(named);
        let for_client = differ(&front.session_rules, &before.session_rules, self);
        (self.client.source, self.client.destination) = named;
        for_sender
            || for_client
            // The old rules set these variables, for example to a login or a backend name.
            || self.variables.get_mut().iter().any(|(name, _)| name.scope == Scope::Session)
    }
}

/// Whether a connection that started under `before` has what it would get `now`: the same buffer size, glitch
/// limits and HTTP/2 settings, and the data that is collected only if an expression needs it.
fn has_same_connection_settings(before: &Config, now: &Config) -> bool {
    let settings =
        |config: &Config| proxy_transport::mux::settings(&config.global.tune, Role::Server);
    before.global.tune.buffer == now.global.tune.buffer
        && settings(before) == settings(now)
        && before.global.tune.glitches == now.global.tune.glitches
        && before.needs.contains(now.needs & (Needs::SOCKET | Needs::KEYS | Needs::DESTINATION))
}

/// Whether `tcp-request connection` or `session` rules would reject this connection if it arrived now. Runs no action.
fn would_reject(rules: &[Rule], txn: &Transaction) -> bool {
    rejecting_conditions(rules, txn).next().is_some()
}

/// Like [`would_reject`], but ignores a rule that would also reject the connection in the `old` list. That rule
/// admitted it, so it is a limit for new connections, which this one may itself have reached. An address list is no
/// such limit: `add acl` has changed it since.
pub(crate) fn would_ban(new: &[Rule], old: &[Rule], txn: &Transaction) -> bool {
    let limits: Vec<_> = rejecting_conditions(old, txn).collect();
    let is_listed = |it: &Condition| it.holds_by_addresses(&Received::default().inputs(txn));
    rejecting_conditions(new, txn).any(|it| it.is_some_and(is_listed) || !limits.contains(&it))
}

/// The conditions of all rules that would reject this connection, up to the first matching `accept`. A condition with
/// side effects is not evaluated again: it has admitted the connection.
fn rejecting_conditions<'a>(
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

/// Whether a rule's condition changes a counter or a variable, or runs a Lua fetch.
fn condition_has_effect(rule: &Rule) -> bool {
    rule.condition.as_ref().is_some_and(|it| it.needs().contains(Needs::EFFECT))
}

/// Whether these rules would expect a PROXY or NetScaler header from this client. An earlier `accept` may exempt it.
fn would_expect(rules: &[Rule], txn: &Transaction) -> bool {
    let decides = |rule: &&Rule| {
        matches!(rule.action, Action::Allow | Action::ExpectProxy | Action::ExpectNetscaler)
            && holds(rule.condition.as_ref(), txn, Received::default())
    };
    rules.iter().find(decides).is_some_and(|rule| !matches!(rule.action, Action::Allow))
}

/// The counters and tables in which a frontend tracks connections from their start. A connection that started with
/// others would escape limits and bans for as long as it stays open.
fn tracking_tables<'a>(
    front: &'a ProxyState,
    generation: &'a Generation,
) -> impl Iterator<Item = (usize, &'a str, proxy_select::stick::KeyType)> + 'a {
    let rules = front.config.connection_rules.iter().chain(&front.config.session_rules);
    rules.filter_map(|rule| {
        let Action::Track { counter, table, .. } = &rule.action else { return None };
        let name = table.as_deref().unwrap_or(&front.config.name);
        Some((*counter, name, generation.tables.get(name)?.settings().kind))
    })
}

/// The counters, keys and tables with which rules would track this client. Conditions or an earlier `accept` may exempt
/// it.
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

/// Whether a frontend's connection or session rules set variables, addresses or marks. A condition may have side
/// effects too, as with `src_inc_gpc0`.
fn modifies_connection(front: &Proxy) -> bool {
    let mut rules = front.connection_rules.iter().chain(&front.session_rules);
    rules.any(|rule| {
        matches!(rule.action, Action::SetVariable(..) | Action::Edit(_) | Action::Script { .. })
            || condition_has_effect(rule)
    })
}
