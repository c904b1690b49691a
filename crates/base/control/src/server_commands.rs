//! The API's documents for `standfast server …`: a command, its outcome on each node, and the servers of each node.
//!
//! ```text
//!  POST /v1/servers/{drain,disable,enable,weight}   Command ──► Outcome: 200, or 502 if a node was missed
//!  GET  /v1/group/servers?server=…&local=true               ──► GroupServers
//!       …?virtual_server=…&real_server=…
//! ```
//!
//! A refused command changes nothing and has the usual error document: 400 invalid, 404 no such server, 409 needs
//! `force` or too many overrides, 507 this node cannot store it.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::overrides::{Override, ServerState, Target};

/// The kind of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// No new clients.
    Drain,
    /// No traffic.
    Disable,
    /// Ends all overrides.
    Enable,
    /// Sets or restores the weight.
    Weight,
}

impl Verb {
    /// The last part of its path, and its word on the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Disable => "disable",
            Self::Enable => "enable",
            Self::Weight => "weight",
        }
    }
}

/// The body of a command. It has `server`, or both `virtual_server` and `real_server`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Command {
    /// `app/web1`, `IP` or `IP:port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// A virtual server of IPVS, or `all`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub virtual_server: Option<String>,
    /// One of its real servers, or `all`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub real_server: Option<String>,
    /// For `weight`; `None` restores the configured weight.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
    /// For `drain`: milliseconds until the remaining connections are closed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// Milliseconds until the override expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// Only on this node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
    /// Also if it takes the last usable server of a backend out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

impl Command {
    /// The servers that it names; `None`: it has none of the three fields.
    ///
    /// # Errors
    /// The fields do not name servers: the reason, in one sentence.
    pub fn target(&self) -> Result<Option<Target>, String> {
        let name = |text: &str| match text.trim() {
            "" => Err("the name of a server is empty".to_owned()),
            text if text.len() > MAX_NAME || text.contains(char::is_control) => Err(format!(
                "the name of a server is longer than {MAX_NAME} bytes or has control characters"
            )),
            text => Ok(text.to_owned()),
        };
        match (&self.server, &self.virtual_server, &self.real_server) {
            (None, None, None) => Ok(None),
            (Some(server), None, None) => server_target(&name(server)?).map(Some),
            (None, Some(virtual_server), Some(real_server)) => Ok(Some(Target::RealServer {
                virtual_server: name(virtual_server)?,
                real_server: name(real_server)?,
            })),
            _ => Err(NO_TARGET.to_owned()),
        }
    }
}

/// The error for a command that names no server.
pub const NO_TARGET: &str = "give `server`, or both `virtual_server` and `real_server`";
/// Maximum length of a name in bytes.
const MAX_NAME: usize = 512;

/// Parses `app/web1`, `IP`, `[IPv6]` or `IP:port`.
///
/// # Errors
/// It is none of these: the reason, in one sentence.
pub fn server_target(text: &str) -> Result<Target, String> {
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    if let Ok(ip) = bare.parse::<IpAddr>() {
        return Ok(Target::Address { ip, port: None });
    }
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok(Target::Address { ip: address.ip(), port: Some(address.port()) });
    }
    match text.split_once('/') {
        Some((backend, server)) if !backend.is_empty() && !server.is_empty() => {
            Ok(Target::Server { backend: backend.to_owned(), server: server.to_owned() })
        }
        _ => Err(format!("`{text}` is not a server: expected BACKEND/SERVER, IP or IP:PORT")),
    }
}

/// The response to a command that was stored on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// What was done, in one sentence. It does not name the nodes.
    pub message: String,
    /// The nodes that were missed, in one sentence; `None`: all have confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Every node, this one first.
    #[serde(default)]
    pub nodes: Vec<NodeOutcome>,
    /// Another operator's record that has replaced this command. [`Self::message`] says so too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded: Option<Override>,
}

/// What a command did on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeOutcome {
    /// `router_id` or the host name; the address of a node that has never responded.
    pub name: String,
    /// Its `api_node` address; `None` for this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The override is stored there, and in effect in its proxies and its balancer.
    pub confirmed: bool,
    /// Why the node has not confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed: Option<Missed>,
}

/// Why a node has not confirmed a command, or has not listed all of its servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missed {
    pub reason: Reason,
    /// What happened and what to do, without the node's name.
    pub message: String,
}

/// The kinds of [`Missed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// No connection, or no response in time.
    Unreachable,
    /// It has another `api_token`.
    WrongToken,
    /// It runs a version without these commands.
    TooOld,
    /// Its store cannot be read or written.
    CannotStore,
    /// This node has `api_node`, but lacks `api_token` or `api_listen`.
    NoGroup,
    /// One of its proxies, or its balancer, does not respond.
    NotInEffect,
    /// A reason that only a later version knows.
    #[serde(other)]
    Other,
}

/// The servers of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupServers {
    /// Every node, this one first.
    pub nodes: Vec<NodeServers>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeServers {
    /// As [`NodeOutcome::name`].
    pub name: String,
    /// Its `api_node` address; `None` for this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The servers of its proxies, then those of its balancer. While an old proxy process finishes its connections,
    /// a server is listed once for each process.
    #[serde(default)]
    pub servers: Vec<ServerState>,
    /// Why the list is empty or incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed: Option<Missed>,
}

impl Outcome {
    /// An outcome whose `error` names the nodes that were missed.
    pub fn new(mut message: String, mut nodes: Vec<NodeOutcome>) -> Self {
        // A node outside the group does not count as missed: the command does not apply to it.
        let outside = |node: &mut NodeOutcome| {
            node.missed.as_ref().is_some_and(|it| it.reason == Reason::NoGroup)
        };
        if let Some(missed) = nodes.extract_if(.., outside).last().and_then(|it| it.missed) {
            message = format!("{message}; on this node only: {}", missed.message);
        }
        let missed = nodes.iter().filter_map(|node| {
            Some(format!("{} was missed: {}", node.name, node.missed.as_ref()?.message))
        });
        let error = missed.reduce(|all, next| format!("{all}; {next}"));
        Self { message, error, nodes, superseded: None }
    }
}

impl NodeOutcome {
    /// A node that has confirmed, unless it was `missed`.
    pub fn new(name: String, address: Option<IpAddr>, missed: Option<Missed>) -> Self {
        Self { name, address, confirmed: missed.is_none(), missed }
    }
}

impl Missed {
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_parsed_from_a_name_or_an_address() {
        for text in
            ["app/web1", "198.51.100.1", "198.51.100.1:80", "2001:db8::1", "[2001:db8::1]:80"]
        {
            assert_eq!(server_target(text).unwrap().to_string(), text);
        }
        assert_eq!(server_target("[2001:db8::1]"), server_target("2001:db8::1"));
        for text in ["web1", "app/", "/web1", "198.51.100.1:http", "198.51.100.1:65536"] {
            assert!(server_target(text).unwrap_err().contains(text));
        }
    }

    #[test]
    fn without_a_group_no_node_is_missed() {
        let outcome = |reason| {
            let other = NodeOutcome::new("lb2".into(), None, Some(Missed::new(reason, "no token")));
            Outcome::new("draining".into(), vec![NodeOutcome::new("lb1".into(), None, None), other])
        };
        let alone = outcome(Reason::NoGroup);
        assert_eq!((&*alone.message, alone.error), ("draining; on this node only: no token", None));
        assert_eq!(outcome(Reason::WrongToken).error.unwrap(), "lb2 was missed: no token");
    }

    #[test]
    fn a_command_has_one_kind_of_target() {
        let target = |json: &str| serde_json::from_str::<Command>(json).unwrap().target();
        assert_eq!(target("{}"), Ok(None));
        let real = target(r#"{"virtual_server":" all","real_server":"web "}"#);
        assert_eq!(real.unwrap().unwrap().to_string(), "web of all");
        for json in [
            r#"{"real_server":"web"}"#,
            r#"{"server":"a/b","virtual_server":"all","real_server":"all"}"#,
            r#"{"server":""}"#,
            r#"{"server":"a/b\nc"}"#,
        ] {
            assert!(target(json).is_err(), "{json}");
        }
    }
}
