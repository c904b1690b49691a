//! Reaches the nodes: all of them through the daemon, or without one the proxies of this machine.

use std::path::Path;
use std::time::Duration;

use control::overrides::Target;
use control::server_commands::{Command, GroupServers, NodeServers, Outcome, Verb};
use inspect::api::{Api, Error, SOCKET, encoded};
use overrides::standalone;

use crate::arguments::server::Scope;

/// The timeout for a command. The daemon's timeouts for roles and other nodes are shorter.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// The nodes that a command is for.
pub(super) struct Nodes {
    pub(super) api: Api,
    is_local: bool,
}

/// Why a command has changed nothing.
pub(super) enum Refusal {
    /// No node has the server.
    Unknown(Error),
    Other(Error),
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

impl Nodes {
    pub(super) fn of(scope: &Scope) -> Self {
        Self { api: scope.daemon.api(), is_local: scope.local }
    }

    /// The servers that `target` matches on each node; `None`: all servers.
    pub(super) fn servers(&self, target: Option<&Target>) -> Result<Vec<NodeServers>, Error> {
        let mut query = match target {
            None => Vec::new(),
            Some(Target::RealServer { virtual_server, real_server }) => vec![
                format!("virtual_server={}", encoded(virtual_server)),
                format!("real_server={}", encoded(real_server)),
            ],
            Some(server) => vec![format!("server={}", encoded(&server.to_string()))],
        };
        query.extend(self.is_local.then(|| "local=true".to_owned()));
        let path = format!("/v1/group/servers?{}", query.join("&"));
        let group: GroupServers = match self.api.read(path.trim_end_matches('?')) {
            Err(error) if self.has_no_daemon(&error) => {
                standalone::servers(target).map_err(|failure| explain(failure, error))?
            }
            result => result?,
        };
        Ok(group.nodes)
    }

    /// Runs a command.
    pub(super) fn run(&self, verb: Verb, command: &Command) -> Result<Outcome, Refusal> {
        let path = format!("/v1/servers/{}", verb.as_str());
        let response = match self.api.request("POST", &path, Some(command), TIMEOUT) {
            Err(error) if self.has_no_daemon(&error) && command.server.is_some() => {
                return self.run_without_daemon(verb, command, error);
            }
            response => response?,
        };
        // Status 502 has an outcome if the command was stored here, and otherwise only an error.
        match response.value(&[200, 502]).or_else(|_| response.value(&[200])) {
            Err(error) if response.status == 404 => Err(Refusal::Unknown(error)),
            result => Ok(result?),
        }
    }

    fn run_without_daemon(
        &self,
        verb: Verb,
        command: &Command,
        cause: Error,
    ) -> Result<Outcome, Refusal> {
        let by = sys::users::describe_process_user(std::process::id(), sys::users::own_ids().0);
        let mut outcome = standalone::run(verb, command, &by).map_err(|failure| match failure {
            standalone::Error::Refused(overrides::plan::Refusal::Unknown { .. }) => {
                Refusal::Unknown(explain(failure, cause))
            }
            _ => Refusal::Other(explain(failure, cause)),
        })?;
        if !self.is_local && outcome.error.is_none() && is_group_configured() {
            outcome.error = Some(format!(
                "the other nodes were missed: {} has api_node, but the daemon is not running here; \
                 they get the override when it starts",
                inspect::services::failover().display()
            ));
        }
        Ok(outcome)
    }

    /// Whether no daemon runs. A socket that was named explicitly must respond: the name may have a typo.
    fn has_no_daemon(&self, error: &Error) -> bool {
        error.is_daemon_absent()
            && matches!(error, Error::Connect { path, .. } if path == Path::new(SOCKET))
    }
}

/// `no_daemon` is the more helpful error where no proxy runs either.
fn explain(failure: standalone::Error, no_daemon: Error) -> Error {
    match failure {
        standalone::Error::NoProxy => no_daemon,
        other => Error::Refused(other.to_string()),
    }
}

/// Whether this machine's keepalived.conf names other nodes.
fn is_group_configured() -> bool {
    let options = supervisor::options::Options::default();
    let read = supervisor::reading::read(&inspect::services::failover(), &options);
    read.is_ok_and(|it| !it.model.global.api.nodes.is_empty())
}
