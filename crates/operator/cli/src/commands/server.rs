//! `standfast server`: lists the servers of all nodes, and sends operators' overrides.

mod ipvs;
mod list;
mod nodes;
mod wait;

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::time::Duration;

use control::overrides::Target;
use control::server_commands::{Command, Outcome, Verb};
use inspect::terminal::print_error;
use process::output::escape_controls;
use serde_json::json;

use self::nodes::{Nodes, Refusal, TIMEOUT};
use super::{Error, done, pretty};
use crate::arguments::server::{OverrideOptions, Scope, Selection, ServerAction};

/// The exit status for an invalid command line.
const USAGE: u8 = 2;
/// The exit status if a node was missed.
const MISSED: u8 = 3;
/// The maximum number of names in a suggestion.
const SUGGESTED: usize = 6;

/// The result of a command that was not refused.
struct Finished {
    text: String,
    /// The nodes that were missed, and why.
    missed: Option<String>,
}

/// Runs `standfast server`; returns the exit status.
pub(crate) fn run(action: ServerAction) -> u8 {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let mut command = Command::default();
    let (verb, selection, options, scope, waits) = match action {
        ServerAction::List { name, scope } => {
            return finish(list::list(&Nodes::of(&scope), name.as_deref(), scope.json));
        }
        ServerAction::Retry { daemon } => {
            let response = daemon.api().request("POST", "/v1/ipvs/retry", None::<&()>, TIMEOUT);
            let text = response.and_then(|it| done(it.value(&[200])?));
            return finish(text.map(|text| Finished { text, missed: None }));
        }
        ServerAction::Drain { selection, wait, deadline, options, scope } => {
            command.deadline_ms = deadline.map(millis);
            (Verb::Drain, selection, options, scope, wait)
        }
        ServerAction::Disable { selection, options, scope } => {
            (Verb::Disable, selection, options, scope, false)
        }
        ServerAction::Enable { selection, scope } => {
            (Verb::Enable, selection, OverrideOptions::default(), scope, false)
        }
        ServerAction::Weight { selection, weight, options, scope } => {
            command.weight = weight.0;
            (Verb::Weight, selection, options, scope, false)
        }
    };
    (command.for_ms, command.force, command.local) =
        (options.duration.map(millis), options.force, scope.local);
    match selection {
        Selection { server, real_server: None } => command.server = Some(server),
        Selection { server, real_server } => {
            (command.virtual_server, command.real_server) = (Some(server), real_server);
        }
    }
    let target = match command.target() {
        Ok(Some(target)) => target,
        invalid => {
            let hint = command.server.as_ref().map(|name| suggestion(&Nodes::of(&scope), name));
            let (reason, hint) = (invalid.err().unwrap_or_default(), hint.unwrap_or_default());
            print_error(&format!("{reason}; for IPVS, give VIRTUAL_SERVER and REAL_SERVER{hint}"));
            return USAGE;
        }
    };
    let result = change(verb, &command, &target, &scope, waits);
    if let Some(error) = result.as_ref().err().filter(|_| scope.json) {
        process::output::print(&pretty(&json!({ "error": error.to_string() })).unwrap_or_default());
    }
    finish(result)
}

fn finish(result: Result<Finished, Error>) -> u8 {
    match result {
        Ok(Finished { text, missed }) => {
            let status = process::output::print(&text);
            missed.inspect(|missed| print_error(missed)).map_or(status, |_| MISSED)
        }
        Err(error) => {
            print_error(&error);
            1
        }
    }
}

/// Sends a command. With `waits`, returns only when its drain has ended.
fn change(
    verb: Verb,
    command: &Command,
    target: &Target,
    scope: &Scope,
    waits: bool,
) -> Result<Finished, Error> {
    let nodes = Nodes::of(scope);
    let outcome = nodes.run(verb, command).map_err(|refusal| match (refusal, &command.server) {
        // For IPVS the daemon lists the existing names itself.
        (Refusal::Unknown(error), Some(name)) => {
            Error::Refused(format!("{error}{}", suggestion(&nodes, name)))
        }
        (Refusal::Unknown(error) | Refusal::Other(error), _) => error,
    })?;
    let (mut document, mut text) = (json!(outcome), describe(&outcome));
    if waits && scope.json {
        wait::wait(&nodes, target, &outcome, &mut io::sink())?;
        document["drained"] = outcome.error.is_none().into();
    } else if waits {
        let mut out = io::stdout().lock();
        out.write_all(escape_controls(&text).as_bytes())?;
        wait::wait(&nodes, target, &outcome, &mut out)?;
        text = match outcome.error {
            None => "drained\n".to_owned(),
            Some(_) => "no connection is left on the nodes that confirmed\n".to_owned(),
        };
    }
    Ok(Finished { text: if scope.json { pretty(&document)? } else { text }, missed: outcome.error })
}

/// What was done, and which nodes have confirmed it.
fn describe(outcome: &Outcome) -> String {
    let confirmed = outcome.nodes.iter().filter(|node| node.confirmed).map(|node| &*node.name);
    match confirmed.collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => format!("{}\nconfirmed by no node\n", outcome.message),
        names => format!("{}\nconfirmed by {names}\n", outcome.message),
    }
}

/// A line about the servers that an unknown name may mean, with a line break before it; empty if none are known.
fn suggestion(nodes: &Nodes, name: &str) -> String {
    let listed = nodes.servers(None).unwrap_or_default();
    let all = listed.iter().flat_map(|node| &node.servers);
    suggest(name, &all.map(|it| it.name.to_string()).collect())
}

fn suggest(name: &str, known: &BTreeSet<String>) -> String {
    let all = || known.iter().map(String::as_str);
    // A server's name without its backend, or the reverse.
    let mut likely: Vec<_> = all().filter(|it| it.split('/').any(|part| part == name)).collect();
    if likely.is_empty() {
        let backends = all().filter_map(|it| Some(it.split_once('/')?.0));
        likely.extend(findings::meant::closest(name, all().chain(backends)));
    }
    let list = |names: Vec<&str>| match names.len().saturating_sub(SUGGESTED) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..SUGGESTED].join(", ")),
    };
    match (known.is_empty(), likely.is_empty()) {
        (true, _) => String::new(),
        (false, true) => format!("\navailable: {}", list(all().collect())),
        (false, false) => format!("\ndid you mean {}?", list(likely)),
    }
}

#[cfg(test)]
mod tests {
    use control::Timestamp;
    use control::overrides::{Action, Effect, Override, ServerState};
    use control::server_commands::NodeServers;

    use super::*;

    pub(super) fn server(name: &str, connections: u64) -> ServerState {
        ServerState {
            name: Target::Server { backend: "app".into(), server: name.into() },
            address: None,
            state: "UP".into(),
            usable: true,
            usable_in_backend: 2,
            weight: 1,
            connections,
            overrides: Effect::default(),
        }
    }

    pub(super) fn drained(name: &str, connections: u64) -> ServerState {
        let server = server(name, connections);
        let record = Override {
            target: server.name.clone(),
            action: Action::Drain { deadline: None },
            by: "alice".into(),
            node: "lb1".into(),
            at: Timestamp::default(),
            until: None,
            local: false,
        };
        let overrides = Effect { state: Some(record), weight: None };
        ServerState { state: "DRAIN".into(), usable: false, overrides, ..server }
    }

    pub(super) fn node(name: &str, servers: impl Into<Vec<ServerState>>) -> NodeServers {
        NodeServers { name: name.into(), servers: servers.into(), ..NodeServers::default() }
    }

    #[test]
    fn a_typo_gets_a_suggestion() {
        let known = ["app/web1", "app/db", "shop/web1"].map(str::to_owned).into();
        for (name, expected) in [
            ("app/wbe1", "\ndid you mean app/web1?"),
            ("web1", "\ndid you mean app/web1, shop/web1?"),
            ("shpo", "\ndid you mean shop?"),
            ("mail/relay", "\navailable: app/db, app/web1, shop/web1"),
        ] {
            assert_eq!(suggest(name, &known), expected);
        }
    }
}
