//! What a new configuration does to virtual servers, and to the connections that the kernel has there.

use keepalived_conf::model::Model;
use keepalived_conf::model::balancer::{RealServer, Service, VirtualServer};
use status::Balancing;
use status::balancing::RealServer as Live;

use super::Change;

/// Compares two models; `now` says which connections are open.
pub(super) fn compare(old: &Model, new: &Model, now: Option<&Balancing>) -> Vec<Change> {
    let mut changes = Vec::new();
    let same = |a: &VirtualServer, b: &VirtualServer| {
        (&a.service, a.protocol, a.family) == (&b.service, b.protocol, b.family)
    };
    for before in &old.virtual_servers {
        let subject = subject(before);
        match new.virtual_servers.iter().find(|after| same(before, after)) {
            Some(after) => differences(before, after, now, &mut changes),
            None => {
                let open: u64 = before.real_servers.iter().map(|it| open(now, before, it)).sum();
                changes.push(Change::removed(subject, with_open("goes", open)).interrupts_if(true));
            }
        }
    }
    let known = |it: &&VirtualServer| old.virtual_servers.iter().any(|old| same(old, it));
    for after in new.virtual_servers.iter().filter(|it| !known(it)) {
        let what = format!("new, with {} real servers", after.real_servers.len());
        // It takes the clients of whatever listens on that port now.
        changes.push(Change { judged: false, ..Change::added(subject(after), what) });
    }
    changes
}

/// What a virtual server serves, as people write it.
fn name(of: &VirtualServer) -> String {
    match &of.service {
        Service::Address(address) => address.to_string(),
        Service::FwMark(mark) => format!("fwmark {mark}"),
        Service::Group(name) => name.to_string(),
    }
}

fn subject(of: &VirtualServer) -> String {
    format!("virtual_server {}", name(of))
}

fn real_name(of: &RealServer) -> String {
    format!("{}:{}", of.host, of.port)
}

/// Connections that are open at a real server.
fn open(now: Option<&Balancing>, of: &VirtualServer, server: &RealServer) -> u64 {
    live(now, of, server).map(|it| it.connections.active).sum()
}

/// What a real server is now; one with a name may be several.
fn live<'n>(
    now: Option<&'n Balancing>,
    of: &VirtualServer,
    server: &RealServer,
) -> impl Iterator<Item = &'n Live> + use<'n> {
    let services = now.into_iter().flat_map(|now| &now.virtual_servers);
    let service = services.into_iter().find(|it| it.answers_to(&name(of)));
    let servers = service.into_iter().flat_map(|it| &it.real_servers);
    let name = real_name(server);
    servers.filter(move |it| it.answers_to(&name))
}

fn with_open(what: &str, open: u64) -> String {
    match open {
        0 => what.to_owned(),
        1 => format!("{what}: 1 open connection breaks"),
        many => format!("{what}: {many} open connections break"),
    }
}

fn differences(
    before: &VirtualServer,
    after: &VirtualServer,
    now: Option<&Balancing>,
    changes: &mut Vec<Change>,
) {
    let same = |a: &RealServer, b: &RealServer| (&a.host, a.port) == (&b.host, b.port);
    for server in &before.real_servers {
        let subject = subject(after);
        let name = real_name(server);
        let Some(next) = after.real_servers.iter().find(|it| same(it, server)) else {
            let open = open(now, before, server);
            let mut what = with_open(&format!("real_server {name} goes"), open);
            if open > 0 {
                what += &format!("; first: standfast server drain {} {name}", self::name(before));
            }
            changes.push(Change::removed(subject, what).interrupts_if(open > 0));
            continue;
        };
        if next.weight != server.weight {
            let weight = |it: &RealServer| it.weight.unwrap_or(1);
            let what = format!("real_server {name}: weight {} → {}", weight(server), weight(next));
            changes.push(Change::changed(&subject, what));
        }
        if (RealServer { weight: server.weight, ..next.clone() }) != *server {
            changes.push(Change::unjudged(subject, format!("real_server {name}: settings change")));
        }
    }
    let known = |it: &&RealServer| before.real_servers.iter().any(|old| same(old, it));
    for server in after.real_servers.iter().filter(|it| !known(it)) {
        let what = format!("real_server {} is new", real_name(server));
        changes.push(Change::added(subject(after), what));
    }
    // Down or drained.
    let is_out = |server: &RealServer| {
        let mut all = live(now, before, server).peekable();
        all.peek().is_some() && all.all(|it| it.weight.effective == 0 && it.weight.configured > 0)
    };
    let serves =
        |it: &VirtualServer| it.real_servers.iter().any(|it| it.weight != Some(0) && !is_out(it));
    if serves(before) && !serves(after) {
        let what = "no real server is left that takes new connections";
        changes.push(Change::changed(subject(after), what).interrupts_if(true));
    }
    let rest = VirtualServer { real_servers: before.real_servers.clone(), ..after.clone() };
    if rest != *before {
        changes.push(Change::unjudged(subject(after), "settings change"));
    }
}
