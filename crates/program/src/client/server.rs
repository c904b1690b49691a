//! `standfast server`: shows virtual and real servers, and sends operators' overrides.

use std::collections::HashSet;
use std::io::Write;
use std::thread;
use std::time::Duration;

use serde_json::json;
use status::Balancing;
use status::api::ServerCommand;
use status::balancing::{self, ALL};

use super::http::encoded;
use super::{Api, Error, done, pretty};

/// Time for an order. The role has 10 s to answer the daemon.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Interval for counting open connections while waiting for a drain.
const LOOK: Duration = Duration::from_millis(500);

/// An override and its servers.
pub(crate) struct Order<'a> {
    pub(crate) virtual_server: &'a str,
    pub(crate) real_server: &'a str,
    pub(crate) order: ServerCommand,
    /// Whether to wait until a drain has ended.
    pub(crate) wait: bool,
}

/// `standfast server list [VS]`.
pub(crate) fn list(api: &Api, virtual_server: Option<&str>, json: bool) -> Result<String, Error> {
    let shown = servers(api, virtual_server.unwrap_or(ALL))?;
    if json { pretty(&shown) } else { Ok(status::text::balancing::servers(&shown)) }
}

fn servers(api: &Api, virtual_server: &str) -> Result<Balancing, Error> {
    api.read(&format!("/v1/servers?virtual_server={}", encoded(virtual_server)))
}

/// `standfast server retry`.
pub(crate) fn retry(api: &Api) -> Result<String, Error> {
    done(api.ask("POST", "/v1/ipvs/retry", None::<&()>, TIMEOUT)?.value(&[200])?)
}

/// `standfast server weight|drain|disable|enable VS RS`.
pub(crate) fn order(api: &Api, order: &Order<'_>, out: &mut dyn Write) -> Result<String, Error> {
    let Order { virtual_server, real_server, .. } = order;
    let mut body = json!({ "virtual_server": virtual_server, "real_server": real_server });
    let action = match order.order {
        ServerCommand::Weight { weight } => {
            body["weight"] = weight.into();
            "weight"
        }
        ServerCommand::Drain { deadline_ms } => {
            body["deadline_ms"] = deadline_ms.into();
            "drain"
        }
        ServerCommand::Disable => "disable",
        ServerCommand::Enable => "enable",
    };
    let target = format!("/v1/servers/{action}");
    let told = done(api.ask("POST", &target, Some(&body), TIMEOUT)?.value(&[200])?)?;
    if !order.wait {
        return Ok(told);
    }
    out.write_all(crate::terminal::harmless(&told).as_bytes())?;
    wait_drained(api, order, out)
}

/// Prints the number of open connections until there are none or the deadline has passed.
fn wait_drained(api: &Api, order: &Order<'_>, out: &mut dyn Write) -> Result<String, Error> {
    let mut before = None;
    let mut followed = Followed::new();
    loop {
        let left = Left::of(&servers(api, order.virtual_server)?, order.real_server, &mut followed);
        match left.verdict() {
            Verdict::Drained => return Ok("drained\n".to_owned()),
            Verdict::Ended(name) => {
                return Err(Error::InVain(format!(
                    "{name} is no longer draining: another command or a reload cancelled the drain"
                )));
            }
            Verdict::Sorry(name) => {
                return Err(Error::InVain(format!(
                    "{name} still receives connections: it is also the sorry server, and the \
                     quorum is lost"
                )));
            }
            Verdict::Waits if before != Some(left.open) => {
                let Open { active, inactive } = left.open;
                // As in `ipvsadm`: inactive connections are closing, or their protocol has no end
                // of connection.
                writeln!(out, "{active} active and {inactive} inactive connections")?;
                out.flush()?;
                before = Some(left.open);
            }
            Verdict::Waits => {}
        }
        thread::sleep(LOOK);
    }
}

/// The names of the virtual and real servers that were seen draining. After a reload they may not answer to the
/// DNS name any more, and have clients again.
type Followed = HashSet<(String, String)>;

/// Connection counts in the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Open {
    active: u64,
    inactive: u64,
}

/// The progress of a drain.
#[derive(Debug, Default, PartialEq)]
struct Left {
    /// Connections of draining servers.
    open: Open,
    /// Number of draining servers.
    draining: usize,
    /// A server with another override, or none.
    other: Option<String>,
    /// A server that goes on as the sorry server.
    sorry: Option<String>,
}

#[derive(Debug, PartialEq)]
enum Verdict<'a> {
    /// No connection is open, or the deadline has passed. Also for a server that a reload has
    /// removed.
    Drained,
    /// It goes on.
    Waits,
    /// This server is not draining.
    Ended(&'a str),
    /// This server gets new clients as the sorry server.
    Sorry(&'a str),
}

impl Left {
    fn of(shown: &Balancing, real_server: &str, followed: &mut Followed) -> Self {
        let mut left = Self::default();
        let all =
            shown.virtual_servers.iter().flat_map(|v| v.real_servers.iter().map(move |r| (v, r)));
        for (v, r) in all {
            let names = (v.name.clone(), r.name.clone());
            if !(real_server == ALL || r.answers_to(real_server) || followed.contains(&names)) {
                continue;
            }
            if v.sorry_server.as_ref().is_some_and(|it| it.active && it.name == r.name) {
                left.sorry = Some(r.name.clone());
            }
            match r.order {
                // A drain leaves a disabled server as it is: out.
                Some(
                    balancing::Override::Drain { finished: true, .. }
                    | balancing::Override::Disable,
                ) => {}
                Some(balancing::Override::Drain { .. }) => {
                    followed.insert(names);
                    left.draining += 1;
                    left.open.active += r.connections.active;
                    left.open.inactive += r.connections.inactive;
                }
                _ => left.other = Some(r.name.clone()),
            }
        }
        left
    }

    fn verdict(&self) -> Verdict<'_> {
        if let Some(name) = &self.sorry {
            return Verdict::Sorry(name);
        }
        match &self.other {
            _ if self.draining > 0 => Verdict::Waits,
            Some(name) => Verdict::Ended(name),
            None => Verdict::Drained,
        }
    }
}

/// Parses `30s`, `500ms`, `5m`, `1h`; a number alone is in seconds.
///
/// # Errors
/// A sentence.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let scale = match unit.trim() {
        "ms" => 1,
        "" | "s" => 1000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        _ => return Err("expected a duration such as 30s, 500ms, 5m or 1h".to_owned()),
    };
    let milliseconds = number.parse::<u64>().ok().and_then(|n| n.checked_mul(scale));
    match milliseconds.map(Duration::from_millis) {
        Some(time) if time <= LONGEST => Ok(time),
        Some(_) => Err("the maximum is 365 days".to_owned()),
        None => Err("expected a duration such as 30s, 500ms, 5m or 1h".to_owned()),
    }
}

/// Maximum deadline.
const LONGEST: Duration = Duration::from_secs(365 * 24 * 3600);

/// Parses a weight; `default` is the configured one.
///
/// # Errors
/// A sentence.
pub(crate) fn weight(text: &str) -> Result<Option<u32>, String> {
    match text.parse::<i32>() {
        _ if text == "default" => Ok(None),
        Ok(number) => u32::try_from(number).map(Some).map_err(|_| "the minimum is 0".to_owned()),
        Err(_) => Err(format!("expected a number from 0 to {} or `default`", i32::MAX)),
    }
}

#[cfg(test)]
mod tests {
    use status::balancing::{Connections, RealServer, VirtualServer};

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

    fn first_look(shown: &Balancing, real_server: &str) -> Left {
        Left::of(shown, real_server, &mut Followed::new())
    }

    const DRAINING: Option<balancing::Override> =
        Some(balancing::Override::Drain { deadline_in: None, finished: false });
    const DRAINED: Option<balancing::Override> =
        Some(balancing::Override::Drain { deadline_in: None, finished: true });

    #[test]
    fn a_drain_is_waited_for_until_the_last_server_is_done() {
        let both = farm(vec![real(2, DRAINING), real(3, DRAINED)]);
        let left = first_look(&both, "all");
        assert_eq!(left.open, Open { active: 2, inactive: 1 });
        assert_eq!(left.verdict(), Verdict::Waits);
        assert_eq!(first_look(&both, "10.0.0.3").verdict(), Verdict::Drained);
        let disabled = farm(vec![real(2, Some(balancing::Override::Disable))]);
        assert_eq!(first_look(&disabled, "all").verdict(), Verdict::Drained);
        // One that a reload has removed has no connections of ours.
        assert_eq!(first_look(&both, "10.0.0.4").verdict(), Verdict::Drained);
    }

    #[test]
    fn another_order_ends_the_waiting() {
        let all = farm(vec![real(2, None)]);
        let left = first_look(&all, "10.0.0.2:80");
        assert_eq!(left.verdict(), Verdict::Ended("[10.0.0.2]:tcp:80"));
    }

    #[test]
    fn a_server_that_a_reload_calls_otherwise_is_not_drained() {
        let named = RealServer { found_by: Some("web1:80".to_owned()), ..real(2, DRAINING) };
        let mut followed = Followed::new();
        assert_eq!(Left::of(&farm(vec![named]), "web1", &mut followed).verdict(), Verdict::Waits);
        let left = Left::of(&farm(vec![real(2, None)]), "web1", &mut followed);
        assert_eq!(left.verdict(), Verdict::Ended("[10.0.0.2]:tcp:80"));
    }

    #[test]
    fn a_server_that_goes_on_as_the_sorry_server_is_not_drained() {
        let name = "[10.0.0.2]:tcp:80";
        for (active, expected) in [(true, Verdict::Sorry(name)), (false, Verdict::Drained)] {
            let mut shown = farm(vec![real(2, DRAINED)]);
            shown.virtual_servers[0].sorry_server = Some(balancing::SorryServer {
                name: name.to_owned(),
                active,
                inhibit: false,
                connections: Connections::default(),
            });
            assert_eq!(first_look(&shown, "10.0.0.2").verdict(), expected);
        }
    }

    #[test]
    fn times_and_weights_are_read() {
        assert_eq!(duration("30s"), Ok(Duration::from_secs(30)));
        assert_eq!(duration("30"), Ok(Duration::from_secs(30)));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("5m"), Ok(Duration::from_secs(300)));
        assert_eq!(duration("1h"), Ok(Duration::from_secs(3600)));
        for wrong in ["", "s", "1d", "-1s", "1.5s", "99999999999999999999s", "9999999h"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
        assert_eq!(weight("0"), Ok(Some(0)));
        assert_eq!(weight("default"), Ok(None));
        for wrong in ["-1", "x", "", "2147483648"] {
            assert!(weight(wrong).is_err(), "{wrong}");
        }
    }
}
