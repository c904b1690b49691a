//! Commands on client connections.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::proxy::Mode;
use proxy_core::state::log::accept_date;
use proxy_core::state::sessions::Served;
use proxy_core::state::{ProxyState, ServerState, World};
use proxy_io::clock;
use proxy_io::timer::Cancellation as _;

use super::command::{Answer, Call};
use super::{limit, server};
use crate::admin::stats::object::address;

/// The connection that a call names: `0x1f`, as `show sess` gives it.
fn named(call: &Call<'_>) -> Option<Arc<Served>> {
    call.world.process.clients.get(number(call.word(0))?)
}

/// The connections that this client may list. In HAProxy a prompt opened before a reload stays with the old worker.
/// haproxy-ingress keeps one open for that reason, and terminates all sessions that it finds there.
fn listed(call: &Call<'_>) -> Vec<Arc<Served>> {
    let mut all = call.world.process.clients.all();
    if let Some(&generation) = call.session.replaced.get()
        && call.session.interactive
    {
        all.retain(|served| served.is_older(generation));
    }
    all
}

fn number(word: &str) -> Option<u64> {
    u64::from_str_radix(word.trim_start_matches("0x"), 16).ok()
}

/// The backend and the server of a session.
fn place<'a>(
    world: &'a World,
    served: &Served,
) -> (Option<&'a ProxyState>, Option<&'a ServerState>) {
    let at = served.at();
    let server_of = |proxy: &ProxyState| proxy.servers.iter().position(|it| it.identity() == at);
    let proxies = &mut world.proxies.iter();
    let proxy = proxies.find(|proxy| proxy.identity() == at || server_of(proxy).is_some());
    let server = proxy.and_then(|proxy| Some(&*proxy.servers[server_of(proxy)?]));
    (proxy.map(|proxy| &**proxy), server)
}

fn word(mode: Mode) -> &'static str {
    match mode {
        Mode::Http => "http",
        Mode::Tcp => "tcp",
        Mode::Udp => "udp",
    }
}

/// The conditions that a connection must meet to be listed.
#[derive(Default)]
struct Filter<'a> {
    older: Duration,
    frontend: Option<&'a str>,
    backend: Option<&'a str>,
    server: Option<Arc<ServerState>>,
}

impl<'a> Filter<'a> {
    /// Parses the filters. An unknown word is an error, because a script may terminate every session listed.
    fn read(world: &'a World, words: &'a [String]) -> Result<Self, String> {
        let mut filter = Self::default();
        let proxies = || world.proxies.iter().map(|it| &*it.config);
        let named =
            |name: &'a str| proxies().filter(move |it| limit::is_named(name, it.id, &it.name));
        let mut words = words.iter().map(String::as_str);
        // These two words do not filter sessions.
        while let Some(word) = words.find(|word| !matches!(*word, "all" | "show-uri")) {
            match (word, words.next()) {
                ("older", Some(age)) => {
                    filter.older = limit::time(age, "s").map_err(|_| "Invalid age.\n")?;
                }
                ("frontend", Some(name)) => {
                    let found = named(name).find(|it| it.kind.is_frontend());
                    filter.frontend = Some(found.map(|it| &*it.name).ok_or("No such frontend.\n")?);
                }
                ("backend", Some(name)) => {
                    let found = named(name).find(|it| it.kind.is_backend());
                    filter.backend = Some(found.map(|it| &*it.name).ok_or("No such backend.\n")?);
                }
                ("server", Some(name)) => {
                    filter.server = Some(server::find_in(world, name)?.server);
                }
                _ => {
                    let known = "older <age>, frontend <name>, backend <name>, server <bk>/<srv>";
                    return Err(format!("Filters of 'show sess' are: {known}.\n"));
                }
            }
        }
        Ok(filter)
    }

    fn takes(
        &self,
        served: &Served,
        age: Duration,
        back: Option<&ProxyState>,
        server: Option<&ServerState>,
    ) -> bool {
        age >= self.older
            && self.frontend.is_none_or(|name| *served.front.name == *name)
            && self.backend.is_none_or(|name| back.is_some_and(|it| *it.config.name == *name))
            && self.server.as_ref().is_none_or(|wanted| server.is_some_and(|it| it.is(wanted)))
    }
}

/// `show sess`: one line per connection, or the details of one connection.
pub(super) fn show(call: &mut Call<'_>) -> Answer {
    let whole = number(call.word(0)).is_some();
    let filter = if whole { Filter::default() } else { Filter::read(&call.world, call.words)? };
    let all = match named(call) {
        Some(served) if whole => vec![served],
        None if whole => return Err("Session not found.\n".to_owned()),
        _ => listed(call),
    };
    let mut out = String::new();
    for served in all {
        let (back, server) = place(&call.world, &served);
        let age = Duration::from_millis(clock::tick().saturating_sub(served.since()));
        if !filter.takes(&served, age, back, server) {
            continue;
        }
        let protocol = match (served.front.mode, served.client().map(|it| it.ip())) {
            (Mode::Udp, Some(IpAddr::V4(_))) => "udp4",
            (Mode::Udp, Some(IpAddr::V6(_))) => "udp6",
            (_, Some(IpAddr::V4(_))) => "tcpv4",
            (_, Some(IpAddr::V6(_))) => "tcpv6",
            (_, None) => "unix_stream",
        };
        let client = match served.client() {
            Some(client) => format!("{}:{}", client.ip(), client.port()),
            None => "unix:1".to_owned(),
        };
        let age = age.as_secs();
        let (number, front) = (served.number, &served.front);
        let name = |proxy: &ProxyState| Arc::clone(&proxy.config.name);
        // Writing to a string cannot fail.
        let _ = if whole {
            write!(
                out,
                "{number:#x}: [{}] proto={protocol} source={client}\n  frontend={} (id={} mode={})\n  \
                 backend={} (id={} mode={})\n  server={} (id={}) addr={}\n  age={age}s\n",
                accept_date(clock::date(served.since())),
                front.name,
                front.id,
                word(front.mode),
                back.map_or_else(|| "<NONE>".into(), name),
                back.map_or(-1, |back| i64::from(back.config.id)),
                back.map_or("-", |back| word(back.config.mode)),
                server.map_or("<none>", |server| &server.config.name),
                server.map_or(-1, |server| i64::from(server.config.id)),
                server.map_or_else(|| "?".to_owned(), address),
            )
        } else {
            // The fields are in HAProxy's order. Those about its scheduler are 0 here.
            writeln!(
                out,
                "{number:#x}: proto={protocol} src={client} fe={} be={} srv={} ts=00 epoch=0 age={age}s calls=0 \
                 rate=0 cpu=0 lat=0 mode={}",
                front.name,
                back.map_or_else(|| "<NONE>".into(), name),
                server.map_or("<none>", |server| &server.config.name),
                word(front.mode),
            )
        };
    }
    Ok(out)
}

/// `shutdown session`
pub(super) fn shutdown(call: &mut Call<'_>) -> Answer {
    if call.word(0).is_empty() {
        return Err("Session pointer expected (use 'show sess').\n".to_owned());
    }
    match named(call) {
        Some(served) => {
            served.cancel(b'K');
            Ok(String::new())
        }
        None => Err("No such session (use 'show sess').\n".to_owned()),
    }
}
