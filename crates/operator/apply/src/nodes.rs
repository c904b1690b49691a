//! The nodes of one run: finds, names and locks them, and exchanges requests with all of them at once.

use std::collections::BTreeSet;
use std::net::IpAddr;

use inspect::terminal::Presentation;
use sorting::Arrange as _;
use supervisor::reading::host_id;

use super::connection::{Connection, Route};
use super::node::machine_id;
use super::protocol::{Identity, Reply, Request, Response, State, Version};
use super::rollout::newest;
use crate::options::RolloutOptions;

/// The most nodes that one run can change.
const MAX_NODES: usize = 64;
const LOCALHOST: &str = "localhost";

/// A node with its connection.
pub(super) struct Member {
    /// Its name in messages.
    pub(super) label: String,
    /// The operator has named it, so the label stays.
    is_named: bool,
    route: Route,
    identity: Identity,
    connection: Connection,
}

impl Member {
    /// Whether the command runs on this node.
    pub(super) fn is_local(&self) -> bool {
        self.identity.machine == machine_id()
    }

    /// The destination with which `ssh` on another node reaches this one.
    fn destination(&self) -> &str {
        match &self.route {
            Route::Ssh(destination) => destination,
            Route::Local if self.label == LOCALHOST => {
                self.identity.names.first().unwrap_or(&self.label)
            }
            Route::Local => &self.label,
        }
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        let host = self.destination().rsplit('@').next().unwrap_or_default();
        [self.destination(), host].into_iter().chain(self.identity.names.iter().map(String::as_str))
    }
}

/// All nodes, in the order in which they were named.
#[derive(Default)]
pub(super) struct Nodes(pub(super) Vec<Member>);

impl Nodes {
    /// Connects to the named nodes; without names, to this node and those of its `api_node` lines.
    pub(super) fn connect(options: &RolloutOptions) -> Result<Self, String> {
        let mut nodes = Self::default();
        if options.nodes.is_empty() {
            let hint = "if this machine is not a node, name the nodes with --nodes";
            nodes.add(&[host_id()], false, options).map_err(|it| format!("{it}\n{hint}"))?;
            let group = nodes.0[0].identity.group.clone();
            nodes.add(&group, false, options)?;
        } else {
            nodes.add(&options.nodes, true, options)?;
        }
        Ok(nodes)
    }

    /// Connects to further nodes. Those that are already there under another name are skipped.
    pub(super) fn add(
        &mut self,
        names: &[String],
        is_named: bool,
        options: &RolloutOptions,
    ) -> Result<(), String> {
        let first = self.0.len();
        if first + names.len() > MAX_NODES {
            return Err(format!("at most {MAX_NODES} nodes can be changed at once"));
        }
        let (socket, presentation) =
            (options.daemon.socket(), Presentation::new(options.color, options.json));
        let mut requests = Vec::new();
        for name in names {
            let route = route(name)?;
            let connection = Connection::open(&route).map_err(|it| format!("{name}: {it}"))?;
            let socket = std::path::absolute(socket).ok().filter(|_| route == Route::Local);
            requests.push((self.0.len(), Request::Identify { socket, presentation }));
            let (label, identity) = (name.clone(), Identity::default());
            self.0.push(Member { label, is_named, route, identity, connection });
        }
        for (index, response) in self.request(requests)? {
            let Response::Identity(identity) = response else { return Err(unexpected()) };
            self.0[index].identity = identity;
        }
        let mut known = BTreeSet::new();
        self.0.retain(|it| known.insert(it.identity.machine.clone()));
        for index in 0..self.0.len() {
            let (unique, member) = (self.unique_names(index), &mut self.0[index]);
            let unique_name = member.identity.names.iter().find(|it| unique.contains(*it));
            if let Some(name) = unique_name.filter(|_| !member.is_named) {
                member.label.clone_from(name);
            }
        }
        Ok(())
    }

    /// Locks all nodes, and returns their histories. Every operator takes the locks in the same order, so one succeeds.
    pub(super) fn lock(&mut self, by: &str) -> Result<Vec<Vec<Version>>, String> {
        let mut order: Vec<_> = (0..self.0.len()).collect();
        order.arrange_by_key(|it| &self.0[*it].identity.machine);
        let mut histories = vec![Vec::new(); order.len()];
        for index in order {
            match self.request(vec![(index, Request::Lock { by: by.to_owned() })])?.pop() {
                Some((_, Response::History(history))) => histories[index] = history,
                _ => return Err(unexpected()),
            }
        }
        Ok(histories)
    }

    /// The names that identify this node and no other.
    pub(super) fn unique_names(&self, index: usize) -> BTreeSet<String> {
        let others = self.0.iter().enumerate().filter(|(at, _)| *at != index);
        let taken: BTreeSet<_> = others.flat_map(|(_, it)| it.names()).collect();
        let member = &self.0[index];
        let own = member.names().filter(|it| !taken.contains(it) && !it.is_empty());
        own.chain(member.is_named.then_some(member.label.as_str())).map(str::to_owned).collect()
    }

    pub(super) fn labels(&self) -> Vec<String> {
        self.0.iter().map(|it| it.label.clone()).collect()
    }

    /// The ssh destinations of all nodes but one.
    pub(super) fn others(&self, index: usize) -> Vec<String> {
        let others = self.0.iter().enumerate().filter(|(at, _)| *at != index);
        others.map(|(_, it)| it.destination().to_owned()).collect()
    }

    /// Sends all requests, and then waits for all replies.
    pub(super) fn exchange(&mut self, requests: Vec<(usize, Request)>) -> Vec<(usize, Reply)> {
        for (index, request) in &requests {
            self.0[*index].connection.send(request);
        }
        requests.into_iter().map(|(index, _)| (index, self.0[index].connection.receive())).collect()
    }

    /// Like [`Self::exchange`], for requests that must all succeed.
    ///
    /// # Errors
    /// Each distinct error, prefixed with the nodes that reported it.
    pub(super) fn request(
        &mut self,
        requests: Vec<(usize, Request)>,
    ) -> Result<Vec<(usize, Response)>, String> {
        let (mut responses, mut errors) = (Vec::new(), Vec::<(String, String)>::new());
        for (index, reply) in self.exchange(requests) {
            let label = &self.0[index].label;
            match reply {
                Ok(response) => responses.push((index, response)),
                Err(error) => match errors.iter_mut().find(|(_, it)| *it == error) {
                    Some((labels, _)) => *labels += &format!(", {label}"),
                    None => errors.push((label.clone(), error)),
                },
            }
        }
        let lines: Vec<_> =
            errors.iter().map(|(labels, error)| format!("{labels}: {error}")).collect();
        if lines.is_empty() { Ok(responses) } else { Err(lines.join("\n")) }
    }
}

/// The other nodes of the version that a rollback would undo on a node without a group.
pub(super) fn others_of_last_change(history: &[Version]) -> Vec<String> {
    let header = newest(history, State::Unfinished).or(newest(history, State::Applied));
    header.map(|it| it.others.clone()).unwrap_or_default()
}

pub(super) fn unexpected() -> String {
    "a node sent an unexpected response".to_owned()
}

/// This machine's host name and addresses need no ssh.
fn route(name: &str) -> Result<Route, String> {
    let is_allowed = |it: char| it.is_alphanumeric() || "-._@:%/[]".contains(it);
    if name.is_empty() || name.starts_with('-') || !name.chars().all(is_allowed) {
        return Err(format!(
            "'{name}' is not a node: expected a host name, an address or USER@HOST"
        ));
    }
    let is_own = match name.parse::<IpAddr>() {
        Ok(address) => supervisor::machine::addresses().contains(&address),
        Err(_) => {
            [host_id(), sys::users::host_name(), LOCALHOST.into()].iter().any(|it| it == name)
        }
    };
    Ok(if is_own { Route::Local } else { Route::Ssh(name.to_owned()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_name_cannot_be_an_option_or_a_command() {
        for name in ["", "-oProxyCommand=x", "a b", "a;b", "$(a)"] {
            assert!(route(name).is_err(), "{name}");
        }
        assert_eq!(route("admin@2001:db8::1"), Ok(Route::Ssh("admin@2001:db8::1".into())));
        assert_eq!(route(&host_id()), Ok(Route::Local));
    }
}
