//! The output of `apply` and `rollback`: text as the run proceeds, and with `--json` one document at its end.

use std::io::Write as _;
use std::path::PathBuf;

use inspect::terminal;
use manifest::Effect;
use serde::Serialize;

use super::protocol::Review;

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Verdict {
    Applied,
    /// `rollback` has succeeded.
    Restored,
    Unchanged,
    DryRun,
    Refused,
    /// `apply` has failed and undone its change.
    RolledBack,
    Unfinished,
}

impl Verdict {
    fn exit_status(self) -> u8 {
        match self {
            Self::Applied | Self::Restored | Self::Unchanged | Self::DryRun => 0,
            Self::Refused => 1,
            Self::RolledBack => 3,
            Self::Unfinished => 4,
        }
    }
}

/// The plan for one node.
#[derive(Debug, Serialize)]
struct NodePlan {
    name: String,
    files: Vec<FilePlan>,
    changes: Vec<serde_json::Value>,
}

#[derive(Debug, Serialize)]
struct FilePlan {
    path: PathBuf,
    effect: Effect,
    /// The file on this machine that replaces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<PathBuf>,
}

/// Collects and prints what a run does.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    #[serde(skip)]
    is_json: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<u64>,
    nodes: Vec<NodePlan>,
    /// Each distinct plan: the names of its nodes, and its text.
    #[serde(skip)]
    texts: Vec<(String, String)>,
}

impl Report {
    pub(super) fn new(is_json: bool) -> Self {
        Self { is_json, ..Self::default() }
    }

    /// Prints a line of progress. A closed output must not end the run.
    pub(super) fn progress(&self, text: &str) {
        let line = terminal::escape_controls(text) + "\n";
        let _ = match self.is_json {
            true => std::io::stderr().write_all(line.as_bytes()),
            false => std::io::stdout().write_all(line.as_bytes()),
        };
    }

    /// Adds the plan of a node. `source` returns the file on this machine that replaces a path.
    pub(super) fn add(
        &mut self,
        name: &str,
        review: Review,
        source: impl Fn(&PathBuf) -> Option<PathBuf>,
    ) {
        let file = |(path, effect)| FilePlan { from: source(&path), path, effect };
        let files: Vec<_> = review.files.into_iter().map(file).collect();
        let lines = files.iter().map(FilePlan::line).chain(review.plan.lines().map(str::to_owned));
        let mut text: String = lines.map(|it| format!("\n  {it}")).collect();
        if text.is_empty() {
            text = " no change".to_owned();
        }
        match self.texts.iter_mut().find(|(_, it)| *it == text) {
            Some((names, _)) => *names += &format!(", {name}"),
            None => self.texts.push((name.to_owned(), text)),
        }
        self.nodes.push(NodePlan { name: name.to_owned(), files, changes: review.changes });
    }

    /// Prints the plans.
    pub(super) fn show(&self) {
        self.texts.iter().for_each(|(names, text)| self.progress(&format!("{names}:{text}")));
    }

    pub(super) fn has_changes(&self) -> bool {
        self.nodes.iter().any(|it| !it.files.is_empty())
    }

    /// Prints the result; returns the exit status.
    pub(super) fn finish(self, result: Verdict, message: &str) -> u8 {
        #[derive(Serialize)]
        struct Document<'a> {
            result: Verdict,
            message: &'a str,
            #[serde(flatten)]
            report: &'a Report,
        }
        if self.is_json {
            let document = Document { result, message, report: &self };
            process::output::print(
                &(serde_json::to_string_pretty(&document).unwrap_or_default() + "\n"),
            );
        } else if result.exit_status() == 0 {
            self.progress(message);
        } else {
            terminal::print_error(&message);
        }
        result.exit_status()
    }
}

impl FilePlan {
    fn line(&self) -> String {
        let verb = match self.effect {
            Effect::Added => "add",
            Effect::Changed => "replace",
            Effect::Removed => "remove",
            Effect::Kept => "restore",
        };
        let from = self.from.as_ref().filter(|it| **it != self.path);
        let from = from.map(|it| format!(" (from {})", it.display())).unwrap_or_default();
        format!("{verb} {}{from}", self.path.display())
    }
}
