//! `standfast explain` for log lines of the proxy: termination states, and whole lines of
//! `option httplog` and `option tcplog`. Needs no running daemon.

mod line;

use std::fmt::Write as _;

use control::termination;
use serde::Serialize;

/// An explanation: a summary and rows of details.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Explained {
    summary: String,
    rows: Vec<Row>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Row {
    label: &'static str,
    text: String,
}

impl Explained {
    fn new(summary: impl Into<String>) -> Self {
        Self { summary: summary.into(), rows: Vec::new() }
    }

    fn row(&mut self, label: &'static str, text: impl Into<String>) {
        self.rows.push(Row { label, text: text.into() });
    }

    pub(crate) fn text(&self) -> String {
        let mut out = format!("{}\n", self.summary);
        let mut before = "";
        for Row { label, text } in &self.rows {
            let shown = match *label {
                _ if *label == before => "",
                // JSON keeps the label that scripts know.
                "way" => "route",
                other => other,
            };
            // Writing to a String cannot fail.
            let _ = writeln!(out, "  {shown:<12} {text}");
            before = label;
        }
        out
    }

    pub(crate) fn json(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }
}

/// Explains a log line, or an HTTP termination state such as `sC--`. `None`: it is neither, or may be a name such as
/// `PROD`.
pub(crate) fn explain(text: &str) -> Option<Explained> {
    line::explain(text)
        .or_else(|| termination_state(text).filter(|_| text.len() == 4 && text.contains('-')))
}

/// Explains a text that matched no name: a termination state, or an HTTP one within a line that is truncated or has a
/// custom `log-format`. A client can put such a word into its path, so it counts only if the line has no other state.
pub(crate) fn explain_termination(text: &str) -> Option<Explained> {
    if !is_line(text) {
        return termination_state(text);
    }
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '-');
    let mut found = words.filter(|word| word.len() == 4).filter_map(termination_state);
    found.next().filter(|first| found.all(|other| other == *first))
}

/// A hint for a text that comes from the log but has no termination state.
pub(crate) fn hint(text: &str) -> Option<String> {
    if matches!(text.parse::<u16>(), Ok(400..=599)) {
        return Some(format!(
            "HTTP status {text} has several possible causes: `standfast tail --status {text}` \
             shows such requests live, each with its cause.\n\
             For earlier requests, add `--since 1h`, or pass a whole log line to `standfast explain`, \
             in quotes"
        ));
    }
    if text.contains(" is DOWN") || text.contains(" has no server available") {
        return Some(
            "pass only the name, as in `standfast explain BACKEND` or `standfast explain \
             BACKEND/SERVER`"
                .to_owned(),
        );
    }
    is_line(text).then(|| OTHER_FORMAT.to_owned())
}

/// Whether this has more parts than any name, of which `FWM 3 IPv6 #2` has the most.
fn is_line(text: &str) -> bool {
    text.split([' ', '\t', ',', '|']).count() > 4 || text.starts_with('{')
}

/// The hint for a line in an unknown format.
const OTHER_FORMAT: &str = "not a complete `option httplog` or `option tcplog` line: pass only its termination state, \
     as in `standfast explain sC--` (`%tsc` or `%ts` in a `log-format`)";

/// Explains a termination state of two or four characters.
fn termination_state(text: &str) -> Option<Explained> {
    let ended = termination::explain(text)?;
    let mut explained = Explained::new(format!("{text}: {}", ended.summary));
    if &text[..2] != "--" {
        explained.row("side", ended.side);
        explained.row("when", ended.phase);
    }
    for (label, text) in [("limit", ended.limit), ("look at", ended.hint)] {
        if !text.is_empty() {
            explained.row(label, text);
        }
    }
    if let Some(cookie) = ended.cookie {
        explained.row("cookie", cookie);
    }
    Some(explained)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn termination_state_is_explained_in_rows() {
        let text = explain("sC--").unwrap().text();
        let start = "sC--: the connection to the server timed out\n  side         server\n";
        assert!(text.starts_with(start), "{text}");
        assert!(text.contains("\n  limit        timeout connect\n"), "{text}");
        assert!(explain_termination("--").unwrap().text().lines().count() == 1);
    }

    #[test]
    fn names_take_precedence_over_termination_states() {
        assert!(explain("PROD").is_none());
        assert!(explain_termination("PROD").is_some());
    }
}
