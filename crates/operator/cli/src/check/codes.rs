//! `--explain CODE`: prints the explanation of a finding code.

use findings::CodeInfo;
use inspect::terminal;

use super::FOUND;

/// Every code of every language.
fn all() -> impl Iterator<Item = CodeInfo> {
    keepalived_conf::diagnostic::Code::all()
        .map(keepalived_conf::diagnostic::Code::info)
        .chain(haproxy_cfg::Code::all().map(haproxy_cfg::Code::info))
        .chain(diagnose::Code::all().map(diagnose::Code::info))
}

/// The explanation of a code, found by identifier or name. `None`: there is no such code.
pub(crate) fn explained(word: &str) -> Option<String> {
    let same =
        |it: &CodeInfo| it.id.eq_ignore_ascii_case(word) || it.name.eq_ignore_ascii_case(word);
    let code = all().find(same)?;
    Some(format!("{} {}\n\n{}", code.id, code.name, terminal::indented(code.explanation, 0)))
}

pub(super) fn explain(word: &str) -> u8 {
    if let Some(text) = explained(word) {
        return process::output::print(&text);
    }
    let names: Vec<&str> = all().flat_map(|it| [it.id, it.name]).collect();
    match findings::meant::closest(word, names) {
        Some(close) => eprintln!("unknown code {word}; did you mean {close}?"),
        None => eprintln!("unknown code {word}; codes look like SF0101, SH0101 or unknown-keyword"),
    }
    FOUND
}
