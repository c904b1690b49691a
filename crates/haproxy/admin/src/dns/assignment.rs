//! Assigns the addresses of a name to the servers that use it.

use std::net::SocketAddr;
use std::sync::Arc;

use proxy_core::state::ServerState;
use proxy_io::lock::lock;
use sample::pattern::Net;

use super::ResolvedAddress;

/// A server's preferences for its address.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Preference<'a> {
    /// Host and port of the SRV record that it has, or had last.
    record: Option<(&'a str, u16)>,
    /// `resolve-net`
    nets: &'a [Net],
    /// `resolve-opts allow-dup-ip`: if no address is left, it shares another server's.
    allows_duplicate: bool,
    /// `resolve-prefer`, if the addresses may be of both families.
    ipv4: Option<bool>,
}

impl<'a> Preference<'a> {
    pub(super) fn of(state: &'a ServerState, both_families: bool) -> Self {
        let server = &state.config;
        let ipv4 = both_families.then_some(server.prefer_ipv4);
        Self {
            record: None,
            nets: &server.prefer_nets,
            allows_duplicate: server.shares_address,
            ipv4,
        }
    }

    pub(super) fn for_record(host: Option<&'a str>, port: u16) -> Self {
        Self { record: host.map(|host| (host, port)), ..Self::default() }
    }

    fn prefers(&self, answer: &ResolvedAddress) -> bool {
        self.ipv4.is_none_or(|ipv4| ipv4 == answer.ip.is_ipv4())
            && (self.nets.is_empty() || self.nets.iter().any(|net| net.contains(answer.ip)))
    }
}

/// The address that a server keeps if DNS still returns it. A server that an operator moved to an address outside the
/// response claims its previous one.
fn claim(server: &ServerState, answers: &[ResolvedAddress]) -> Option<SocketAddr> {
    let at = server.address()?;
    let before = lock(&server.overridden_address)
        .filter(|_| !answers.iter().any(|it| it.matches_address(at)));
    Some(before.map_or(at, |ip| SocketAddr::new(ip, at.port())))
}

/// The claims of all servers. States, cookies and stick tables refer to a server by name, so it must stay the machine
/// that the state file records. `init-addr last,libc` points spare servers at those machines too; they yield.
pub(super) fn claims(
    servers: &[Arc<ServerState>],
    answers: &[ResolvedAddress],
) -> Vec<Option<SocketAddr>> {
    // An SRV target is identified by its host name: its address may belong to another machine by now.
    let saved = |it: &ServerState| {
        it.previous_address.get().copied().filter(|_| lock(&it.srv_target).is_none())
    };
    let all: Vec<_> = servers.iter().map(|it| (claim(it, answers), saved(it))).collect();
    let claimed = all.iter().map(|&(at, saved_address)| match at {
        Some(_) if at != saved_address && all.contains(&(at, at)) => None,
        Some(_) => at,
        None => saved_address.filter(|_| all.iter().all(|(taken, _)| *taken != saved_address)),
    });
    claimed.collect()
}

/// Servers keep addresses that DNS still returns; the others get unused ones, or `None` if none is left. A server that
/// prefers a network or family gives up any other address for it.
pub(super) fn assign_addresses<'a>(
    now: &[Option<SocketAddr>],
    preferences: &[Preference<'_>],
    answers: &'a [ResolvedAddress],
) -> Vec<Option<&'a ResolvedAddress>> {
    let mut free: Vec<_> = answers.iter().collect();
    // A server follows the host of its SRV record, even if another server had that address before.
    let own_record = |preference: &Preference<'_>| {
        let (host, port) = preference.record?;
        let index = free.iter().position(|it| it.is_record(Some(host), port))?;
        Some(free.remove(index))
    };
    let mut assigned: Vec<_> = preferences.iter().map(own_record).collect();
    // Servers that can share go last. Preferred addresses are assigned first, then any.
    for (shares, preferred) in [(false, true), (false, false), (true, true), (true, false)] {
        // In order: the current address, an unused one, the current one shared, any.
        for (alone, keep) in [(true, true), (true, false), (false, true), (false, false)] {
            for ((assigned, at), preference) in assigned.iter_mut().zip(now).zip(preferences) {
                let has_preference = !preference.nets.is_empty() || preference.ipv4.is_some();
                let has_turn = preference.allows_duplicate == shares
                    && (has_preference || !preferred || alone && keep);
                if assigned.is_some() || !has_turn {
                    continue;
                }
                let fits = |answer: &&ResolvedAddress| {
                    (!keep || at.is_some_and(|at| answer.matches_address(at)))
                        && (!preferred || preference.prefers(answer))
                };
                if alone {
                    *assigned = free.iter().position(fits).map(|index| free.remove(index));
                } else if shares {
                    *assigned = answers.iter().find(fits);
                }
            }
        }
    }
    assigned
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Option<SocketAddr> {
        Some(SocketAddr::new(text.parse().expect("an address"), 80))
    }

    fn shared(now: &[Option<SocketAddr>], answers: &[&str]) -> Vec<String> {
        let answers: Vec<_> = answers
            .iter()
            .map(|text| ResolvedAddress {
                host: None,
                ip: text.parse().expect("an address"),
                service: None,
            })
            .collect();
        let text = |it: Option<&ResolvedAddress>| it.map_or("-".to_owned(), |it| it.ip.to_string());
        let preferences = vec![Preference::default(); now.len()];
        assign_addresses(now, &preferences, &answers).into_iter().map(text).collect()
    }

    /// As HAProxy 2.6.12 does it.
    #[test]
    fn each_server_has_an_address_of_its_own_and_keeps_it() {
        let now = [at("203.0.113.12"), at("203.0.113.11"), None];
        assert_eq!(
            shared(&now, &["203.0.113.11", "203.0.113.12"]),
            ["203.0.113.12", "203.0.113.11", "-"]
        );
        assert_eq!(
            shared(&now, &["203.0.113.12", "203.0.113.13"]),
            ["203.0.113.12", "203.0.113.13", "-"]
        );
        assert_eq!(shared(&now, &[]), ["-", "-", "-"]);
    }

    #[test]
    fn services_differ_by_port_too() {
        let answer = |port| ResolvedAddress {
            host: None,
            ip: "203.0.113.1".parse().expect("an address"),
            service: Some((port, 1)),
        };
        let now = [at("203.0.113.1"), None];
        let answers = [answer(81), answer(80)];
        let shared = assign_addresses(&now, &[Preference::default(); 2], &answers);
        assert_eq!(shared, [Some(&answer(80)), Some(&answer(81))]);
    }

    #[test]
    fn servers_may_share_an_address_and_prefer_networks() {
        let answer = |text: &str| ResolvedAddress {
            host: None,
            ip: text.parse().expect("an address"),
            service: None,
        };
        let answers = ["203.0.113.1", "198.51.100.1", "198.51.100.2"].map(answer);
        let nets = ["198.51.100.0/24".parse().expect("a network")];
        let with_net = Preference { nets: &nets, ..Preference::default() };
        let now = [at("203.0.113.1"), None];
        let assigned = assign_addresses(&now, &[with_net, Preference::default()], &answers);
        assert_eq!(assigned, [Some(&answers[1]), Some(&answers[0])]);
        let shares = Preference { allows_duplicate: true, ..Preference::default() };
        let assigned = assign_addresses(&[None, None, None], &[shares; 3], &answers[..1]);
        assert_eq!(assigned, [Some(&answers[0]); 3]);
        let assigned = assign_addresses(&[at("198.51.100.1"); 4], &[shares; 4], &answers);
        assert_eq!(
            assigned,
            [1, 0, 2, 1].map(|at| Some(&answers[at])),
            "each address has a server"
        );
        let assigned =
            assign_addresses(&[None, None], &[shares, Preference::default()], &answers[..1]);
        assert_eq!(assigned, [Some(&answers[0]); 2]);
        let assigned = assign_addresses(
            &[None, None],
            &[Preference { allows_duplicate: true, ..with_net }; 2],
            &answers[..2],
        );
        assert_eq!(assigned, [Some(&answers[1]); 2]);
    }
}
