//! The statistics page's form: executes its command, and reports the outcome through the URI of the redirect.

use std::fmt::Write as _;

use proxy_core::state::{Generation, ProxyState};

use super::{escape, unescape};
use crate::admin::server_command::{self, ServerCommand};

/// The most servers that an outcome names. It counts the others.
const MAX_NAMED: usize = 8;

/// The outcome of a command. Only the page's own form gets more than the code, by sending the field `details`: scripts
/// expect HAProxy's redirect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    /// `;st=`: HAProxy's code, such as `DONE`.
    code: String,
    /// `;b=`
    backend: String,
    /// `;action=`
    action: String,
    /// `;s=`: the first servers that the command was applied to.
    servers: Vec<String>,
    /// `;done=`: how many it was applied to.
    done: usize,
    /// `;skipped=`: how many it could have no effect on.
    skipped: usize,
}

impl Outcome {
    /// An outcome without details.
    pub(super) fn of(code: &str) -> Self {
        Self { code: code.to_owned(), ..Self::default() }
    }

    /// Takes an option of the URI, if it is one of an outcome.
    pub(super) fn parse_option(&mut self, name: &str, value: &str) {
        match name {
            "st" => value.clone_into(&mut self.code),
            "b" => self.backend = unescape(value.as_bytes()),
            "action" => value.clone_into(&mut self.action),
            "s" if self.servers.len() < MAX_NAMED => self.servers.push(unescape(value.as_bytes())),
            "done" => self.done = value.parse().unwrap_or(0),
            "skipped" => self.skipped = value.parse().unwrap_or(0),
            _ => {}
        }
    }

    /// The URI options for this outcome.
    pub(super) fn suffix(&self) -> String {
        let mut out = format!(";st={}", self.code);
        if !self.backend.is_empty() {
            let (backend, action) = (escape(&self.backend), escape(&self.action));
            let Self { done, skipped, .. } = self;
            let _ = write!(out, ";b={backend};action={action};done={done};skipped={skipped}");
            out.extend(self.servers.iter().map(|name| format!(";s={}", escape(name))));
        }
        out
    }

    /// Whether the command was for this proxy.
    pub(super) fn is_for(&self, proxy: &ProxyState) -> bool {
        proxy.config.kind.is_backend() && *proxy.config.name == *self.backend
    }

    /// The CSS class and the text of the message. Anyone can write a link with these options, so the text has only the
    /// names of the `visible` proxies and their servers.
    pub(super) fn message<'a>(
        &self,
        mut visible: impl Iterator<Item = &'a ProxyState>,
    ) -> Option<(&'static str, String)> {
        let (class, general) = match &*self.code {
            "" => return None,
            "DONE" => ("up", "The action was applied."),
            "NONE" => ("changing", "Nothing was changed: select an action and a server for it."),
            "PART" => ("down", "Some of the selected servers do not exist."),
            "ERRP" => ("down", "Nothing was changed: no such backend, server or action."),
            "EXCD" => ("down", "Nothing was changed: the form was too long. Select fewer servers."),
            "DENY" => ("down", "Denied: “stats admin” does not allow it."),
            _ => ("down", "The outcome is unknown."),
        };
        let details = visible.find(|it| self.is_for(it)).and_then(|it| self.details(it));
        let text = match details {
            Some(details) if class == "down" => format!("{details} {general}"),
            Some(details) => details,
            None => general.to_owned(),
        };
        Some((class, text))
    }

    fn details(&self, backend: &ProxyState) -> Option<String> {
        let (.., action) = ServerCommand::FORM.iter().find(|(word, ..)| *word == self.action)?;
        let exists = |name: &&str| backend.servers.iter().any(|it| *it.config.name == **name);
        let named: Vec<_> = self.servers.iter().map(String::as_str).filter(exists).collect();
        let servers = |count| format!("{count} server{}", if count == 1 { "" } else { "s" });
        let targets = match self.done.saturating_sub(named.len()) {
            0 => named.join(", "),
            others if named.is_empty() => servers(others),
            others => format!("{} and {others} more", named.join(", ")),
        };
        let (name, skipped) = (&backend.config.name, servers(self.skipped));
        Some(match (self.done, self.skipped) {
            (0, 0) => return None,
            (0, _) => {
                format!("Nothing was changed: “{action}” has no effect on {skipped} in {name}.")
            }
            (_, 0) => format!("Applied “{action}” to {targets} in {name}."),
            _ => {
                format!("Applied “{action}” to {targets} in {name}. It has no effect on {skipped}.")
            }
        })
    }
}

/// Executes the form `s=server&s=…&action=…&b=backend`. `scope` is that of `stats scope`.
pub(super) fn execute(generation: &Generation, scope: &[String], body: &[u8]) -> Outcome {
    let (mut servers, mut action, mut backend, mut wants_details) = (Vec::new(), None, None, false);
    for field in body.split(|&byte| byte == b'&') {
        let Some(equals) = field.iter().position(|&byte| byte == b'=') else { continue };
        let value = unescape(&field[equals + 1..]);
        match &field[..equals] {
            b"s" => servers.push(value),
            b"action" => action = Some(value),
            b"b" => {
                let id = value.strip_prefix('#').and_then(|id| id.parse::<u32>().ok());
                backend = Some(generation.proxies.iter().find(|it| match id {
                    Some(id) => it.config.id == id,
                    None => *it.config.name == *value && it.config.kind.is_backend(),
                }));
            }
            b"details" => wants_details = true,
            _ => {}
        }
    }
    // A missing parameter is not an error, and changes nothing.
    let (Some(action), Some(backend)) = (action, backend) else { return Outcome::of("NONE") };
    let backend =
        backend.filter(|it| scope.is_empty() || scope.iter().any(|name| **name == *it.config.name));
    let (Some(command), Some(backend)) = (ServerCommand::from_form(&action), backend) else {
        return Outcome::of("ERRP");
    };
    let (mut done, mut skipped, mut failed) = (Vec::new(), 0, 0);
    for name in servers {
        match backend.servers.iter().find(|server| *server.config.name == *name) {
            Some(server) if !command.applies_to(server) => skipped += 1,
            Some(server) => {
                server_command::execute(generation, backend, server, command);
                done.push(name);
            }
            None => failed += 1,
        }
    }
    let outcome = Outcome::of(match (done.len(), failed) {
        (0, 0) => "NONE",
        (0, _) => "ERRP",
        (_, 0) => "DONE",
        _ => "PART",
    });
    if !wants_details {
        return outcome;
    }
    Outcome {
        backend: backend.config.name.to_string(),
        action,
        done: done.len(),
        servers: done.into_iter().take(MAX_NAMED).collect(),
        skipped,
        ..outcome
    }
}
