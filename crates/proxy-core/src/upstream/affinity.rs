//! The server that a client belongs to: by a cookie, `use-server` or a stick table.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use balance::select::Usable;
use haproxy_cfg::model::When;
use haproxy_cfg::model::proxy::ServerChoice;
use haproxy_cfg::model::stick::StickKind;
use proxy_io::lock::lock;
use sample::Found;

use super::stick::{StickKey, address_in, stick_key};
use crate::state::{ProxyState, Seat, ServerState, Servers, time};
use crate::txn::Transaction;
use crate::txn::conditions::{Received, applies, text};

/// Why a client belongs to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AffinityReason {
    /// Its cookie names it.
    Cookie,
    /// `use-server`
    UseServer,
    /// A stick table says so.
    StickTable,
}

/// What a rule says of clients that come back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PersistRule {
    /// `force-persist`: to their server and no other, usable or not.
    Force,
    /// `ignore-persist`: their cookies say nothing, and get no other value.
    Ignore,
}

impl PersistRule {
    /// The first one that applies.
    pub(crate) fn of(txn: &Transaction, back: &ProxyState) -> Option<Self> {
        let mut rules = back.config.persistence.iter();
        let (force, _) = rules.find(|(_, when)| applies(when, txn, Received::default()))?;
        Some(if *force { Self::Force } else { Self::Ignore })
    }
}

/// Where a client belongs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Affinity {
    /// The first rule of its kind that applies.
    pub rule: Option<PersistRule>,
    /// The server and why, until another one is asked.
    pub server: Option<(usize, AffinityReason)>,
}

impl Affinity {
    /// What `use-server` says. It still sees the client's cookie.
    pub(crate) fn by_rule(txn: &Transaction, back: &ProxyState, rule: Option<PersistRule>) -> Self {
        let config = &back.config;
        let counts = |when: &When| applies(when, txn, Received::default());
        let mut affinity = Self { rule, ..Self::default() };
        let named = config.use_server.iter().find_map(|(choice, when)| {
            let place = match choice {
                _ if !counts(when) => return None,
                ServerChoice::Known(place) => Some(*place),
                ServerChoice::Named(name) => {
                    let name = text(name, txn, Received::default());
                    str::from_utf8(&name).ok().and_then(|name| back.server_named(name))
                }
            };
            // A server that cannot be used leaves it to the next rule, a name that none has to `balance`.
            place.is_none_or(|place| affinity.can_be(back, place)).then_some(place)
        });
        affinity.server = named.flatten().map(|place| (place, AffinityReason::UseServer));
        affinity
    }

    /// What cookies of remote desktops and stick tables say, if nobody else knows.
    pub(crate) fn complete(
        &mut self,
        txn: &Transaction,
        back: &ProxyState,
        keys: &mut Vec<StickKey>,
    ) {
        let stuck = self.stuck(txn, back, keys);
        if self.server.is_none() {
            let desktop = desktop_server(txn, back).filter(|&place| self.can_be(back, place));
            self.server = desktop
                .map(|place| (place, AffinityReason::Cookie))
                .or_else(|| Some((stuck?, AffinityReason::StickTable)));
        }
    }

    /// The server that a stick table has for the client. Every rule renews its entry, also one that does not decide.
    fn stuck(
        &self,
        txn: &Transaction,
        back: &ProxyState,
        keys: &mut Vec<StickKey>,
    ) -> Option<usize> {
        let rules = back.config.stick_rules.iter();
        let rules = rules.filter(|rule| rule.kind != StickKind::StoreResponse);
        let places = rules.filter_map(|rule| {
            if !applies(&rule.when, txn, Received::default()) {
                return None;
            }
            let (table, key) = stick_key(txn, back, rule, Received::default())?;
            let stores = rule.kind != StickKind::Match;
            // Of the lines that store in one table only the first with a key counts, also if that key is new.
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
                false => back.server_named(name),
            });
            // Backends and nodes that share a table may have other names and ports for the same machines.
            let place = named.or_else(|| servers.position(|it| it.config.id == id));
            place.filter(|&place| self.can_be(back, place))
        });
        places.reduce(|first, _| first)
    }

    /// Clients go to their server even when it is down.
    pub(crate) fn is_kept(&self, back: &ProxyState) -> bool {
        self.rule == Some(PersistRule::Force) || back.config.options.persist
    }

    /// A client may belong to this server now.
    pub(crate) fn can_be(&self, back: &ProxyState, place: usize) -> bool {
        self.is_kept(back) || is_up(back, place)
    }
}

/// The server at this place of the configuration serves those who belong to it.
pub(crate) fn is_up(back: &ProxyState, place: usize) -> bool {
    let server = back.servers.get(place);
    server.is_some_and(|server| serves(&lock(&back.pool), &(place, Arc::clone(server))))
}

pub(crate) fn serves(pool: &Servers, (place, server): &Seat) -> bool {
    let place = pool.find(*place, |it| it.is(server));
    place.and_then(|place| pool.member(place)).is_some_and(|member| member.usable != Usable::No)
}

/// The server that the cookie of a remote desktop names.
fn desktop_server(txn: &Transaction, back: &ProxyState) -> Option<usize> {
    let Found::Value(cookie) = back.config.desktop_cookie.as_ref()?.eval(&txn.plain()) else {
        return None;
    };
    let address = desktop_address(&cookie.bytes())?;
    let is_there = |server: &Arc<ServerState>| server.address() == Some(address);
    back.servers.iter().position(is_there)
}

/// The server that a remote desktop names in its cookie: `3640205228.15629.0000` are the bytes of address and
/// port as a little machine reads them.
fn desktop_address(cookie: &[u8]) -> Option<SocketAddr> {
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
    fn the_cookie_of_a_remote_desktop_names_an_address() {
        let address = |cookie: &str| desktop_address(cookie.as_bytes());
        assert_eq!(address("3640205228.15629.0000"), Some("172.31.249.216:3389".parse().unwrap()));
        for odd in ["", "1.2", "x.1.0000", "1.99999.0000"] {
            assert_eq!(address(odd), None, "{odd}");
        }
    }
}
