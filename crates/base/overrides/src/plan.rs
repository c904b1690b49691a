//! Turns a command into records, or refuses it. The daemon and the command line both use this.

use std::collections::{BTreeMap, BTreeSet};

use control::balancing::{ALL, ServerPattern};
use control::overrides::{Action, Override, ServerState, Target};
use control::server_commands::{Command, NO_TARGET, NodeServers, Verb};
use control::{Timestamp, span};

use crate::set::{Set, is_undo, replaces};

/// Maximum weight of a proxy's server, as in haproxy.cfg.
const MAX_PROXY_WEIGHT: u32 = 256;
/// Maximum of `for_ms` and `deadline_ms`: 365 days.
const MAX_MILLIS: u64 = 365 * 24 * 3600 * 1000;
/// Maximum number of names in a message.
const MAX_LISTED: usize = 4;

/// Why a command is refused. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A field is missing, out of range, or not valid for this command.
    #[error("{0}")]
    Invalid(String),
    /// No node has such a server.
    #[error("there is no server {target}{}; `standfast server list` shows all servers", unchecked_nodes(.silent))]
    Unknown {
        target: Target,
        /// The nodes that did not list their servers, and why.
        silent: Vec<String>,
    },
    /// It would leave a backend without a usable server.
    #[error(
        "{target} is the last usable server of {backend} on {node}: repeat the command with --force \
         (`force` in the API) to take it out anyway"
    )]
    LastServer {
        target: Target,
        /// The backend or virtual server.
        backend: String,
        /// The first node on which it is the last usable server.
        node: String,
    },
}

fn unchecked_nodes(silent: &[String]) -> String {
    silent.iter().map(|it| format!(" (not checked on {it})")).collect()
}

/// A valid command, before the servers are known.
#[derive(Clone, Debug)]
pub struct Intent {
    /// The servers that it names.
    pub target: Target,
    verb: Verb,
    command: Command,
}

/// What a command does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The records to add. The last one is the command itself.
    pub records: Vec<Override>,
    /// What they do, in one sentence.
    pub message: String,
}

impl Intent {
    /// Checks the fields of a command.
    pub fn new(verb: Verb, command: &Command) -> Result<Self, Refusal> {
        let invalid = |text: &str| Err(Refusal::Invalid(text.to_owned()));
        let Some(target) = command.target().map_err(Refusal::Invalid)? else {
            return invalid(NO_TARGET);
        };
        let Command { weight, deadline_ms, for_ms, .. } = *command;
        if weight.is_some() && verb != Verb::Weight || deadline_ms.is_some() && verb != Verb::Drain
        {
            return invalid("`weight` or `deadline_ms` is not valid for this command");
        }
        if weight.is_some_and(|weight| i32::try_from(weight).is_err()) {
            return invalid(&format!("the maximum weight is {}", i32::MAX));
        }
        if for_ms.is_some() && (verb == Verb::Enable || verb == Verb::Weight && weight.is_none()) {
            return invalid(
                "this command ends overrides, so it cannot expire: omit --for (`for_ms`)",
            );
        }
        if for_ms == Some(0) {
            return invalid("--for (`for_ms`) must be longer than 0");
        }
        if for_ms.max(deadline_ms) > Some(MAX_MILLIS) {
            return invalid("the maximum of `for_ms` and `deadline_ms` is 365 days");
        }
        Ok(Self { target, verb, command: command.clone() })
    }

    /// Decides what to record. `nodes`: the servers that [`Self::target`] matches on each affected node, this node
    /// first. `by`: the user who sent the command.
    pub fn plan(
        &self,
        nodes: &[NodeServers],
        set: &Set,
        by: &str,
        now: Timestamp,
    ) -> Result<Plan, Refusal> {
        let servers: Vec<&ServerState> = nodes.iter().flat_map(|node| &node.servers).collect();
        let after = |millis: u64| Timestamp::from_micros(now.micros.saturating_add(millis * 1000));
        let Command { weight, deadline_ms, for_ms, local, force, .. } = self.command;
        let record = Override {
            target: canonical(&self.target, &servers),
            action: match self.verb {
                Verb::Drain => Action::Drain { deadline: deadline_ms.map(after) },
                Verb::Disable => Action::Disable,
                Verb::Enable => Action::Enable,
                Verb::Weight => Action::Weight { weight },
            },
            by: by.to_owned(),
            node: nodes.first().map(|node| node.name.clone()).unwrap_or_default(),
            at: now,
            until: for_ms.map(after),
            local,
        };
        let mut records = Vec::new();
        if servers.is_empty() {
            // The override of a server that has left the configuration can still be ended.
            records = ended_without_server(&record, set);
            if records.is_empty() {
                let silent = nodes.iter().filter_map(|node| {
                    Some(format!("{}: {}", node.name, node.missed.as_ref()?.message))
                });
                return Err(Refusal::Unknown { target: record.target, silent: silent.collect() });
            }
        }
        let proxy_server = servers.iter().find(|it| matches!(it.name, Target::Server { .. }));
        if let Some(server) = proxy_server.filter(|_| weight > Some(MAX_PROXY_WEIGHT)) {
            let text = format!("the maximum weight of {} is {MAX_PROXY_WEIGHT}", server.name);
            return Err(Refusal::Invalid(text));
        }
        let takes_out = matches!(self.verb, Verb::Drain | Verb::Disable) || weight == Some(0);
        if takes_out && !force {
            nodes.iter().try_for_each(|node| self.check_others_remain(node))?;
        }
        let is_one_real_server =
            matches!(&record.target, Target::RealServer { real_server, .. } if real_server != ALL);
        let is_out = |server: &&ServerState| server.overrides.state.is_some();
        let mut message = format!("{}: {}", self.action_text(), names(&servers, &record.target));
        if weight.is_some() && is_one_real_server && servers.iter().any(is_out) {
            // In IPVS, a weight for one real server also ends its drain.
            records.push(Override { action: Action::Enable, until: None, ..record.clone() });
        } else if self.verb == Verb::Weight && servers.iter().any(is_out) {
            let out: Vec<_> = servers.iter().copied().filter(is_out).collect();
            message += &format!("; still drained or disabled: {}", names(&out, &record.target));
        }
        if is_undo(&record) {
            records.extend(ended_by_name(&record, &servers));
        }
        records.retain(|it| it.action != record.action || it.target != record.target);
        records.push(record);
        if let Some(millis) = for_ms {
            message += &format!("; expires in {}", span(millis as f64 / 1e3));
        }
        Ok(Plan { records, message })
    }

    fn check_others_remain(&self, node: &NodeServers) -> Result<(), Refusal> {
        // An old proxy process lists the same servers again, after the current one.
        let mut known = BTreeSet::new();
        let mut taken: BTreeMap<(bool, &str), u32> = BTreeMap::new();
        for server in node.servers.iter().filter(|it| known.insert(&it.name) && it.usable) {
            let backend = match &server.name {
                Target::Server { backend, .. } => (true, backend.as_str()),
                Target::RealServer { virtual_server, .. } => (false, virtual_server.as_str()),
                Target::Address { .. } => continue,
            };
            let count = taken.entry(backend).or_default();
            *count += 1;
            if *count >= server.usable_in_backend {
                return Err(Refusal::LastServer {
                    target: server.name.clone(),
                    backend: backend.1.to_owned(),
                    node: node.name.clone(),
                });
            }
        }
        Ok(())
    }

    fn action_text(&self) -> String {
        match (self.verb, self.command.weight) {
            (Verb::Weight, Some(weight)) => format!("weight {weight}"),
            (Verb::Weight, None) => "the configured weight".to_owned(),
            (Verb::Drain, _) => "draining".to_owned(),
            (Verb::Disable, _) => "disabled".to_owned(),
            (Verb::Enable, _) => "enabled".to_owned(),
        }
    }
}

/// IPVS servers have many notations. Where one means a single server, the record gets that server's name, so that a
/// later command in another notation replaces it. `all` and DNS names stay: they also mean future servers.
fn canonical(target: &Target, servers: &[&ServerState]) -> Target {
    let Target::RealServer { virtual_server, real_server } = target else { return target.clone() };
    let (mut virtual_names, mut real_names) = (BTreeSet::new(), BTreeSet::new());
    for server in servers {
        if let Target::RealServer { virtual_server, real_server } = &server.name {
            virtual_names.insert(virtual_server);
            real_names.insert(real_server);
        }
    }
    let only = |names: BTreeSet<&String>, given: &String, is_fixed: bool| {
        names.first().copied().filter(|_| is_fixed && names.len() == 1).unwrap_or(given).clone()
    };
    Target::RealServer {
        virtual_server: only(virtual_names, virtual_server, virtual_server != ALL),
        real_server: only(
            real_names,
            real_server,
            ServerPattern::parse(real_server).address.is_some(),
        ),
    }
}

/// Undoes the records that name one of the servers in another way than `undo` does. They would otherwise apply again
/// when the server gets another address.
fn ended_by_name(undo: &Override, servers: &[&ServerState]) -> Vec<Override> {
    let mut targets = BTreeSet::new();
    for server in servers {
        let state = server.overrides.state.iter().filter(|_| undo.action == Action::Enable);
        let records = state.chain(&server.overrides.weight).filter(|it| !replaces(undo, it));
        targets.extend(records.map(|it| &it.target).filter(|target| **target == server.name));
    }
    targets.into_iter().map(|target| Override { target: target.clone(), ..undo.clone() }).collect()
}

/// Undoes the records that `undo` names, for servers that no node has.
fn ended_without_server(undo: &Override, set: &Set) -> Vec<Override> {
    let matches = |given: &str, stored: &str| {
        given == ALL || given == stored || ServerPattern::parse(given).matches_name(stored)
    };
    let is_named = |stored: &Override| match (&undo.target, &stored.target) {
        (
            Target::RealServer { virtual_server, real_server },
            Target::RealServer { virtual_server: stored_virtual, real_server: stored_real },
        ) => matches(virtual_server, stored_virtual) && matches(real_server, stored_real),
        _ => replaces(undo, stored),
    };
    let named = set.records().filter(|it| is_undo(undo) && !is_undo(it) && is_named(it));
    let targets: BTreeSet<&Target> = named.map(|it| &it.target).collect();
    targets.into_iter().map(|target| Override { target: target.clone(), ..undo.clone() }).collect()
}

/// The first names of the servers, and the number of the others.
fn names(servers: &[&ServerState], target: &Target) -> String {
    let all: BTreeSet<&Target> = servers.iter().map(|server| &server.name).collect();
    let shown = if all.len() > MAX_LISTED + 1 { MAX_LISTED } else { all.len() };
    let list = all.iter().take(shown).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match all.len() - shown {
        _ if all.is_empty() => format!("{target} (not in the configuration)"),
        0 => list,
        more => format!("{list} and {more} more"),
    }
}
