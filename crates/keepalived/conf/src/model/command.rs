//! Script commands and the users that run them, as written.

use std::path::PathBuf;

use findings::source::Span;
use serde::{Deserialize, Serialize};

use super::setting::NotCompared;

/// `CMD [USER [GROUP]]`: a program with its arguments.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Command {
    /// The program and its arguments; never empty.
    pub words: Vec<String>,
    /// The user on this line, or `script_user`. `None`: `keepalived_script` if it exists, otherwise the daemon's user.
    pub user: Option<ScriptUser>,
    /// The words of the command.
    pub span: Span,
}

impl Command {
    pub fn program(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    pub fn args(&self) -> &[String] {
        self.words.get(1..).unwrap_or_default()
    }

    /// The name for logs and status output: see [`program_name`].
    pub fn name(&self) -> &str {
        program_name(self.program())
    }
}

/// The first word of a command, safe to publish: it is cut at a space or `=`, after which an argument or value follows.
pub fn program_name(word: &str) -> &str {
    word.split(|c: char| c == '=' || c.is_whitespace()).next().unwrap_or_default()
}

/// Ignores the span.
impl PartialEq for Command {
    fn eq(&self, other: &Self) -> bool {
        (&self.words, &self.user) == (&other.words, &other.user)
    }
}

/// `USER [GROUP]`: names or numbers, as written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScriptUser {
    pub user: String,
    /// `None` is the user's primary group.
    pub group: Option<String>,
    pub span: Span,
}

/// Ignores the span.
impl PartialEq for ScriptUser {
    fn eq(&self, other: &Self) -> bool {
        (&self.user, &self.group) == (&other.user, &other.group)
    }
}

/// `notify_fifo` with its `notify_fifo_script`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fifo {
    /// The path, as written.
    pub path: PathBuf,
    /// Owner of a FIFO that we create.
    pub user: Option<ScriptUser>,
    /// The reader that is started with the path as its last argument.
    pub script: Option<Command>,
    /// The span of the path.
    pub span: NotCompared<Span>,
}
