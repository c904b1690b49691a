//! `standfast server list`: the servers as each node sees them.

use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;

use control::balancing::ALL;
use control::overrides::{Action, Override, ServerState, Target};
use control::server_commands::{NodeServers, Reason, server_target};
use control::{Balancing, Timestamp};
use inspect::api::Error;
use serde_json::json;

use super::nodes::Nodes;
use super::{Finished, ipvs, suggestion};
use crate::commands::{now, pretty};

const TITLES: [&str; 6] = ["SERVER", "NODE", "ADDRESS", "STATE", "WEIGHT", "CONNECTIONS"];

/// Lists the servers that `name` selects: a virtual server, or else a server, an address or a backend.
pub(super) fn list(nodes: &Nodes, name: Option<&str>, json: bool) -> Result<Finished, Error> {
    let balancing = ipvs::servers(&nodes.api, name.unwrap_or(ALL));
    let name = name.filter(|name| *name != ALL);
    let target = name.and_then(|name| match balancing {
        Ok(_) => Some(Target::RealServer { virtual_server: name.into(), real_server: ALL.into() }),
        Err(_) => server_target(name).ok(),
    });
    let mut listed = nodes.servers(target.as_ref())?;
    if let Some(name) = name.filter(|_| target.is_none()) {
        let is_wanted = |it: &ServerState| matches!(&it.name, Target::Server { backend, .. } if backend == name);
        listed.iter_mut().for_each(|node| node.servers.retain(is_wanted));
    }
    // Nodes that are connected only for the status page are no group, and so were not missed.
    let is_missed =
        |node: &NodeServers| node.missed.as_ref().is_some_and(|it| it.reason != Reason::NoGroup);
    let missed = listed.iter().filter(|node| is_missed(node)).filter_map(missed_line);
    let missed = missed.reduce(|all, next| format!("{all}\n{next}"));
    if let Err(error) = &balancing
        && missed.is_none()
        && listed.iter().all(|node| node.servers.is_empty())
    {
        let of_ipvs =
            if let Error::Refused(reason) = error { format!("\n{reason}") } else { String::new() };
        return Err(Error::Refused(match name {
            Some(name) => format!("no server matches `{name}`{}{of_ipvs}", suggestion(nodes, name)),
            None => format!("no running proxy has a server{of_ipvs}"),
        }));
    }
    let balancing = balancing.ok();
    let text = if json {
        document(balancing.as_ref(), &listed)?
    } else {
        text(balancing.as_ref(), &listed, now())
    };
    Ok(Finished { text, missed })
}

fn missed_line(node: &NodeServers) -> Option<String> {
    Some(format!("{} was missed: {}", node.name, node.missed.as_ref()?.message))
}

/// This node's IPVS state, with the servers of all nodes added.
fn document(balancing: Option<&Balancing>, nodes: &[NodeServers]) -> Result<String, Error> {
    let mut document = balancing.map_or_else(|| Ok(json!({})), serde_json::to_value)?;
    let rows = Row::all(nodes);
    let differing = rows.iter().filter(|row| row.differs(nodes)).map(|row| row.name);
    document["nodes"] = json!(nodes);
    document["differences"] = json!(differing.collect::<Vec<_>>());
    pretty(&document)
}

fn text(balancing: Option<&Balancing>, nodes: &[NodeServers], now: Timestamp) -> String {
    let mut rows = Row::all(nodes);
    // The IPVS table of this node has more details, but not the authors of overrides or the other nodes.
    if balancing.is_some() && nodes.len() == 1 {
        rows.retain(|row| {
            matches!(row.name, Target::Server { .. }) || !row.notes(nodes, now).is_empty()
        });
    }
    let outside =
        nodes.iter().filter(|it| it.missed.as_ref().is_some_and(|it| it.reason == Reason::NoGroup));
    let outside: String =
        outside.filter_map(missed_line).map(|line| format!("! {line}\n")).collect();
    let ipvs = balancing.map(diagnose::text::balancing::servers).unwrap_or_default();
    let parts = [ipvs, table(&rows, nodes, now), outside];
    parts.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join("\n")
}

fn table(rows: &[Row<'_>], nodes: &[NodeServers], now: Timestamp) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let cells: Vec<Vec<[String; 6]>> = rows.iter().map(|row| row.cells(nodes)).collect();
    let widths: [usize; 6] = std::array::from_fn(|column| {
        let lengths = cells.iter().flatten().map(|line| line[column].chars().count());
        lengths.fold(TITLES[column].len(), usize::max)
    });
    let line = |mark: char, [name, node, address, state, weight, connections]: [&str; 6]| {
        let [w0, w1, w2, w3, w4, w5] = widths;
        let line = format!(
            "{mark} {name:w0$}  {node:w1$}  {address:w2$}  {state:w3$}  {weight:>w4$}  {connections:>w5$}"
        );
        line.trim_end().to_owned() + "\n"
    };
    let (mut out, mut differing) = (line(' ', TITLES), 0);
    for (row, cells) in rows.iter().zip(&cells) {
        let differs = row.differs(nodes);
        differing += usize::from(differs);
        for cells in cells {
            out += &line(if differs { '!' } else { ' ' }, cells.each_ref().map(String::as_str));
        }
        for note in row.notes(nodes, now) {
            // Writing to a string cannot fail.
            let _ = writeln!(out, "    {note}");
        }
    }
    if differing > 0 {
        let servers = if differing == 1 { "server" } else { "servers" };
        let _ = writeln!(out, "\n! the nodes differ on {differing} {servers}");
    }
    out
}

/// One server on all nodes.
struct Row<'a> {
    name: &'a Target,
    /// For each node: the server there, and its connections in all processes.
    views: Vec<Option<(&'a ServerState, u64)>>,
}

impl<'a> Row<'a> {
    fn all(nodes: &'a [NodeServers]) -> Vec<Self> {
        let (mut rows, mut positions) = (Vec::new(), HashMap::new());
        for (number, node) in nodes.iter().enumerate() {
            for server in &node.servers {
                let position = *positions.entry(&server.name).or_insert_with(|| {
                    rows.push(Self { name: &server.name, views: vec![None; nodes.len()] });
                    rows.len() - 1
                });
                rows[position].views[number].get_or_insert((server, 0)).1 += server.connections;
            }
        }
        rows
    }

    /// The nodes that have the server, or are known to lack it.
    fn known<'n>(
        &self,
        nodes: &'n [NodeServers],
    ) -> impl Iterator<Item = (&'n str, Option<(&'a ServerState, u64)>)> {
        let all = nodes.iter().zip(self.views.iter().copied());
        all.filter(|(node, view)| view.is_some() || node.missed.is_none())
            .map(|(node, view)| (&*node.name, view))
    }

    /// Whether the nodes would treat a new client differently, or have different overrides.
    fn differs(&self, nodes: &[NodeServers]) -> bool {
        // Deadlines and the counts of `UP 1/3` are never quite the same.
        let kind = |record: &Override| match record.action {
            Action::Drain { .. } => Action::Drain { deadline: None },
            action => action,
        };
        let key = |(it, _): (&'a ServerState, u64)| {
            let overrides =
                [&it.overrides.state, &it.overrides.weight].map(|it| it.as_ref().map(kind));
            (it.address, it.state.split(' ').next(), it.weight, overrides)
        };
        let keys: Vec<_> = self.known(nodes).map(|(_, view)| view.map(key)).collect();
        keys.windows(2).any(|pair| pair[0] != pair[1])
    }

    fn cells(&self, nodes: &[NodeServers]) -> Vec<[String; 6]> {
        let cells = |(node, view): (&str, Option<(&ServerState, u64)>)| {
            let (name, node, none) = (self.name.to_string(), node.to_owned(), || "-".to_owned());
            let Some((server, connections)) = view else {
                return [name, node, none(), "absent".to_owned(), none(), none()];
            };
            let address = server.address.map_or_else(none, |it| it.to_string());
            [
                name,
                node,
                address,
                server.state.clone(),
                server.weight.to_string(),
                connections.to_string(),
            ]
        };
        self.known(nodes).map(cells).collect()
    }

    /// The descriptions of its overrides, without duplicates.
    fn notes(&self, nodes: &[NodeServers], now: Timestamp) -> Vec<String> {
        let servers = self.known(nodes).filter_map(|(_, view)| view);
        let records =
            servers.flat_map(|(it, _)| it.overrides.state.iter().chain(&it.overrides.weight));
        let mut seen = HashSet::new();
        let is_new = |it: &&'a Override| {
            seen.insert((&it.target, &it.by, &it.node, std::mem::discriminant(&it.action)))
        };
        records.filter(is_new).map(|it| it.describe(now)).collect()
    }
}

#[cfg(test)]
mod tests {
    use control::server_commands::Missed;

    use super::super::tests::{drained, node, server};
    use super::*;

    #[test]
    fn differences_are_marked_except_for_unreachable_nodes() {
        let rising = ServerState { state: "UP 1/3".into(), ..server("a", 2) };
        let silent =
            NodeServers { missed: Some(Missed::new(Reason::Unreachable, "")), ..node("lb3", []) };
        let nodes = [
            node("lb1", [server("a", 1), drained("b", 3), server("a", 4), server("c", 0)]),
            node("lb2", [rising, server("b", 0)]),
            silent,
        ];
        let expected = "  SERVER  NODE  ADDRESS  STATE   WEIGHT  CONNECTIONS
  app/a   lb1   -        UP           1            5
  app/a   lb2   -        UP 1/3       1            2
! app/b   lb1   -        DRAIN        1            3
! app/b   lb2   -        UP           1            0
    drained by alice on lb1
! app/c   lb1   -        UP           1            0
! app/c   lb2   -        absent       -            -

! the nodes differ on 2 servers
";
        assert_eq!(text(None, &nodes, Timestamp::default()), expected);
    }
}
