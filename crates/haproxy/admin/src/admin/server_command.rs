//! Operator commands on a server, shared by the runtime API and the statistics page.

use proxy_core::state::{Generation, ProxyState, ServerState, health};
use proxy_io::lock::lock;
use proxy_select::health::{AdminCommand as HealthCommand, Event};
use sample::termination::Cause;

/// A command on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerCommand {
    /// Changes its health or administrative state.
    Health(HealthCommand),
    /// Terminates all its sessions.
    Shutdown,
}

impl ServerCommand {
    /// The commands of the statistics page: the value of `action`, the command, and its label.
    pub(crate) const FORM: [(&'static str, Self, &'static str); 13] = [
        ("ready", Self::Health(HealthCommand::Ready), "put in service (READY)"),
        ("drain", Self::Health(HealthCommand::Drain), "drain: no new clients (DRAIN)"),
        ("maint", Self::Health(HealthCommand::Maintain), "take out of service (MAINT)"),
        ("dhlth", Self::Health(HealthCommand::Check(false)), "disable health checks"),
        ("ehlth", Self::Health(HealthCommand::Check(true)), "enable health checks"),
        ("hrunn", Self::Health(HealthCommand::Up), "force UP until the next check"),
        ("hnolb", Self::Health(HealthCommand::Stopping), "force NOLB until the next check"),
        ("hdown", Self::Health(HealthCommand::Down), "force DOWN until the next check"),
        ("dagent", Self::Health(HealthCommand::Agent(false)), "disable agent checks"),
        ("eagent", Self::Health(HealthCommand::Agent(true)), "enable agent checks"),
        ("arunn", Self::Health(HealthCommand::AgentUp), "force agent UP"),
        ("adown", Self::Health(HealthCommand::AgentDown), "force agent DOWN"),
        ("shutdown", Self::Shutdown, "terminate all sessions"),
    ];

    /// The command for a form's `action`.
    pub(crate) fn from_form(action: &str) -> Option<Self> {
        match action {
            // Legacy names, used by old pages and scripts.
            "disable" | "enable" => {
                Some(Self::Health(HealthCommand::Maintained(action == "disable")))
            }
            "stop" | "start" => Some(Self::Health(HealthCommand::Drained(action == "stop"))),
            _ => {
                Self::FORM.iter().find(|(word, ..)| *word == action).map(|(_, command, _)| *command)
            }
        }
    }

    /// Whether the command has any effect on this server.
    pub(crate) fn applies_to(self, server: &ServerState) -> bool {
        match self {
            Self::Health(command) => lock(&server.health).is_affected_by(command),
            Self::Shutdown => true,
        }
    }
}

/// Executes a command on a server of a proxy.
pub(crate) fn execute(
    generation: &Generation,
    proxy: &ProxyState,
    server: &ServerState,
    command: ServerCommand,
) {
    match command {
        ServerCommand::Health(command) => {
            health::report_event(generation, proxy, server, Event::Command(command), None);
        }
        ServerCommand::Shutdown => {
            generation.process.clients.cancel_on_server(server, Cause::Killed);
        }
    }
}
