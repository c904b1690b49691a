//! Small messages on the rig: CPU time per request, beside the floor that a bare relay sets.

use super::config::{Config, HTTP, RULES, TCP, TLS};
use super::report::{self, HAPROXY, RATIO, STANDFAST, TARGET, Table};
use super::rig::{self, Clients, Rig};
use super::stage::{Placement, Stage};
use super::turns::Rounds;
use super::{Group, Result};
use crate::table::Unit;

pub(super) const GROUP: Group = Group {
    name: "small",
    columns: &[("Workload", 37), HAPROXY, STANDFAST, RATIO, ("Floor", 5), TARGET, ("Packets", 17)],
    workloads: || WORKLOADS.iter().map(|it| it.name).collect(),
    measure,
    has_summary: true,
};

struct Workload {
    name: &'static str,
    title: &'static str,
    config: Config<'static>,
    clients: Clients,
    relay: [&'static str; 2],
    target: f64,
}

const HTTP_RELAY: [&str; 2] = ["relay", "http"];
const TCP_RELAY: [&str; 2] = ["relay", "tcp"];
const HTTP2_RELAY: [&str; 2] = ["h2relay", "site.pem"];

const WORKLOADS: &[Workload] = &[
    Workload {
        name: "ka",
        title: "HTTP/1 keep-alive",
        config: HTTP,
        clients: Clients::KeepAlive,
        relay: HTTP_RELAY,
        target: 0.70,
    },
    Workload {
        name: "rules",
        title: "With ACLs, header rules and a cookie",
        config: RULES,
        clients: Clients::KeepAlive,
        relay: HTTP_RELAY,
        target: 0.68,
    },
    Workload {
        name: "close",
        title: "HTTP/1, a connection per request",
        config: HTTP,
        clients: Clients::Close,
        relay: HTTP_RELAY,
        target: 0.75,
    },
    Workload {
        name: "tcp",
        title: "`mode tcp`, persistent connections",
        config: TCP,
        clients: Clients::KeepAlive,
        relay: TCP_RELAY,
        target: 0.82,
    },
    Workload {
        name: "tcpclose",
        title: "`mode tcp`, a connection per request",
        config: TCP,
        clients: Clients::Close,
        relay: TCP_RELAY,
        target: 0.88,
    },
    Workload {
        name: "h2",
        title: "HTTP/2, TLS, 8 connections, 8 streams",
        config: TLS,
        clients: Clients::Http2 { streams: 8 },
        relay: HTTP2_RELAY,
        target: 0.48,
    },
    Workload {
        name: "h2x1",
        title: "HTTP/2, TLS, 64 connections, 1 stream",
        config: TLS,
        clients: Clients::Http2 { streams: 1 },
        relay: HTTP2_RELAY,
        target: 0.62,
    },
];

fn measure(stage: &Stage, index: usize, table: &mut Table) -> Result<()> {
    let workload = &WORKLOADS[index];
    let mut rig = Rig::start(stage, workload.clients)?;
    let [haproxy, standfast] = stage.start_both(workload.config, Placement::Rig)?;
    let proxies = [haproxy, standfast, rig::start_relay(stage, workload.relay)?];
    let mut packets = [0.0; 3];
    let rounds = Rounds::measure(stage, workload.name, &proxies, |index| {
        let turn = rig.turn(&proxies[index], stage.options.turn_length())?;
        packets[index] = turn.packets_sent;
        Ok(turn.cpu_time)
    })?;
    let ratio = rounds.ratio(1, 0);
    let cells = [
        workload.title.to_owned(),
        Unit::Time.format(rounds.median(0)),
        Unit::Time.format(rounds.median(1)),
        ratio.to_string(),
        format!("{:.2}", rounds.ratio(2, 0).median),
        report::target(ratio.median, workload.target),
        packets.map(|it| format!("{it:.1}")).join(" / "),
    ];
    table.add(workload.name, ratio.median, &cells);
    Ok(())
}
