//! `drain --wait`: polls the nodes until none has a connection to the server.

use std::io::Write;
use std::thread::sleep;
use std::time::{Duration, Instant};

use control::overrides::{ServerState, Target};
use control::server_commands::{NodeServers, Outcome};
use inspect::api::Error;
use process::output::escape_controls;

use super::ipvs;
use super::nodes::Nodes;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may fail to respond, as it does during a restart.
const GRACE: Duration = Duration::from_secs(5);

/// The result of one poll.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Drained,
    /// A description of the open connections.
    Open(String),
    /// Why the connections of a node are not known.
    Unknown(String),
    /// Why the drain will not end.
    Failed(String),
}

/// Writes the open connections to `out` until there are none. Nodes that have missed the drain are left out.
pub(super) fn wait(
    nodes: &Nodes,
    target: &Target,
    drain: &Outcome,
    out: &mut dyn Write,
) -> Result<(), Error> {
    if let Target::RealServer { virtual_server, real_server } = target {
        ipvs::wait_drained(&nodes.api, virtual_server, real_server, out)?;
    }
    let (mut shown, mut responded) = (None::<(String, Instant)>, Instant::now());
    loop {
        let listed = nodes.servers(Some(target)).map(|mut listed| {
            listed.retain(|node| {
                drain.nodes.iter().any(|it| it.confirmed && it.address == node.address)
            });
            listed
        });
        match listed.map_or_else(|error| Progress::Unknown(error.to_string()), |it| progress(&it)) {
            Progress::Drained => return Ok(()),
            Progress::Failed(reason) => return Err(Error::Unattainable(reason)),
            Progress::Unknown(reason) if responded.elapsed() > GRACE => {
                return Err(Error::Unattainable(format!(
                    "cannot tell whether {target} is drained: {reason}\nThe drain stays in effect"
                )));
            }
            Progress::Unknown(_) => {}
            Progress::Open(text) => {
                responded = Instant::now();
                if shown
                    .as_ref()
                    .is_none_or(|(last, at)| *last != text && at.elapsed() > PROGRESS_INTERVAL)
                {
                    writeln!(out, "{}", escape_controls(&text))?;
                    out.flush()?;
                    shown = Some((text, responded));
                }
            }
        }
        sleep(POLL_INTERVAL);
    }
}

fn progress(nodes: &[NodeServers]) -> Progress {
    for node in nodes {
        for server in node.servers.iter().filter(|it| it.state != ServerState::FINISHING) {
            let (name, node) = (&server.name, &node.name);
            if server.overrides.state.is_none() {
                return Progress::Failed(format!(
                    "{name} is no longer draining on {node}: the drain was cancelled, or has expired"
                ));
            }
            if server.usable {
                return Progress::Failed(format!("{name} still receives connections on {node}"));
            }
        }
    }
    if let Some((node, missed)) = nodes.iter().find_map(|it| Some((&it.name, it.missed.as_ref()?)))
    {
        return Progress::Unknown(format!("{node} cannot be asked: {}", missed.message));
    }
    let open = nodes.iter().filter_map(|node| {
        let count: u64 = node.servers.iter().map(|it| it.connections).sum();
        (count > 0).then(|| format!("{count} on {}", node.name))
    });
    match open.collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => Progress::Drained,
        counts => Progress::Open(format!("open connections: {counts}")),
    }
}

#[cfg(test)]
mod tests {
    use control::server_commands::{Missed, Reason};

    use super::super::tests::{drained, node, server};
    use super::*;

    #[test]
    fn a_drain_ends_when_every_node_has_reported_no_connection() {
        let idle = node("lb1", [drained("a", 0)]);
        let with = |other| progress(&[idle.clone(), other]);
        assert_eq!(with(node("lb2", [])), Progress::Drained);
        let finishing = ServerState { state: ServerState::FINISHING.into(), ..server("a", 2) };
        let busy = node("lb2", [drained("a", 1), finishing]);
        assert_eq!(with(busy), Progress::Open("open connections: 3 on lb2".into()));
        let missed = Some(Missed::new(Reason::Unreachable, "timed out"));
        let silent = NodeServers { missed, ..node("lb2", []) };
        assert_eq!(with(silent), Progress::Unknown("lb2 cannot be asked: timed out".into()));
        let enabled = with(node("lb2", [server("a", 0)]));
        assert!(
            matches!(enabled, Progress::Failed(it) if it.starts_with("app/a is no longer draining on lb2"))
        );
    }
}
