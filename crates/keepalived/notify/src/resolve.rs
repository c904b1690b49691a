//! Resolves the scripts and FIFOs of a configuration under its policy, once per configuration.

use keepalived_conf::model::command::Fifo;
use keepalived_conf::model::{Command, Global, Model, ScriptUser};

use crate::security::{self, FileSystem, Finding, Policy, UserName};
use crate::settings::{FifoConfig, ScriptCommand};

/// Resolves script lines under the configuration's policy.
pub struct Resolver<'a> {
    policy: Policy,
    system: &'a dyn FileSystem,
}

impl<'a> Resolver<'a> {
    /// Uses the policy of `global_defs`. Roles pass the recorded lookup results in their model as `system`.
    pub fn new(model: &Model, system: &'a dyn FileSystem) -> Self {
        Self { policy: policy(&model.global), system }
    }

    /// The command of a line; `None`, with a notice, if it must not or cannot be run.
    pub fn resolve(
        &self,
        what: &str,
        command: &Command,
        notices: &mut Vec<String>,
    ) -> Option<ScriptCommand> {
        let user = command.user.as_ref().map(user_name);
        let resolved = security::resolve(&command.words, user.as_ref(), &self.policy, self.system);
        for finding in resolved.findings.iter().map(|it| it.public(&self.policy)) {
            // A notice is shown as a problem for as long as the daemon runs. These findings are only advice, which
            // `check` gives.
            if matches!(finding, Finding::RunsAsRoot | Finding::FoundInPath { .. }) {
                continue;
            }
            let consequence = if finding.is_fatal() { "; it is not run" } else { "" };
            notices.push(format!("{what}: {finding}{consequence}. Remedy: {}", finding.remedy()));
        }
        resolved.command
    }

    /// Why a line cannot be run, if so.
    pub fn refusal(&self, command: &Command) -> Option<&'static str> {
        let user = command.user.as_ref().map(user_name);
        let resolved = security::resolve(&command.words, user.as_ref(), &self.policy, self.system);
        resolved.refusal().map(Finding::summary)
    }

    fn owner(
        &self,
        user: Option<&ScriptUser>,
        what: &str,
        notices: &mut Vec<String>,
    ) -> Option<(u32, u32)> {
        // The reader runs as the user of scripts, and must be able to open the FIFO.
        let Some(user) = user else { return security::default_ids(&self.policy, self.system) };
        let entry = match self.system.user(&user.user) {
            Ok(Some(entry)) => entry,
            Ok(None) => {
                notices.push(format!("{what}: there is no user {}", user.user));
                return None;
            }
            Err(error) => {
                notices.push(format!("{what}: {} cannot be looked up: {error}", user.user));
                return None;
            }
        };
        let gid = match &user.group {
            None => entry.gid,
            Some(group) => match self.system.group(group) {
                Ok(Some(gid)) => gid,
                Ok(None) => {
                    notices.push(format!("{what}: there is no group {group}"));
                    entry.gid
                }
                Err(error) => {
                    notices.push(format!("{what}: group {group} cannot be looked up: {error}"));
                    entry.gid
                }
            },
        };
        Some((entry.uid, gid))
    }

    /// The worker's settings for a configured FIFO.
    pub fn fifo(&self, model: &Model, fifo: &Fifo, notices: &mut Vec<String>) -> FifoConfig {
        let what = format!("notify FIFO {}", fifo.path.display());
        FifoConfig {
            owner: self.owner(fifo.user.as_ref(), &what, notices),
            // Whatever the umask, others must not write events for the reader.
            mode: 0o644 & !model.global.umask,
            reader: fifo.script.as_ref().and_then(|script| self.resolve(&what, script, notices)),
            ..FifoConfig::new(fifo.path.clone())
        }
    }
}

/// The script policy of `global_defs`.
pub fn policy(global: &Global) -> Policy {
    Policy {
        script_user: global.script_user.as_ref().map(user_name),
        script_security: global.script_security,
        use_symlink_paths: global.use_symlink_paths,
        supplementary_groups: global.supplementary_groups,
    }
}

/// A `USER [GROUP]` for [`security::resolve`].
pub fn user_name(user: &ScriptUser) -> UserName {
    UserName { user: Some(user.user.clone()), group: user.group.clone() }
}
