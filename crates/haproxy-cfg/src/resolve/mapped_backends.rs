//! Compares the values of a map that `use_backend` looks up with the backends that exist.

use std::collections::HashSet;

use findings::meant;
use findings::source::Span;
use sample::pattern::file::{self, Layout};
use sample::{Files as _, Format, raw};

use super::Backends;
use crate::context::{Context, ExpressionFiles};
use crate::diagnostics::{Consistency, Finding, HaproxyLevel};
use crate::side_files::{self, MAX_PER_KIND};

/// Warns of each name that `format` can produce and no backend has. It is no error: several proxies may share the
/// map, and the runtime API can change it.
pub(super) fn check(format: &Format, span: Span, backends: &Backends, context: &mut Context<'_>) {
    let Some(lookup) = format.lookup() else { return };
    let name_of = |value: &[u8]| raw::hide(&[lookup.before, value, lookup.after].concat());
    // An empty value deliberately selects no backend.
    let is_missing = |value: &[u8]| !value.is_empty() && !backends.contains_key(&*name_of(value));
    let warning = |source: &str, value: &[u8]| {
        let name = name_of(value);
        let message = format!("{source} selects the backend '{name}', which does not exist");
        let similar = meant::closest(&name, backends.keys().map(AsRef::as_ref));
        // HAProxy has no such warning, so `zero-warning` must not count it.
        let mut finding = Finding::warning(Consistency::Undefined, message)
            .class(HaproxyLevel::Notice)
            .help("these requests go to the default backend, or get a 503 if there is none");
        finding.help.extend(similar.map(|it| format!("did you mean '{it}'?")));
        finding
    };
    if let Some(default) = lookup.default.filter(|it| is_missing(it)) {
        context.findings.push(warning("the default value of this map", default).at(span, ""));
    }
    if !lookup.map.entries().iter().filter_map(|entry| entry.value()).any(|it| is_missing(&it)) {
        return;
    }
    // Entries do not keep their line numbers.
    let Some(path) = &lookup.map.file else { return };
    let Ok(text) = ExpressionFiles(context.overlay).read(path) else { return };
    let mut seen = HashSet::new();
    let findings = file::lines(&text, Layout::Map).filter_map(|line| {
        let (written, start) = (line.value()?, line.start + line.value.as_ref()?.start);
        let value = raw::show(written.as_bytes());
        (is_missing(&value) && seen.insert(written)).then(|| {
            let finding = warning("this entry", &value).also(span, "uses the map");
            finding.at(side_files::byte_span(start, written.len()), "")
        })
    });
    side_files::report(context.overlay, path, &text, findings.take(MAX_PER_KIND));
}
