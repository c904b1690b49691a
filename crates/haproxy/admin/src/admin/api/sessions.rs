//! Commands on client connections.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::proxy::Mode;
use proxy_core::logger::accept_date;
use proxy_core::state::sessions::SessionHandle;
use proxy_core::state::{Generation, ProxyState, ServerState};
use proxy_io::clock;
use proxy_io::timer::Cancellation as _;
use sample::termination::Cause;

use super::command::{Call, CommandResult};
use super::{limit, server};
use crate::admin::stats::object::address;

const USAGE: &str = "Usage: show sess [<id> | all | help] [<options>*]
  <id>          the details of one session
  all           the details of each session, instead of one line
  older <age>   only sessions that are older than this, in seconds
  frontend <f>  only sessions of this frontend
  backend <b>   only sessions of this backend
  server <b/s>  only sessions of this server
  show-uri      has no effect: sessions do not keep the URI
";

/// The connection that a call names: `0x1f`, as `show sess` gives it.
fn named(call: &Call<'_>) -> Option<Arc<SessionHandle>> {
    call.generation.process.clients.get(number(call.word(0))?)
}

/// The connections that this client may list. In HAProxy a prompt opened before a reload stays with the old worker.
/// haproxy-ingress keeps one open for that reason, and terminates all sessions that it finds there.
fn listed(call: &Call<'_>) -> Vec<Arc<SessionHandle>> {
    let mut all = call.generation.process.clients.all();
    if let Some(&generation_id) = call.session.replaced.get()
        && call.session.prompt.is_interactive
    {
        all.retain(|handle| handle.is_older(generation_id));
    }
    all
}

fn number(word: &str) -> Option<u64> {
    u64::from_str_radix(word.trim_start_matches("0x"), 16).ok()
}

/// The backend and the server of a session.
fn backend_and_server<'a>(
    generation: &'a Generation,
    handle: &SessionHandle,
) -> (Option<&'a ProxyState>, Option<&'a ServerState>) {
    let at = handle.target();
    let server_of = |proxy: &ProxyState| proxy.servers.iter().position(|it| it.identity() == at);
    let proxies = &mut generation.proxies.iter();
    let proxy = proxies.find(|proxy| proxy.identity() == at || server_of(proxy).is_some());
    let server = proxy.and_then(|proxy| Some(&*proxy.servers[server_of(proxy)?]));
    (proxy.map(|proxy| &**proxy), server)
}

fn mode_name(mode: Mode) -> &'static str {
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
    fn parse(generation: &'a Generation, words: &'a [String]) -> Result<Self, String> {
        let mut filter = Self::default();
        let proxies = || generation.proxies.iter().map(|it| &*it.config);
        let named =
            |name: &'a str| proxies().filter(move |it| limit::is_named(name, it.id, &it.name));
        let mut words = words.iter().map(String::as_str);
        // These two words do not filter sessions.
        while let Some(word) = words.find(|word| !matches!(*word, "all" | "show-uri")) {
            match (word, words.next()) {
                ("older", Some(age)) => {
                    filter.older = limit::parse_duration(age, "s").map_err(|_| "Invalid age.\n")?;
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
                    filter.server = Some(server::find_in(generation, name)?.server);
                }
                ("susp", _) => {
                    let text = "'susp' is not available in Standfast: it detects states of HAProxy's scheduler.";
                    return Err(format!("{text} Use 'older <age>'.\n"));
                }
                _ => return Err(USAGE.to_owned()),
            }
        }
        Ok(filter)
    }

    fn matches(
        &self,
        handle: &SessionHandle,
        age: Duration,
        back: Option<&ProxyState>,
        server: Option<&ServerState>,
    ) -> bool {
        age >= self.older
            && self.frontend.is_none_or(|name| *handle.front.name == *name)
            && self.backend.is_none_or(|name| back.is_some_and(|it| *it.config.name == *name))
            && self.server.as_ref().is_none_or(|wanted| server.is_some_and(|it| it.is(wanted)))
    }
}

/// `show sess`: one line per connection, or the details of one connection.
pub(super) fn show(call: &mut Call<'_>) -> CommandResult {
    if call.word(0) == "help" {
        return Ok(USAGE.to_owned());
    }
    let has_id = number(call.word(0)).is_some();
    let detailed = has_id || call.word(0) == "all";
    let filter =
        if has_id { Filter::default() } else { Filter::parse(&call.generation, call.words)? };
    let all = match named(call) {
        Some(handle) if has_id => vec![handle],
        None if has_id => return Err("Session not found.\n".to_owned()),
        _ => listed(call),
    };
    let mut out = String::new();
    for handle in all {
        let (back, server) = backend_and_server(&call.generation, &handle);
        let age = Duration::from_millis(clock::tick().saturating_sub(handle.since()));
        if !filter.matches(&handle, age, back, server) {
            continue;
        }
        let protocol = match (handle.front.mode, handle.client().map(|it| it.ip())) {
            (Mode::Udp, Some(IpAddr::V4(_))) => "udp4",
            (Mode::Udp, Some(IpAddr::V6(_))) => "udp6",
            (_, Some(IpAddr::V4(_))) => "tcpv4",
            (_, Some(IpAddr::V6(_))) => "tcpv6",
            (_, None) => "unix_stream",
        };
        let client = match handle.client() {
            Some(client) => format!("{}:{}", client.ip(), client.port()),
            None => "unix:1".to_owned(),
        };
        let age = age.as_secs();
        let (number, front) = (handle.number, &handle.front);
        let name = |proxy: &ProxyState| Arc::clone(&proxy.config.name);
        // Writing to a string cannot fail.
        let _ = if detailed {
            write!(
                out,
                "{number:#x}: [{}] proto={protocol} source={client}\n  frontend={} (id={} mode={})\n  \
                 backend={} (id={} mode={})\n  server={} (id={}) addr={}\n  age={age}s\n",
                accept_date(clock::date(handle.since())),
                front.name,
                front.id,
                mode_name(front.mode),
                back.map_or_else(|| "<NONE>".into(), name),
                back.map_or(-1, |back| i64::from(back.config.id)),
                back.map_or("-", |back| mode_name(back.config.mode)),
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
                mode_name(front.mode),
            )
        };
    }
    Ok(out)
}

/// `shutdown session`
pub(super) fn shutdown(call: &mut Call<'_>) -> CommandResult {
    if call.word(0).is_empty() {
        return Err("Session pointer expected (use 'show sess').\n".to_owned());
    }
    match named(call) {
        Some(handle) => {
            handle.cancel(Cause::Killed);
            Ok(String::new())
        }
        None => Err("No such session (use 'show sess').\n".to_owned()),
    }
}
