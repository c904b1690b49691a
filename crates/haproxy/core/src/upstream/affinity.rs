//! Session persistence: finds a client's server by a cookie, `use-server` or a stick table.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use haproxy_cfg::model::When;
use haproxy_cfg::model::proxy::ServerChoice;
use haproxy_cfg::model::stick::StickKind;
use proxy_io::lock::lock;
use proxy_select::select::Usable;
use sample::Found;

use super::stick::{StickKey, address_in, stick_key};
use crate::state::{IndexedServer, ProxyState, ServerState, Servers, time};
use crate::txn::Transaction;
use crate::txn::conditions::{Received, applies, text};

/// Why a client belongs to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AffinityReason {
    /// A cookie names the server.
    Cookie,
    /// `use-server`
    UseServer,
    /// A stick table entry names the server.
    StickTable,
}

/// A rule that overrides persistence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PersistRule {
    /// `force-persist`: use the client's server and no other, even if it is down.
    Force,
    /// `ignore-persist`: the cookie is neither used nor updated.
    Ignore,
}

impl PersistRule {
    /// The first rule that applies.
    pub(crate) fn of(txn: &Transaction, back: &ProxyState) -> Option<Self> {
        let mut rules = back.config.persistence.iter();
        let (force, _) = rules.find(|(_, when)| applies(when, txn, Received::default()))?;
        Some(if *force { Self::Force } else { Self::Ignore })
    }
}

/// The persistence of a request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Affinity {
    /// The first `force-persist` or `ignore-persist` rule that applies.
    pub rule: Option<PersistRule>,
    /// The server's index and the reason, until the request is redispatched.
    pub server: Option<(usize, AffinityReason)>,
}

impl Affinity {
    /// Evaluates the `use-server` rules, which still see the client's cookie.
    pub(crate) fn by_rule(txn: &Transaction, back: &ProxyState, rule: Option<PersistRule>) -> Self {
        let config = &back.config;
        let rule_applies = |when: &When| applies(when, txn, Received::default());
        let mut affinity = Self { rule, ..Self::default() };
        let named = config.use_server.iter().find_map(|(choice, when)| {
            let index = match choice {
                _ if !rule_applies(when) => return None,
                ServerChoice::Known(index) => Some(*index),
                ServerChoice::Named(name) => {
                    let name = text(name, txn, Received::default());
                    str::from_utf8(&name).ok().and_then(|name| back.server_index(name))
                }
            };
            // An unusable server defers to the next rule, an unknown name to `balance`.
            index.is_none_or(|index| affinity.can_use(back, index)).then_some(index)
        });
        affinity.server = named.flatten().map(|index| (index, AffinityReason::UseServer));
        affinity
    }

    /// Falls back to the RDP cookie and to stick tables if no server is known yet.
    pub(crate) fn complete(
        &mut self,
        txn: &Transaction,
        back: &ProxyState,
        keys: &mut Vec<StickKey>,
    ) {
        let from_table = self.stick_table_server(txn, back, keys);
        if self.server.is_none() {
            let from_rdp_cookie =
                rdp_cookie_server(txn, back).filter(|&index| self.can_use(back, index));
            self.server = from_rdp_cookie
                .map(|index| (index, AffinityReason::Cookie))
                .or_else(|| Some((from_table?, AffinityReason::StickTable)));
        }
    }

    /// The server that a stick table has for the client. Every rule renews its entry, also one that does not decide.
    fn stick_table_server(
        &self,
        txn: &Transaction,
        back: &ProxyState,
        keys: &mut Vec<StickKey>,
    ) -> Option<usize> {
        let rules = back.config.stick_rules.iter();
        let rules = rules.filter(|rule| rule.kind != StickKind::StoreResponse);
        let indexes = rules.filter_map(|rule| {
            if !applies(&rule.when, txn, Received::default()) {
                return None;
            }
            let (table, key) = stick_key(txn, back, rule, Received::default())?;
            let stores = rule.kind != StickKind::Match;
            // Of the rules that store in one table, only the first with a key counts, even if that key is new.
            if stores && keys.iter().any(|(known, _)| Arc::ptr_eq(known, &table)) {
                return None;
            }
            let found = (rule.kind != StickKind::StoreRequest).then(|| table.server(&key, time()));
            if stores {
                keys.push((Arc::clone(&table), key));
            }
            let (name, id) = found.flatten()?;
            let mut servers = back.servers.iter();
            let named = name.as_ref().and_then(|name| match table.settings().by_address {
                true => {
                    servers.clone().position(|it| address_in(&table, it).as_ref() == Some(name))
                }
                false => back.server_index(name),
            });
            // Backends and nodes that share a table may have other names and ports for the same machines.
            let index = named.or_else(|| servers.position(|it| it.config.id == id));
            index.filter(|&index| self.can_use(back, index))
        });
        indexes.reduce(|first, _| first)
    }

    /// Whether the client goes to its server even when that is down.
    pub(crate) fn is_forced(&self, back: &ProxyState) -> bool {
        self.rule == Some(PersistRule::Force) || back.config.options.persist
    }

    /// Whether persistence may select this server now.
    pub(crate) fn can_use(&self, back: &ProxyState, index: usize) -> bool {
        self.is_forced(back) || is_up(back, index)
    }
}

/// Whether the server at this index of the configuration accepts persistent clients.
pub(crate) fn is_up(back: &ProxyState, index: usize) -> bool {
    let server = back.servers.get(index);
    server.is_some_and(|server| is_usable(&lock(&back.pool), &(index, Arc::clone(server))))
}

pub(crate) fn is_usable(pool: &Servers, (index, server): &IndexedServer) -> bool {
    let index = pool.find(*index, |it| it.is(server));
    index.and_then(|index| pool.member(index)).is_some_and(|member| member.usable != Usable::No)
}

/// The server that the RDP cookie names.
fn rdp_cookie_server(txn: &Transaction, back: &ProxyState) -> Option<usize> {
    let Found::Value(cookie) = back.config.rdp_cookie.as_ref()?.eval(&txn.plain_inputs()) else {
        return None;
    };
    let address = rdp_cookie_address(&cookie.bytes())?;
    let has_address = |server: &Arc<ServerState>| server.address() == Some(address);
    back.servers.iter().position(has_address)
}

/// Parses the address in an RDP cookie: in `3640205228.15629.0000`, the bytes of address and port are read as
/// little-endian numbers.
fn rdp_cookie_address(cookie: &[u8]) -> Option<SocketAddr> {
    let mut parts = std::str::from_utf8(cookie).ok()?.split('.');
    let ip: u32 = parts.next()?.parse().ok()?;
    let port: u16 = parts.next()?.parse().ok()?;
    parts.next()?;
    Some((Ipv4Addr::from(ip.to_le_bytes()), port.swap_bytes()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_rdp_cookie_encodes_an_address() {
        let address = |cookie: &str| rdp_cookie_address(cookie.as_bytes());
        assert_eq!(address("3640205228.15629.0000"), Some("172.31.249.216:3389".parse().unwrap()));
        for invalid in ["", "1.2", "x.1.0000", "1.99999.0000"] {
            assert_eq!(address(invalid), None, "{invalid}");
        }
    }
}
