//! `MISC_CHECK`: a script exits with 0.

use std::time::Duration;

use findings::source::Span;
use serde::{Deserialize, Serialize};
use sys::script::ScriptCommand;

use super::settings::{Common, SCHEDULE, checker, kw};
use super::{Check, CheckerKind};
use crate::keywords::Value::{self, Flag};
use crate::keywords::{Block, Field, U32_SECONDS, Zero, count, special};
use crate::lower::context::Context;
use crate::model::Command;
use crate::tree::Item;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Misc {
    /// `misc_path`.
    pub command: Command,
    /// The command with its program and user resolved by the process that runs it.
    #[serde(skip)]
    pub script: Option<ScriptCommand>,
    /// `misc_timeout`; default: the virtual server's `delay_loop`.
    pub timeout: Duration,
    /// `misc_dynamic`: exit statuses 2 to 255 are weights 0 to 253.
    pub dynamic: bool,
}

/// `misc_timeout` and `misc_dynamic`.
#[derive(Default)]
struct Run {
    timeout: Option<(Duration, Span)>,
    dynamic: bool,
}

pub(super) const MISC_CHECK: Block = checker(
    Check::Misc,
    "MISC_CHECK",
    "Passes if a script exits with status 0.",
    &[
        &[
            kw("misc_path", Value::Command, "", "Command to run. Required.").lenient(),
            kw(
                "misc_timeout",
                count(1, U32_SECONDS, "s"),
                "the virtual server's delay_loop",
                "Timeout of the command.",
            )
            .zero(Zero::Default)
            .fills(&Field(|run: &mut Run| &mut run.timeout)),
            kw("misc_dynamic", Flag, "", "Exit status 2 to 255 sets the weight to 0 to 253.")
                .fills(&Field(|run: &mut Run| &mut run.dynamic)),
            kw(
                "user",
                special("USER [GROUP]", "root root", ""),
                "script_user",
                "User and group that run the command.",
            )
            .lenient(),
        ],
        SCHEDULE,
    ],
);

impl Context<'_> {
    pub(super) fn misc(&mut self, block: &Item, common: &mut Common) -> Option<CheckerKind> {
        let (mut command, mut user, mut run) = (None, self.script_user.clone(), Run::default());
        self.lines(block, Check::Misc, common, &mut run, |cx, _, _, item, keyword| {
            match keyword.name {
                "misc_path" => command = cx.bare_command(item, keyword),
                "user" => {
                    if cx.argument(item, keyword).is_some() {
                        user = cx.user(&item.args);
                    }
                }
                _ => return false,
            }
            true
        });
        let Some(mut command) = command else { return self.incomplete_check(block, "`misc_path`") };
        command.user = user;
        // The check has no connection, so this field holds the script's timeout.
        common.check.connect_timeout = run.timeout;
        let timeout = run.timeout.map_or(common.check.script_timeout, |(timeout, _)| timeout);
        let dynamic = run.dynamic;
        Some(CheckerKind::Misc(Box::new(Misc { command, script: None, timeout, dynamic })))
    }
}
