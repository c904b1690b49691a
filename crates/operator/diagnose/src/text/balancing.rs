//! The text of `standfast status`, `standfast server list` and `standfast explain` for virtual and
//! real servers.

use std::fmt::Write as _;

use control::balancing::{
    Balancing, Check, Connections, Health, Override, RealServer, VirtualServer,
};
use control::{Record, Timestamp};

use super::{history, long_duration, rows, short_duration, times, wrap};

/// Number of failed servers that the overview names per virtual server.
const DOWN_SHOWN: usize = 4;

/// The overview: one line per virtual server, then all problems.
pub fn status(snapshot: &Balancing) -> String {
    let mut out = String::new();
    problems(&mut out, snapshot);
    if snapshot.virtual_servers.is_empty() {
        out.push_str("no virtual_server is configured\n");
        return out;
    }
    let all = &snapshot.virtual_servers;
    let width = all.iter().map(|v| v.name.chars().count()).max().unwrap_or(0).max(14);
    let _ = writeln!(
        out,
        "{:width$}  {:7}  {:>6}  {:>7}  {:>6}  {:>6}  {:>6}",
        "VIRTUAL SERVER", "STATE", "SINCE", "SERVING", "WEIGHT", "QUORUM", "ACTIVE"
    );
    for v in all {
        let serving = v.real_servers.iter().filter(|r| r.weight.effective > 0).count();
        let active: u64 = v.real_servers.iter().map(|r| r.connections.active).sum();
        let _ = writeln!(
            out,
            "{:width$}  {:7}  {:>6}  {:>7}  {:>6}  {:>6}  {:>6}",
            v.name,
            v.state,
            short_duration(v.since.until(snapshot.time)),
            format!("{serving}/{}", v.real_servers.len()),
            v.weight,
            v.quorum,
            active,
        );
    }
    for v in all {
        attention(&mut out, v, snapshot);
    }
    for notice in &snapshot.notices {
        let _ = writeln!(out, "! {notice}");
    }
    out
}

/// Problems of the role or IPVS.
fn problems(out: &mut String, snapshot: &Balancing) {
    let ipvs = &snapshot.ipvs;
    if let Some(reason) = &snapshot.node.reload_refused {
        let _ = writeln!(out, "! the last reload was refused: {reason}");
    }
    if snapshot.node.restarts > 0 {
        let _ = writeln!(
            out,
            "! the balancer was restarted after a crash, {}",
            times(snapshot.node.restarts)
        );
    }
    if !ipvs.available {
        let why = ipvs.problem.as_deref().unwrap_or("not checked yet");
        let _ = writeln!(out, "! load balancing is unavailable: {why}");
        if let Some(remedy) = &ipvs.remedy {
            let _ = writeln!(out, "  remedy: {remedy}");
        }
        if let Some(seconds) = ipvs.retry_in {
            let _ = writeln!(out, "  next attempt in {}", long_duration(seconds));
        }
    }
    for refused in &ipvs.refused {
        let _ = writeln!(out, "! the kernel refused: {refused}");
    }
    if ipvs.repaired > 0 {
        let what = if ipvs.repaired == 1 { "change" } else { "changes" };
        let _ = writeln!(
            out,
            "! reverted {} external {what} to Standfast's IPVS entries",
            ipvs.repaired
        );
    }
}

fn attention(out: &mut String, v: &VirtualServer, snapshot: &Balancing) {
    let now = snapshot.time;
    if v.state == Health::Down {
        let cause = if v.cause.is_empty() { "quorum lost" } else { &v.cause };
        let _ = writeln!(out, "! {} is DOWN: {cause}", v.name);
    }
    if let Some(sorry) = v.sorry_server.as_ref().filter(|s| s.active) {
        let _ = writeln!(out, "! {}: the sorry server {} is active", v.name, sorry.name);
    }
    if v.suspended {
        let _ = writeln!(
            out,
            "  {}: checks are suspended because its address is not on this host",
            v.name
        );
    }
    // Missing IPVS is reported once, above.
    for service in v.services.iter().filter(|s| !s.set && snapshot.ipvs.available) {
        let _ = writeln!(out, "! {}: {} is missing from the kernel", v.name, service.text);
    }
    let mut down = v.real_servers.iter().filter(|r| r.state == Health::Down && r.order.is_none());
    for r in down.by_ref().take(DOWN_SHOWN) {
        let _ = writeln!(
            out,
            "! {}: {} is DOWN for {}: {}",
            v.name,
            r.name,
            short_duration(r.since.until(now)),
            reason(r)
        );
    }
    let more = down.count();
    if more > 0 {
        let _ = writeln!(out, "! {}: {more} more are DOWN", v.name);
    }
    for r in v.real_servers.iter().filter(|r| r.order.is_some()) {
        let _ = writeln!(out, "  {}: {} {}", v.name, r.name, override_text(r));
    }
}

/// `standfast server list`: every virtual server with its real servers.
pub fn servers(snapshot: &Balancing) -> String {
    let mut out = String::new();
    problems(&mut out, snapshot);
    if snapshot.virtual_servers.is_empty() {
        out.push_str("no virtual_server is configured\n");
    }
    for (index, v) in snapshot.virtual_servers.iter().enumerate() {
        if index > 0 {
            out.push('\n');
        }
        list(&mut out, v, snapshot.time);
    }
    out
}

fn list(out: &mut String, v: &VirtualServer, now: Timestamp) {
    let _ = writeln!(
        out,
        "{}  {} for {}  {} {}  weight {}, quorum {}",
        v.name,
        v.state,
        short_duration(v.since.until(now)),
        v.settings.scheduler,
        v.settings.forwarding,
        v.weight,
        v.quorum
    );
    let rows: Vec<[String; 6]> = v
        .real_servers
        .iter()
        .map(|r| {
            let configured = r.weight.configured;
            let weight = if r.weight.effective == configured {
                configured.to_string()
            } else {
                format!("{} of {configured}", r.weight.effective)
            };
            [
                r.name.clone(),
                state_word(r).to_owned(),
                short_duration(state_since(r).until(now)),
                weight,
                r.connections.active.to_string(),
                r.connections.inactive.to_string(),
            ]
        })
        .collect();
    let titles = ["REAL SERVER", "STATE", "SINCE", "WEIGHT", "ACTIVE", "INACTIVE"];
    let width = |column: usize| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.max().unwrap_or(0).max(titles[column].len())
    };
    let w: [usize; 6] = std::array::from_fn(width);
    let mut line = |cells: [&str; 6]| {
        let [name, state, since, weight, active, inactive] = cells;
        let text = format!(
            "  {name:0$}  {state:1$}  {since:>2$}  {weight:>3$}  {active:>4$}  {inactive:>5$}",
            w[0], w[1], w[2], w[3], w[4], w[5]
        );
        let _ = writeln!(out, "{}", text.trim_end());
    };
    line(titles);
    for row in &rows {
        line(row.each_ref().map(String::as_str));
    }
    for r in &v.real_servers {
        if r.order.is_some() {
            let _ = writeln!(out, "  {} {}", r.name, override_text(r));
        } else if r.state == Health::Down {
            let _ = writeln!(out, "  {}: {}", r.name, reason(r));
        }
    }
    if let Some(sorry) = &v.sorry_server {
        let state = if sorry.active { "active" } else { "on standby" };
        let _ = writeln!(out, "  sorry server {} {state}", sorry.name);
    }
}

/// Explains the state of a virtual server, or of the real servers with that name. `None` if there
/// is none. `local_time` formats a time as `2026-11-21 12:17:54`.
pub fn explain(
    snapshot: &Balancing,
    name: &str,
    local_time: &dyn Fn(Timestamp) -> String,
) -> Option<String> {
    let mut out = String::new();
    for v in &snapshot.virtual_servers {
        if v.matches_name(name) {
            explain_virtual(&mut out, v, snapshot.time, local_time);
        }
        for r in v.real_servers.iter().filter(|r| r.matches_name(name)) {
            explain_real(&mut out, v, r, snapshot.time, local_time);
        }
    }
    (!out.is_empty()).then_some(out)
}

fn explain_virtual(
    out: &mut String,
    v: &VirtualServer,
    now: Timestamp,
    local_time: &dyn Fn(Timestamp) -> String,
) {
    let _ = writeln!(
        out,
        "{} is {} since {} ({})",
        v.name,
        v.state,
        local_time(v.since),
        long_duration(v.since.until(now))
    );
    let mut row = |label: &str, text: &str| wrap(out, label, text);
    if !v.cause.is_empty() {
        row("because", &v.cause);
    }
    row("quorum", &quorum_text(v));
    row("balancing", &format!("{} by {}", v.settings.scheduler, v.settings.forwarding));
    let services = v.services.iter().map(|service| {
        let state = if service.set { "in the kernel" } else { "not in the kernel" };
        format!("{} ({state})", service.text)
    });
    rows(out, "services", services);
    let mut row = |label: &str, text: &str| wrap(out, label, text);
    if let Some(sorry) = &v.sorry_server {
        let state = if sorry.active { "active" } else { "used when the quorum is lost" };
        row("sorry server", &format!("{} {state}", sorry.name));
    }
    if v.suspended {
        row("suspended", "its address is not on this host (ha_suspend)");
    }
    let servers = v.real_servers.iter().map(|r| {
        let (effective, configured) = (r.weight.effective, r.weight.configured);
        format!("{} {}, weight {effective} of {configured}", r.name, state_word(r))
    });
    rows(out, "real servers", servers);
    history(out, v.history.iter(), local_time, |record| record.message.clone());
}

fn explain_real(
    out: &mut String,
    v: &VirtualServer,
    r: &RealServer,
    now: Timestamp,
    local_time: &dyn Fn(Timestamp) -> String,
) {
    let _ = writeln!(
        out,
        "{} of {} is {} since {} ({})",
        r.name,
        v.name,
        state_word(r),
        local_time(state_since(r)),
        long_duration(state_since(r).until(now))
    );
    let mut row = |label: &str, text: &str| wrap(out, label, text);
    if !r.cause.is_empty() {
        row("because", &r.cause);
    }
    if let Some(name) = &r.found_by {
        row("found by", &format!("the DNS name {name}"));
    }
    if r.order.is_some() {
        row("override", &override_text(r));
    }
    row("weight", &weight_text(r));
    let set = if r.set { "in the kernel" } else { "not in the kernel" };
    row("forwarding", &format!("{}, {set}", r.forwarding));
    let c = &r.connections;
    row(
        "connections",
        &format!("{} active, {} inactive, {} persistent", c.active, c.inactive, c.persistent),
    );
    if r.checks.is_empty() {
        row("checks", "none: always considered up");
    }
    rows(out, "checks", r.checks.iter().map(|check| check_text(check, now)));
    let about = |record: &&Record| record.message.contains(&r.name);
    history(out, v.history.iter().filter(about), local_time, |record| record.message.clone());
}

fn quorum_text(v: &VirtualServer) -> String {
    let up = u64::from(v.quorum) + u64::from(v.hysteresis);
    let down = v.quorum.saturating_sub(v.hysteresis);
    if v.hysteresis == 0 {
        format!("weight {} is up, {} required", v.weight, v.quorum)
    } else {
        format!("weight {} is up; gained at {up}, lost below {down}", v.weight)
    }
}

fn weight_text(r: &RealServer) -> String {
    let w = &r.weight;
    let mut text = format!("{} now; {} configured", w.effective, w.configured);
    if w.checks != 0 {
        let _ = write!(text, ", {:+} by its checks", w.checks);
    }
    text
}

fn check_text(check: &Check, now: Timestamp) -> String {
    let mut text = format!("{} {} is {}", check.kind, check.target, check.state);
    if !check.last.is_empty() {
        let _ = write!(text, ": {}", check.last);
    }
    if let Some(at) = check.last_time {
        let _ = write!(text, ", {} ago", long_duration(at.until(now)));
    }
    if check.suspended {
        text.push_str(", suspended");
    } else if let Some(next) = check.next_in {
        let _ = write!(text, ", next in {}", long_duration(next));
    }
    if check.failures > 0 && check.state != Health::Down {
        let _ = write!(text, ", {} tolerated", times(check.failures));
    }
    if check.adds != 0 {
        let _ = write!(text, ", adds {:+} to the weight", check.adds);
    }
    text
}

/// The state that lists show: an override takes precedence over the health.
fn state_word(r: &RealServer) -> &'static str {
    match r.order {
        Some(Override::Drain { finished: true, .. }) => "DRAINED",
        Some(Override::Drain { .. }) => "DRAINING",
        Some(Override::Disable) => "DISABLED",
        Some(Override::Weight { .. }) | None => r.state.as_str(),
    }
}

/// Since when [`state_word`] applies.
fn state_since(r: &RealServer) -> Timestamp {
    match r.order {
        Some(Override::Drain { .. } | Override::Disable) => r.ordered.unwrap_or(r.since),
        Some(Override::Weight { .. }) | None => r.since,
    }
}

fn override_text(r: &RealServer) -> String {
    let reach = match &r.found_by {
        Some(name) if r.ordered_by_name => format!(" (for every address of {name})"),
        Some(name) => format!(" (for this address of {name} only)"),
        None => String::new(),
    };
    let order = match r.order {
        Some(Override::Weight { weight }) => {
            format!("has weight {weight}, set by an operator; {} configured", r.weight.configured)
        }
        Some(Override::Drain { finished: true, .. }) => "was drained by an operator".to_owned(),
        Some(Override::Drain { deadline_in, .. }) => {
            let Connections { active, inactive, .. } = r.connections;
            let until = deadline_in
                .map_or(String::new(), |left| format!(", at most {} more", long_duration(left)));
            format!(
                "is being drained by an operator: {active} active and {inactive} inactive connections{until}"
            )
        }
        Some(Override::Disable) => "was disabled by an operator".to_owned(),
        None => String::new(),
    };
    order + &reach
}

fn reason(r: &RealServer) -> &str {
    match r.cause.as_str() {
        "" if r.address.is_none() => "its DNS name does not resolve",
        "" => "no check has succeeded yet",
        cause => cause,
    }
}

#[cfg(test)]
mod tests {
    use control::balancing::{Ipvs, Service, Settings, SorryServer, Weight};

    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_micros(seconds * 1_000_000)
    }

    fn real(host: u8, state: Health) -> RealServer {
        RealServer {
            name: format!("[10.0.0.{host}]:tcp:80"),
            address: Some(([10, 0, 0, host], 80).into()),
            state,
            since: at(100),
            weight: Weight { configured: 1, checks: 0, effective: u32::from(state == Health::Up) },
            forwarding: "NAT".into(),
            set: state == Health::Up,
            ..RealServer::default()
        }
    }

    fn snapshot() -> Balancing {
        let mut failing = real(3, Health::Down);
        failing.cause = "HTTP 503, wanted 200-299, from 10.0.0.3:80 after 41 ms".into();
        failing.checks = vec![Check {
            kind: "HTTP_GET".into(),
            target: "10.0.0.3:80".into(),
            state: Health::Down,
            last: failing.cause.clone(),
            last_time: Some(at(160)),
            next_in: Some(1.0),
            ..Check::default()
        }];
        let mut draining = real(4, Health::Up);
        draining.ordered = Some(at(155));
        draining.order = Some(Override::Drain { deadline_in: Some(20.0), finished: false });
        draining.weight.effective = 0;
        draining.connections = Connections { active: 2, inactive: 1, persistent: 0 };
        let web = VirtualServer {
            name: "[198.51.100.1]:tcp:80".into(),
            protocol: "tcp".into(),
            services: vec![Service {
                text: "TCP 198.51.100.1:80".into(),
                set: true,
                ..Service::default()
            }],
            state: Health::Up,
            since: at(100),
            weight: 1,
            quorum: 1,
            sorry_server: Some(SorryServer {
                name: "[10.0.0.9]:tcp:80".into(),
                ..SorryServer::default()
            }),
            settings: Settings {
                scheduler: "wrr".into(),
                forwarding: "NAT".into(),
                ..Settings::default()
            },
            real_servers: vec![real(2, Health::Up), failing, draining],
            ..VirtualServer::default()
        };
        Balancing {
            time: at(165),
            ipvs: Ipvs { available: true, ..Ipvs::default() },
            virtual_servers: vec![web],
            ..Balancing::default()
        }
    }

    #[test]
    fn overview_lists_virtual_servers_and_then_problems() {
        assert_eq!(
            status(&snapshot()),
            "VIRTUAL SERVER         STATE     SINCE  SERVING  WEIGHT  QUORUM  ACTIVE\n\
             [198.51.100.1]:tcp:80  UP        1m05s      1/3       1       1       2\n\
             ! [198.51.100.1]:tcp:80: [10.0.0.3]:tcp:80 is DOWN for 1m05s: HTTP 503, wanted \
             200-299, from 10.0.0.3:80 after 41 ms\n  \
             [198.51.100.1]:tcp:80: [10.0.0.4]:tcp:80 is being drained by an operator: 2 active and 1 \
             inactive connections, at most 20 s more\n"
        );
    }

    #[test]
    fn list_has_one_line_per_real_server() {
        assert_eq!(
            servers(&snapshot()),
            "[198.51.100.1]:tcp:80  UP for 1m05s  wrr NAT  weight 1, quorum 1\n  \
             REAL SERVER        STATE     SINCE  WEIGHT  ACTIVE  INACTIVE\n  \
             [10.0.0.2]:tcp:80  UP        1m05s       1       0         0\n  \
             [10.0.0.3]:tcp:80  DOWN      1m05s  0 of 1       0         0\n  \
             [10.0.0.4]:tcp:80  DRAINING    10s  0 of 1       2         1\n  \
             [10.0.0.3]:tcp:80: HTTP 503, wanted 200-299, from 10.0.0.3:80 after 41 ms\n  \
             [10.0.0.4]:tcp:80 is being drained by an operator: 2 active and 1 inactive connections, at most \
             20 s more\n  \
             sorry server [10.0.0.9]:tcp:80 on standby\n"
        );
    }

    #[test]
    fn missing_ipvs_and_its_remedy_come_first() {
        let mut all = snapshot();
        all.ipvs = Ipvs {
            problem: Some("the kernel has no IPVS".into()),
            remedy: Some("modprobe ip_vs".into()),
            retry_in: Some(12.0),
            ..Ipvs::default()
        };
        assert!(status(&all).starts_with(
            "! load balancing is unavailable: the kernel has no IPVS\n  remedy: modprobe ip_vs\n  \
             next attempt in 12 s\n"
        ));
    }

    #[test]
    fn explain_describes_virtual_and_real_servers() {
        let local = |t: Timestamp| format!("t{}", t.secs());
        let text = explain(&snapshot(), "198.51.100.1:80", &local).unwrap();
        assert!(text.starts_with("[198.51.100.1]:tcp:80 is UP since t100 (1 min 5 s)\n"), "{text}");
        assert!(text.contains("  quorum       weight 1 is up, 1 required\n"), "{text}");
        let text = explain(&snapshot(), "10.0.0.3", &local).unwrap();
        assert!(
            text.starts_with(
                "[10.0.0.3]:tcp:80 of [198.51.100.1]:tcp:80 is DOWN since t100 (1 min 5 s)\n  \
                 because      HTTP 503, wanted 200-299, from 10.0.0.3:80 after 41 ms\n"
            ),
            "{text}"
        );
        assert!(text.lines().all(|l| l.chars().count() <= 80), "{text}");
        assert!(explain(&snapshot(), "10.0.0.77", &local).is_none());
    }
}
