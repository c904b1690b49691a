//! The virtual and real servers of this node, with the details that only IPVS has.

use std::collections::HashSet;
use std::io::Write;
use std::thread;
use std::time::Duration;

use control::balancing::ALL;
use control::{Balancing, balancing};
use inspect::api::{Api, Error, encoded};

/// Interval for counting open connections while waiting for a drain.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn servers(api: &Api, virtual_server: &str) -> Result<Balancing, Error> {
    api.read(&format!("/v1/servers?virtual_server={}", encoded(virtual_server)))
}

/// Prints the number of open connections until there are none or the deadline has passed.
pub(super) fn wait_drained(
    api: &Api,
    virtual_server: &str,
    real_server: &str,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let mut before = None;
    let mut followed = Followed::new();
    loop {
        let progress = match servers(api, virtual_server) {
            Ok(shown) => Progress::of(&shown, real_server, &mut followed),
            // Only other nodes have this virtual server, or the balancer does not respond. The group's list shows
            // which.
            Err(Error::Refused(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        match progress.verdict() {
            Verdict::Drained => return Ok(()),
            Verdict::Ended(name) => {
                return Err(Error::Unattainable(format!(
                    "{name} is no longer draining: another command or a reload cancelled the drain"
                )));
            }
            Verdict::Sorry(name) => {
                return Err(Error::Unattainable(format!(
                    "{name} still receives connections: it is also the sorry server, and the \
                     quorum is lost"
                )));
            }
            Verdict::InProgress if before != Some(progress.open) => {
                let Open { active, inactive } = progress.open;
                // As in `ipvsadm`: inactive connections are closing, or their protocol has no end
                // of connection.
                writeln!(out, "{active} active and {inactive} inactive connections")?;
                out.flush()?;
                before = Some(progress.open);
            }
            Verdict::InProgress => {}
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// The names of the virtual and real servers that were seen draining. After a reload they may no longer match the DNS
/// name, and may get clients again.
type Followed = HashSet<(String, String)>;

/// Connection counts in the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Open {
    active: u64,
    inactive: u64,
}

/// The progress of a drain.
#[derive(Debug, Default, PartialEq)]
struct Progress {
    /// Connections of draining servers.
    open: Open,
    /// Number of draining servers.
    draining: usize,
    /// A server with another override, or none.
    other: Option<String>,
    /// A server that stays in use as the sorry server.
    sorry: Option<String>,
}

#[derive(Debug, PartialEq)]
enum Verdict<'a> {
    /// No connection is open, or the deadline has passed. Also for a server that a reload has
    /// removed.
    Drained,
    /// The drain is still in progress.
    InProgress,
    /// This server is not draining.
    Ended(&'a str),
    /// This server gets new clients as the sorry server.
    Sorry(&'a str),
}

impl Progress {
    fn of(shown: &Balancing, real_server: &str, followed: &mut Followed) -> Self {
        let mut progress = Self::default();
        let all =
            shown.virtual_servers.iter().flat_map(|v| v.real_servers.iter().map(move |r| (v, r)));
        for (v, r) in all {
            let names = (v.name.clone(), r.name.clone());
            if !(real_server == ALL || r.matches_name(real_server) || followed.contains(&names)) {
                continue;
            }
            if v.sorry_server.as_ref().is_some_and(|it| it.active && it.name == r.name) {
                progress.sorry = Some(r.name.clone());
            }
            match r.order {
                // A drain leaves a disabled server disabled.
                Some(
                    balancing::Override::Drain { finished: true, .. }
                    | balancing::Override::Disable,
                ) => {}
                Some(balancing::Override::Drain { .. }) => {
                    followed.insert(names);
                    progress.draining += 1;
                    progress.open.active += r.connections.active;
                    progress.open.inactive += r.connections.inactive;
                }
                _ => progress.other = Some(r.name.clone()),
            }
        }
        progress
    }

    fn verdict(&self) -> Verdict<'_> {
        if let Some(name) = &self.sorry {
            return Verdict::Sorry(name);
        }
        match &self.other {
            _ if self.draining > 0 => Verdict::InProgress,
            Some(name) => Verdict::Ended(name),
            None => Verdict::Drained,
        }
    }
}

#[cfg(test)]
mod tests {
    use control::balancing::{Connections, RealServer, VirtualServer};

    use super::*;

    fn real(host: u8, order: Option<balancing::Override>) -> RealServer {
        RealServer {
            name: format!("[10.0.0.{host}]:tcp:80"),
            address: Some(([10, 0, 0, host], 80).into()),
            order,
            connections: Connections { active: 2, inactive: 1, persistent: 7 },
            ..RealServer::default()
        }
    }

    fn farm(real_servers: Vec<RealServer>) -> Balancing {
        let web = VirtualServer { real_servers, ..VirtualServer::default() };
        Balancing { virtual_servers: vec![web], ..Balancing::default() }
    }

    fn first_poll(shown: &Balancing, real_server: &str) -> Progress {
        Progress::of(shown, real_server, &mut Followed::new())
    }

    const DRAINING: Option<balancing::Override> =
        Some(balancing::Override::Drain { deadline_in: None, finished: false });
    const DRAINED: Option<balancing::Override> =
        Some(balancing::Override::Drain { deadline_in: None, finished: true });

    #[test]
    fn a_drain_is_waited_for_until_the_last_server_is_done() {
        let both = farm(vec![real(2, DRAINING), real(3, DRAINED)]);
        let progress = first_poll(&both, "all");
        assert_eq!(progress.open, Open { active: 2, inactive: 1 });
        assert_eq!(progress.verdict(), Verdict::InProgress);
        assert_eq!(first_poll(&both, "10.0.0.3").verdict(), Verdict::Drained);
        let disabled = farm(vec![real(2, Some(balancing::Override::Disable))]);
        assert_eq!(first_poll(&disabled, "all").verdict(), Verdict::Drained);
        // A server that a reload has removed has no connections.
        assert_eq!(first_poll(&both, "10.0.0.4").verdict(), Verdict::Drained);
    }

    #[test]
    fn cancelled_drain_ends_the_wait() {
        let all = farm(vec![real(2, None)]);
        let progress = first_poll(&all, "10.0.0.2:80");
        assert_eq!(progress.verdict(), Verdict::Ended("[10.0.0.2]:tcp:80"));
    }

    #[test]
    fn server_renamed_by_a_reload_is_not_drained() {
        let named = RealServer { found_by: Some("web1:80".to_owned()), ..real(2, DRAINING) };
        let mut followed = Followed::new();
        assert_eq!(
            Progress::of(&farm(vec![named]), "web1", &mut followed).verdict(),
            Verdict::InProgress
        );
        let progress = Progress::of(&farm(vec![real(2, None)]), "web1", &mut followed);
        assert_eq!(progress.verdict(), Verdict::Ended("[10.0.0.2]:tcp:80"));
    }

    #[test]
    fn active_sorry_server_is_not_drained() {
        let name = "[10.0.0.2]:tcp:80";
        for (active, expected) in [(true, Verdict::Sorry(name)), (false, Verdict::Drained)] {
            let mut shown = farm(vec![real(2, DRAINED)]);
            shown.virtual_servers[0].sorry_server = Some(balancing::SorryServer {
                name: name.to_owned(),
                active,
                inhibit: false,
                connections: Connections::default(),
            });
            assert_eq!(first_poll(&shown, "10.0.0.2").verdict(), expected);
        }
    }
}
