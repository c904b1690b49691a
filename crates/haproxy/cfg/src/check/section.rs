//! `healthcheck` sections: checks that individual servers use instead of their backend's check.

use std::sync::Arc;

use super::{CheckKind, OPTIONS, http_check, tcp_check};
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, Fault, bad, bad_name};
use crate::keyword::context::Context;
use crate::keyword::reference::{Entry, entries};
use crate::keyword::{Keyword, SectionInfo, Table, apply, key};
use crate::model::check::Checks;
use crate::proxy::Draft;
use crate::syntax::reader::{Line, Section};

static TABLES: Table<Draft> = &[OPTIONS, STEPS];

static STEPS: &[Keyword<Draft>] = &[
    key("http-check", "<action> …", ANY, |context, draft, args| {
        http_check(context, &mut draft.checks, args)
    }),
    key("tcp-check", "<action> …", ANY, |context, draft, args| {
        tcp_check(context, &mut draft.checks, args)
    }),
];

/// Parses a section and stores it for `server` lines.
pub(crate) fn read(section: &Section, context: &mut Context<'_>) {
    // A missing name has already been reported.
    let Some(name) = section.head.words.get(1) else { return };
    context.start_section("healthcheck", &name.text);
    let info = SectionInfo { bit: ANY, section: "healthcheck", name: &name.text };
    let mut draft = Draft::new();
    for line in &section.lines {
        // `type httpchk` is `option httpchk` of a backend.
        let mut words = line.words.clone();
        if words[0].text == "type" {
            words[0] = words[0].with_text("option");
        }
        apply(TABLES, info, context, &mut draft, &Line { words, prefix: line.prefix });
    }
    let checks = draft.checks.finish().unwrap_or_default();
    if matches!(checks.kind, CheckKind::Connect) {
        let message = format!("healthcheck '{}' needs a type, such as 'type httpchk'", name.text);
        context.findings.push(*bad(name, message));
    }
    context.health_checks.insert(name.text.clone(), Arc::new(checks));
}

/// The section that the next word names.
pub(crate) fn named(context: &Context<'_>, args: &mut Args<'_>) -> Result<Arc<Checks>, Fault> {
    let word = args.need("a 'healthcheck' section")?;
    let found = context.health_checks.get(&word.text).cloned();
    found.ok_or_else(|| bad_name(word, format!("unknown healthcheck section '{}'", word.text)))
}

/// The section's keywords, for the reference.
pub(crate) fn reference() -> Vec<Entry> {
    let renamed = |entry: Entry| Entry { name: entry.name.replace("option ", "type "), ..entry };
    entries(TABLES, None, &[]).into_iter().map(renamed).collect()
}
