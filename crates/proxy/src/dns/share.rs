//! Assigns the addresses of a name to the servers that use it.

use std::net::SocketAddr;
use std::sync::Arc;

use proxy_core::state::ServerState;
use proxy_io::lock::lock;
use sample::pattern::Net;

use super::Answer;

/// A server's preferences for its address.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Wish<'a> {
    /// Host and port of the SRV record that it has, or had last.
    record: Option<(&'a str, u16)>,
    /// `resolve-net`
    nets: &'a [Net],
    /// `resolve-opts allow-dup-ip`: if no address is left, it shares another server's.
    shares: bool,
    /// `resolve-prefer`, if the addresses may be of both families.
    ipv4: Option<bool>,
}

impl<'a> Wish<'a> {
    pub(super) fn of(state: &'a ServerState, both_families: bool) -> Self {
        let server = &state.config;
        let ipv4 = both_families.then_some(server.prefer_ipv4);
        Self { record: None, nets: &server.prefer_nets, shares: server.shares_address, ipv4 }
    }

    pub(super) fn for_record(host: Option<&'a str>, port: u16) -> Self {
        Self { record: host.map(|host| (host, port)), ..Self::default() }
    }

    fn prefers(&self, answer: &Answer) -> bool {
        self.ipv4.is_none_or(|ipv4| ipv4 == answer.ip.is_ipv4())
            && (self.nets.is_empty() || self.nets.iter().any(|net| net.contains(answer.ip)))
    }
}

/// The address that a server keeps if DNS still returns it. A server that an operator moved to an address outside the
/// response claims its previous one.
fn claim(server: &ServerState, answers: &[Answer]) -> Option<SocketAddr> {
    let at = server.address()?;
    let before = lock(&server.overruled).filter(|_| !answers.iter().any(|it| it.leads_to(at)));
    Some(before.map_or(at, |ip| SocketAddr::new(ip, at.port())))
}

/// The claims of all servers. States, cookies and stick tables refer to a server by name, so it must stay the machine
/// that the state file records. `init-addr last,libc` points spare servers at those machines too; they yield.
pub(super) fn claims(servers: &[Arc<ServerState>], answers: &[Answer]) -> Vec<Option<SocketAddr>> {
    // An SRV target is identified by its host name: its address may belong to another machine by now.
    let saved = |it: &ServerState| it.former.get().copied().filter(|_| lock(&it.target).is_none());
    let all: Vec<_> = servers.iter().map(|it| (claim(it, answers), saved(it))).collect();
    let places = all.iter().map(|&(at, former)| match at {
        Some(_) if at != former && all.contains(&(at, at)) => None,
        Some(_) => at,
        None => former.filter(|_| all.iter().all(|(taken, _)| *taken != former)),
    });
    places.collect()
}

/// Servers keep addresses that DNS still returns; the others get unused ones, or `None` if none is left. A server that
/// prefers a network or family gives up any other address for it.
pub(super) fn share<'a>(
    now: &[Option<SocketAddr>],
    wishes: &[Wish<'_>],
    answers: &'a [Answer],
) -> Vec<Option<&'a Answer>> {
    let mut free: Vec<_> = answers.iter().collect();
    // A server follows the host of its SRV record, whoever had that address before.
    let own_record = |wish: &Wish<'_>| {
        let (host, port) = wish.record?;
        let place = free.iter().position(|it| it.is_record(Some(host), port))?;
        Some(free.remove(place))
    };
    let mut given: Vec<_> = wishes.iter().map(own_record).collect();
    // Servers that can share go last. Preferred addresses are assigned first, then any.
    for (shares, preferred) in [(false, true), (false, false), (true, true), (true, false)] {
        // In order: the current address, an unused one, the current one shared, any.
        for (alone, keep) in [(true, true), (true, false), (false, true), (false, false)] {
            for ((given, at), wish) in given.iter_mut().zip(now).zip(wishes) {
                let is_picky = !wish.nets.is_empty() || wish.ipv4.is_some();
                let has_turn = wish.shares == shares && (is_picky || !preferred || alone && keep);
                if given.is_some() || !has_turn {
                    continue;
                }
                let fits = |answer: &&Answer| {
                    (!keep || at.is_some_and(|at| answer.leads_to(at)))
                        && (!preferred || wish.prefers(answer))
                };
                if alone {
                    *given = free.iter().position(fits).map(|place| free.remove(place));
                } else if shares {
                    *given = answers.iter().find(fits);
                }
            }
        }
    }
    given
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
            .map(|text| Answer { host: None, ip: text.parse().expect("an address"), service: None })
            .collect();
        let text = |it: Option<&Answer>| it.map_or("-".to_owned(), |it| it.ip.to_string());
        let wishes = vec![Wish::default(); now.len()];
        share(now, &wishes, &answers).into_iter().map(text).collect()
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
        let answer = |port| Answer {
            host: None,
            ip: "203.0.113.1".parse().expect("an address"),
            service: Some((port, 1)),
        };
        let now = [at("203.0.113.1"), None];
        let answers = [answer(81), answer(80)];
        let shared = share(&now, &[Wish::default(); 2], &answers);
        assert_eq!(shared, [Some(&answer(80)), Some(&answer(81))]);
    }

    #[test]
    fn servers_may_share_an_address_and_prefer_networks() {
        let answer = |text: &str| Answer {
            host: None,
            ip: text.parse().expect("an address"),
            service: None,
        };
        let answers = ["203.0.113.1", "198.51.100.1", "198.51.100.2"].map(answer);
        let nets = ["198.51.100.0/24".parse().expect("a network")];
        let picky = Wish { nets: &nets, ..Wish::default() };
        let now = [at("203.0.113.1"), None];
        let given = share(&now, &[picky, Wish::default()], &answers);
        assert_eq!(given, [Some(&answers[1]), Some(&answers[0])]);
        let shares = Wish { shares: true, ..Wish::default() };
        let given = share(&[None, None, None], &[shares; 3], &answers[..1]);
        assert_eq!(given, [Some(&answers[0]); 3]);
        let given = share(&[at("198.51.100.1"); 4], &[shares; 4], &answers);
        assert_eq!(given, [1, 0, 2, 1].map(|at| Some(&answers[at])), "each address has a server");
        let given = share(&[None, None], &[shares, Wish::default()], &answers[..1]);
        assert_eq!(given, [Some(&answers[0]); 2]);
        let given = share(&[None, None], &[Wish { shares: true, ..picky }; 2], &answers[..2]);
        assert_eq!(given, [Some(&answers[1]); 2]);
    }
}
