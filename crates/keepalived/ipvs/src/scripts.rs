//! Resolves the scripts and FIFOs of the configuration.
//!
//! The core refers to commands by id. An id refers to the same command as long as the role runs,
//! and equal commands have equal ids, so that a reload can compare plans.

use std::collections::HashMap;

use keepalived_conf::model::checker::CheckerKind;
use keepalived_conf::model::{Command, Model};
use notify::resolve::Resolver;
use notify::settings::{ScriptCommand, WorkerConfig};

use crate::core::{Plan, ScriptId};

/// All commands of all configurations since the start.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    commands: Vec<ScriptCommand>,
    numbers: HashMap<ScriptCommand, ScriptId>,
}

impl Scripts {
    /// Returns the command with an id.
    pub(crate) fn get(&self, id: ScriptId) -> Option<&ScriptCommand> {
        self.commands.get(usize::try_from(id.0).ok()?)
    }

    fn number(&mut self, command: ScriptCommand) -> ScriptId {
        if let Some(known) = self.numbers.get(&command) {
            return *known;
        }
        let id = ScriptId(u32::try_from(self.commands.len()).unwrap_or(u32::MAX));
        self.commands.push(command.clone());
        self.numbers.insert(command, id);
        id
    }
}

/// A command line, with its user and group.
type Line = (Vec<String>, Option<(String, Option<String>)>);

/// Resolves the commands of one configuration. Each command is checked and reported once, even if
/// thousands of servers use it.
pub(crate) struct Reading<'a> {
    scripts: &'a mut Scripts,
    resolver: &'a Resolver<'a>,
    known: HashMap<Line, Option<ScriptId>>,
    /// Messages about commands that cannot or must not be run.
    pub(crate) notices: Vec<String>,
}

impl<'a> Reading<'a> {
    pub(crate) fn new(scripts: &'a mut Scripts, resolver: &'a Resolver<'a>) -> Self {
        Self { scripts, resolver, known: HashMap::new(), notices: Vec::new() }
    }

    /// Returns the id of a command; `None` if it cannot or must not be run.
    pub(crate) fn resolve(&mut self, command: &Command) -> Option<ScriptId> {
        let user = command.user.as_ref().map(|user| (user.user.clone(), user.group.clone()));
        let key = (command.words.clone(), user);
        if let Some(known) = self.known.get(&key) {
            return *known;
        }
        let what = format!("script {}", command.name());
        let resolved = self.resolver.resolve(&what, command, &mut self.notices);
        let id = resolved.map(|command| self.scripts.number(command));
        self.known.insert(key, id);
        id
    }
}

/// The worker's settings: FIFOs and tracked files.
pub(crate) fn worker_config(
    model: &Model,
    plan: &Plan,
    resolver: &Resolver<'_>,
    notices: &mut Vec<String>,
) -> WorkerConfig {
    let own = model.global.lvs_notify_fifo.as_ref();
    WorkerConfig::of(model, own, |file| tracked(plan, file), resolver, notices)
}

/// Whether a check uses that file.
fn tracked(plan: &Plan, name: &str) -> bool {
    let servers = plan.virtual_servers.iter().flat_map(|vs| &vs.servers);
    servers
        .flat_map(|server| server.checks.iter())
        .any(|check| matches!(&check.checker.kind, CheckerKind::File(file) if *file.file == *name))
}
