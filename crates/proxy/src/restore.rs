//! `load-server-state-from-file`: servers begin as the process before left them. The file is the answer to
//! `show servers state`. A worker that takes the place of another one gets the same from its master: after a death, or
//! after an upgrade, with which the configuration may have changed.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use balance::health::{Event, Order};
use haproxy_cfg::States;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::server::{Host, Port, Server};

use crate::state::{ProxyState, ServerState, World, lock};
use crate::transaction::time;

// The columns of `show servers state`.
const ADDRESS: usize = 4;
const STATE: usize = 5;
const ADMIN: usize = 6;
const WEIGHT: usize = 7;
const CONFIGURED_WEIGHT: usize = 8;
const CHECK_HEALTH: usize = 12;
const CHECK_STATE: usize = 13;
const AGENT_STATE: usize = 14;
const FQDN: usize = 17;
const PORT: usize = 18;
const SERVICE: usize = 19;
const TLS: usize = 20;
const CHECK_PORT: usize = 21;
const CHECK_ADDRESS: usize = 22;

/// The columns behind those of HAProxy, which only masters see: [`configured`], `Health::own_bits`, and the port in the
/// file, which a server without an address has too.
const CONFIGURED: usize = 25;
const OWN: usize = 26;
const CONFIGURED_PORT: usize = 27;
/// 1: an order has said whether traffic has TLS.
const ORDERED_TLS: usize = 28;
/// One more of them: [`configured_checks`], or a dash where no order has moved the checks.
const CHECKS: usize = 30;
/// The host in the file, or a dash where no order has given another name.
const HOST: usize = 31;
/// `Origins::bits`
const SCRIPTED: usize = 32;

// Bits of `ADMIN`: `state maint`, `disabled` in the file, `state drain`.
const MAINTAINED: u32 = 1;
const DISABLED: u32 = 4;
const DRAINED: u32 = 8;
// Bits of `CHECK_STATE` and `AGENT_STATE`.
const EXISTS: u32 = 2;
const ENABLED: u32 = 4;
// Values of `STATE`.
const STARTING: u32 = 1;
const RUNNING: u32 = 2;

/// The address in the file.
pub(crate) fn configured(server: &Server) -> String {
    crate::build::first_address(server).map_or_else(|| "-".to_owned(), |at| at.to_string())
}

/// `addr` and `port` in the file, as one word.
pub(crate) fn configured_checks(server: &Server) -> String {
    let check = &server.check;
    let (port, address) = check.moved_from.unwrap_or((check.port, check.address));
    format!("{}:{}", address.map(|it| it.to_string()).unwrap_or_default(), port.unwrap_or(0))
}

/// Orders that had changed the configuration of the worker before. They also count when files are read again for the new one.
pub(crate) fn restore_settings(config: &mut Config, states: Option<&str>) {
    let (told, version) = (States::parse(states.unwrap_or_default()), config.global.written_for);
    // First: without its name a server would pass for another machine.
    change_servers(config, &told, ordered_name, |it, (name, ip)| it.rename(&name, ip));
    change_servers(config, &told, ordered_checks, |it, (port, ip)| {
        it.move_checks(port, ip, version);
    });
    haproxy_cfg::restore_tls(config, states);
    change_servers(config, &told, ordered_clear_text, |it, ()| it.switch_tls(false, version));
    haproxy_cfg::restore_publication(config, states);
}

/// Changes each server in whose saved line `find` finds an order. Only those are copied.
fn change_servers<T>(
    config: &mut Config,
    told: &States<'_>,
    find: fn(&Server, &[&str]) -> Option<T>,
    change: impl Fn(&mut Server, T),
) {
    for proxy in &mut config.proxies {
        for place in 0..proxy.servers.len() {
            let server = &proxy.servers[place];
            let line = told.line(&proxy.name, &server.name);
            if let Some(order) = line.and_then(|line| find(server, line)) {
                change(Arc::make_mut(&mut Arc::make_mut(proxy).servers[place]), order);
            }
        }
    }
}

/// `set server … fqdn` counts unless the line has changed since.
fn ordered_name(server: &Server, line: &[&str]) -> Option<(String, Option<IpAddr>)> {
    let &host = line.get(HOST).filter(|it| **it != "-")?;
    let is_same = server.host_in_file().as_deref() == Some(host) && !has_other_port(server, line);
    // That of a service has a column of its own.
    let name = if line[SERVICE] == "-" { line[FQDN] } else { line[SERVICE] };
    (is_same && server.resolvers.is_some()).then(|| (name.to_owned(), line[ADDRESS].parse().ok()))
}

/// Checks ask where orders to the worker before had sent them, unless the line has changed since: the server keeps its
/// ordered address too.
fn ordered_checks(server: &Server, line: &[&str]) -> Option<(Option<u16>, Option<IpAddr>)> {
    let is_moved = *line.get(CHECKS)? == configured_checks(server);
    let port = line[CHECK_PORT].parse().ok().filter(|port| *port > 0);
    (is_moved && !is_of_another(server, line)).then(|| (port, line[CHECK_ADDRESS].parse().ok()))
}

/// The same for `set server … ssl off`: the port that was ordered with it speaks no TLS.
fn ordered_clear_text(server: &Server, line: &[&str]) -> Option<()> {
    let is_off = number(line, ORDERED_TLS)? == 1 && line[TLS] == "0";
    (is_off && !is_of_another(server, line)).then_some(())
}

/// Gives the servers of a configuration that has just been built their old state: `states`, or what files say.
/// Lines that do not fit are passed over.
pub fn restore(world: &World, states: Option<&str>) {
    let (told, files) = (States::parse(states.unwrap_or_default()), States::of(&world.config));
    for proxy in &world.proxies {
        for it in &proxy.servers {
            let (backend, name) = (&*proxy.config.name, &*it.config.name);
            // Who has a state file wants states to last, whatever a line says.
            let lasts = files.line(backend, name).is_some();
            let told =
                told.line(backend, name).filter(|line| lasts || !is_of_another(&it.config, line));
            if let Some(line) = told.or_else(|| files.line(backend, name)) {
                let _ = server(proxy, it, line);
            }
        }
    }
}

/// Whether a master's line is about another machine than the file means by that name now.
fn is_of_another(server: &Server, fields: &[&str]) -> bool {
    let Some(&before) = fields.get(CONFIGURED) else { return false };
    let now = configured(server);
    let was_at = fields[ADDRESS].parse::<IpAddr>().ok().zip(fields[PORT].parse::<u16>().ok());
    // A name that nobody follows means the machine that is found while the file is read.
    let goes_by_name = server.resolvers.is_some() || now == "-";
    (before != now || has_other_port(server, fields))
        && !(goes_by_name && has_same_name(server, fields))
        && was_at.is_none_or(|at| SocketAddr::from(at).to_string() != now)
}

/// Whether the file has the name of a host and the port of a master's line.
fn has_same_name(server: &Server, fields: &[&str]) -> bool {
    matches!(&server.address.host, Host::Name(name, _) if fields.get(FQDN) == Some(&name.as_str()))
        && !has_other_port(server, fields)
}

/// Whether the file has changed a server's port since a master's line was made.
fn has_other_port(server: &Server, fields: &[&str]) -> bool {
    number(fields, CONFIGURED_PORT)
        .is_some_and(|port| port != u32::from(crate::build::first_port(server)))
}

/// The same at a reload, for servers that were not there `before`.
pub(crate) fn restore_new_servers(world: &World, before: &World) {
    let states = States::of(&world.config);
    for proxy in &world.proxies {
        let old = before.backend(&proxy.config.name);
        for it in &proxy.servers {
            let Some(line) = states.line(&proxy.config.name, &it.config.name) else { continue };
            if old.is_none_or(|old| old.server(&it.config.name).is_none()) {
                let _ = server(proxy, it, line);
            } else if old.is_some_and(|old| old.config.disabled) {
                // Pools have the weights, and that of such a backend was empty.
                let _ = set_weight(proxy, it, line);
            }
        }
    }
}

/// Of servers that were `running` ([`crate::api::states`] before the reload)
/// we know health and port better than any file. It can bring orders for them, which another node or a tool has written:
/// those that it did not have at the last load.
pub(crate) fn restore_news(world: &World, before: &World, running: &str) {
    let (states, last) = (States::of(&world.config), States::of(&before.config));
    let running = States::parse(running);
    for proxy in &world.proxies {
        let mut news = Vec::new();
        for it in &proxy.servers {
            let (backend, name) = (&*proxy.config.name, &*it.config.name);
            let Some(line) = states.line(backend, name) else { continue };
            let Some(running) = running.line(backend, name) else { continue };
            let (said, known) = (Orders::of(line), Orders::of(running));
            let last = last.line(backend, name).map(Orders::of).unwrap_or_default();
            if said.state != known.state && said.state != last.state {
                news.push((&**it, News::State(line)));
            }
            if said.weight != known.weight && said.weight != last.weight {
                news.push((&**it, News::Weight(line)));
            }
        }
        crate::afresh::make_up_for(
            world,
            &states,
            proxy,
            &news,
            |it, what| what.takes_out(&it.config),
            |it, what| what.apply(proxy, it),
        );
        proxy.serve_queue();
    }
}

/// What is new in a line.
enum News<'a> {
    State(&'a [&'a str]),
    Weight(&'a [&'a str]),
}

impl News<'_> {
    fn takes_out(&self, server: &Server) -> bool {
        match *self {
            Self::State(line) => saved_state(server, line).is_some_and(|it| it != Order::Ready),
            Self::Weight(line) => saved_weight(server, line) == Some(0),
        }
    }

    fn apply(&self, proxy: &ProxyState, server: &ServerState) {
        let _ = match *self {
            Self::State(line) => {
                set_state(server, line).and_then(|()| follow_health(proxy, server))
            }
            Self::Weight(line) => set_weight(proxy, server, line),
        };
    }
}

/// The part of [`restore_new_servers`] that cannot wait: whether a backend keeps its pool depends on who can serve.
pub(crate) fn restore_new_health(
    backend: &str,
    servers: &[Arc<ServerState>],
    before: &[Arc<ServerState>],
    states: Option<&States<'_>>,
) {
    let Some(states) = states.filter(|it| !it.is_empty()) else { return };
    let known: HashSet<&str> = before.iter().map(|it| &*it.config.name).collect();
    for it in servers.iter().filter(|it| !known.contains(&*it.config.name)) {
        if let Some(line) = states.line(backend, &it.config.name) {
            put_back(it, line);
            let _ = set_state(it, line);
        }
    }
}

/// What operators have set, by a line.
#[derive(Default)]
struct Orders {
    /// The bits of `state maint` and `state drain`.
    state: u32,
    /// If it is not that of the configuration.
    weight: Option<u32>,
}

impl Orders {
    fn of(fields: &[&str]) -> Self {
        Self {
            state: number(fields, ADMIN).unwrap_or(0) & (MAINTAINED | DRAINED),
            weight: number(fields, WEIGHT)
                .filter(|weight| Some(*weight) != number(fields, CONFIGURED_WEIGHT)),
        }
    }
}

/// Whether a line keeps its server out of service, or unchecked, until somebody says otherwise.
pub(crate) fn sets_aside(fields: &[&str]) -> bool {
    let is_stranded = switches(fields, CHECK_STATE) == 0 && !is_up(fields);
    Orders::of(fields).state != 0
        || number(fields, WEIGHT) == Some(0)
        || has_checks_off(fields)
        || is_stranded
}

/// Whether a line has no order of its own, and is from before one that has set the server aside or given it another port.
pub(crate) fn predates_orders(fields: &[&str], proxy: &ProxyState, server: &ServerState) -> bool {
    let config = &server.config;
    let has_port_other_than = |port: u16| {
        matches!(config.address.port, Port::Fixed(_))
            && number(fields, PORT).is_some_and(|saved| saved != u32::from(port))
    };
    let has_order = match number(fields, ADMIN) {
        // In maintenance by `disabled`.
        Some(admin) if config.disabled && admin == DISABLED | MAINTAINED => false,
        // Enabled in spite of that word.
        Some(DISABLED) if config.disabled => true,
        _ => sets_aside(fields) || has_port_other_than(crate::build::first_port(config)),
    };
    let is_plain = !has_order && Orders::of(fields).weight.is_none();
    let is_set_aside = lock(&server.health).is_set_aside();
    is_plain
        && (is_set_aside
            || has_port_other_than(server.port())
            || crate::afresh::is_emptied(proxy, server))
}

/// Whether a line tells of `disable health`.
pub(crate) fn has_checks_off(fields: &[&str]) -> bool {
    switches(fields, CHECK_STATE) == EXISTS
}

/// Whether it tells of `disable agent`.
pub(crate) fn has_agent_off(fields: &[&str]) -> bool {
    switches(fields, AGENT_STATE) == EXISTS
}

/// Whether its server worked.
pub(crate) fn is_up(fields: &[&str]) -> bool {
    matches!(number(fields, STATE), Some(STARTING | RUNNING))
}

/// Whether there are checks, or an agent, and whether they are on.
fn switches(fields: &[&str], place: usize) -> u32 {
    number(fields, place).unwrap_or(0) & (EXISTS | ENABLED)
}

fn number(fields: &[&str], place: usize) -> Option<u32> {
    fields.get(place)?.parse().ok()
}

/// One line. `None`: not all of it counts.
fn server(proxy: &ProxyState, server: &ServerState, fields: &[&str]) -> Option<()> {
    // The address first: a server that has none is in maintenance, and would begin anew when that ends.
    put_back(server, fields);
    set_state(server, fields)?;
    server.checks.origins.restore(number(fields, SCRIPTED).unwrap_or(0));
    set_target(server, fields);
    proxy.follow_address(server);
    follow_health(proxy, server)?;
    set_weight(proxy, server, fields)
}

fn set_state(server: &ServerState, fields: &[&str]) -> Option<()> {
    let number = |place| number(fields, place);
    lock(&server.health).restore(
        number(STATE)? as u8,
        number(ADMIN)? as u8,
        number(CHECK_HEALTH)?,
        time(),
    );
    let [check, agent, own] =
        [CHECK_STATE, AGENT_STATE, OWN].map(|place| number(place).unwrap_or(0));
    lock(&server.health).restore_sources(check, agent, own, time());
    Some(())
}

/// The host of its SRV record, which may have another address by now.
fn set_target(server: &ServerState, fields: &[&str]) {
    if let Host::Name(name, _) = &server.config.address.host
        && let Some(&[host, _, service]) = fields.get(FQDN..=SERVICE)
        && service == name
        && host != "-"
    {
        *lock(&server.target) = Some(host.into());
    }
}

/// Tells the pool what a server can be used for.
fn follow_health(proxy: &ProxyState, server: &ServerState) -> Option<()> {
    let mut pool = lock(&proxy.pool);
    let place = proxy.place(&pool, server)?;
    let usable = lock(&server.health).usable();
    proxy.refuse(&pool.set_usable(place, usable));
    pool.set_throttle(place, lock(&server.health).throttle(time()));
    Some(())
}

fn set_weight(proxy: &ProxyState, server: &ServerState, fields: &[&str]) -> Option<()> {
    let weight = saved_weight(&server.config, fields)?;
    let mut pool = lock(&proxy.pool);
    let place = proxy.place(&pool, server)?;
    pool.set_weight(place, weight);
    Some(())
}

/// A weight that an operator had set counts until the file has another. What an agent set goes with it.
pub(crate) fn saved_weight(server: &Server, fields: &[&str]) -> Option<u32> {
    let had_agent = switches(fields, AGENT_STATE) & EXISTS != 0;
    let is_unasked = had_agent && server.check.agent.is_none();
    let counts = number(fields, CONFIGURED_WEIGHT)? == server.weight && !is_unasked;
    number(fields, WEIGHT).filter(|_| counts)
}

/// Maintenance, drain or neither. `None`: the file has got `disabled` since, which goes first.
pub(crate) fn saved_state(server: &Server, fields: &[&str]) -> Option<Order> {
    let admin = number(fields, ADMIN)?;
    let was_disabled = admin & DISABLED != 0;
    if server.disabled && !was_disabled {
        None
    } else if admin & MAINTAINED != 0 && was_disabled == server.disabled {
        Some(Order::Maintain)
    } else if admin & DRAINED != 0 {
        Some(Order::Drain)
    } else {
        Some(Order::Ready)
    }
}

/// Whether the saved port is one for clear text, while the server's line has one for TLS. No state file switches that off.
fn has_got_tls(server: &Server, fields: &[&str]) -> bool {
    server.tls.as_ref().is_some_and(|tls| tls.traffic)
        && matches!(server.address.port, Port::Fixed(_))
        // No SRV record, and no TLS.
        && matches!(fields.get(SERVICE..=TLS), Some(&["-", "0" | "-1"]))
}

/// Where it was. What the configuration says today is right: for a name, `init-addr last` has taken the address of this
/// file already. Masters know more.
fn put_back(server: &ServerState, fields: &[&str]) {
    let saved: Option<IpAddr> = fields.get(ADDRESS).and_then(|ip| ip.parse().ok());
    // So a server is shown that has no address of its own.
    let saved =
        saved.filter(|ip| !ip.is_unspecified() || server.config.address.host != Host::AsAsked);
    let port = fields.get(PORT).and_then(|port| port.parse().ok()).filter(|port| *port > 0);
    // For a line with `:+1` a file has the offset there.
    let has_offset = matches!(server.config.address.port, Port::Offset(offset) if offset != 0);
    let fits = !has_offset && !has_got_tls(&server.config, fields);
    let port = port.filter(|_| fits || fields.get(CONFIGURED).is_some());
    let mut address = server.address.write().unwrap_or_else(PoisonError::into_inner);
    // The C library finds any of a name's addresses first; the states belong to the one that `resolvers` chose.
    let is_followed = server.config.resolvers.is_some() && has_same_name(&server.config, fields);
    let ip = match fields.get(CONFIGURED) {
        // The file has another one since.
        Some(before) if **before != *configured(&server.config) && !is_followed => return,
        Some(_) if has_other_port(&server.config, fields) => return,
        // Name servers have taken it away. Where it was at the start, another machine may be by now.
        Some(before)
            if is_followed && saved.is_none() && **before == *configured(&server.config) =>
        {
            *address = None;
            lock(&server.health).handle(Event::Resolved(false), time());
            None
        }
        Some(_) => saved.or(address.map(|at| at.ip())),
        None => address.map(|at| at.ip()).or(match server.config.address.host {
            Host::Name(_, ip) => ip,
            _ => None,
        }),
    };
    if let Some(port) = port {
        server.last_port.store(port, Ordering::Relaxed);
    }
    if let Some(saved) = saved.filter(|saved| ip.is_none_or(|ip| ip == *saved)) {
        let _ = server.former.set(SocketAddr::new(saved, port.unwrap_or(0)));
    }
    let Some(ip) = ip else { return };
    let port = port.or(address.map(|at| at.port()));
    let before = address.replace(SocketAddr::new(ip, port.unwrap_or(0)));
    if before.is_none() {
        // Nobody need ask for its name before it serves again.
        lock(&server.health).handle(Event::Resolved(true), time());
    }
}
