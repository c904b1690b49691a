//! Reports names that were not expanded: undefined, defined too late, or not followed by white space.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use findings::meant::closest;
use findings::source::{SourceMap, Span};
use sorting::Arrange as _;

use super::line::Line;
use super::{Definition, Preprocessor, define};
use crate::diagnostic::{Diagnostic, IntoDiagnostic, Preprocess};

/// A `$NAME` or `${NAME}` that was not expanded.
pub(super) struct Leftover {
    name: Box<str>,
    span: Span,
    braces: bool,
    quoted: bool,
    /// The name was defined, but needed braces to be expanded.
    defined: bool,
}

const MAX_LEFTOVERS: usize = 10_000;
/// Limits the comparisons of names for "did you mean" suggestions.
const MAX_COMPARISONS: usize = 100_000;

impl Preprocessor<'_> {
    /// Records the unexpanded references in a finished line.
    pub(super) fn note_leftovers(&mut self, line: &Line) {
        let text = line.text();
        let mut at = 0;
        while let Some(found) = text[at..].find('$') {
            at += found;
            let Some(reference) = define::reference(text, at) else {
                at += 1;
                continue;
            };
            let name = &text[reference.name.clone()];
            let defined = self.definitions.contains_key(name);
            // A complete reference to a defined name has already been reported, and so has an invalid `_RANDOM` range.
            let is_reported = (defined && reference.complete) || name == "_RANDOM";
            if !is_reported && self.leftovers.len() < MAX_LEFTOVERS {
                let quoted = text[..at].matches('"').count() % 2 == 1;
                self.leftovers.push(Leftover {
                    name: name.into(),
                    span: line.span(reference.range.clone(), &self.sources),
                    braces: reference.braces,
                    quoted,
                    defined,
                });
            }
            at = reference.range.end;
        }
    }
}

/// Diagnoses unexpanded references and unused definitions, once all definitions are known.
pub(super) fn diagnose(
    leftovers: &[Leftover],
    definitions: &HashMap<Rc<str>, Definition>,
    sources: &SourceMap,
) -> Vec<Diagnostic> {
    let mut diagnostics = Vec::new();
    // A definition that is referenced incorrectly is not also reported as unused.
    let mut referenced: HashSet<&str> = HashSet::new();
    for (index, leftover) in leftovers.iter().enumerate() {
        let Leftover { name, span, braces, quoted, defined } = leftover;
        if *defined {
            referenced.insert(name);
            diagnostics.push(
                Preprocess::NotExpanded
                    .warning(format!("${name} is defined, but not expanded here"))
                    .unreported()
                    .at(*span, "no white space follows it")
                    .help(format!("write `${{{name}}}` where something else follows"))
                    .suggest(*span, format!("${{{name}}}")),
            );
            continue;
        }
        let late = definitions.get_key_value(&**name);
        let may_guess = index * definitions.len() < MAX_COMPARISONS;
        let near = late.or_else(|| may_guess.then(|| nearest(name, definitions))?);
        // `$1` and `$HOME` in a script belong to the shell; Keepalived does not warn either.
        let is_variable = *braces && &**name == "_ENV";
        let is_definition = near.is_some() || !*quoted || is_variable;
        if !is_definition || (name.starts_with('_') && !*braces) {
            continue;
        }
        if is_variable {
            // An error, because the unexpanded text would be a publicly known password.
            let variable = sources.text(*span).trim_start_matches("${_ENV").trim_end_matches('}');
            let message = format!("the environment has no variable {}", variable.trim());
            diagnostics.push(Preprocess::UndefinedName.error(message).at(*span, "left unexpanded"));
            continue;
        }
        let shown = if *braces { format!("${{{name}}}") } else { format!("${name}") };
        let message = format!("`{shown}` is not defined");
        let mut diagnostic = if *braces && !*quoted {
            Preprocess::UndefinedName
                .error(message)
                .at(*span, "left unexpanded: its `}` closes the block, as in Keepalived")
        } else {
            Preprocess::UndefinedName.warning(message).unreported().at(*span, "left unexpanded")
        };
        match (late, near) {
            (Some((_, later)), _) => {
                referenced.insert(name);
                diagnostic = diagnostic
                    .also(later.at, "defined only here")
                    .help("a definition applies only to later lines: move it above its first use");
            }
            (None, Some((other, definition))) => {
                referenced.insert(other);
                diagnostic = diagnostic
                    .also(definition.at, "a similar name is defined here")
                    .help(format!("did you mean `{}`?", shown.replace(&**name, other)))
                    .suggest(*span, shown.replace(&**name, other))
                    .needs_review();
            }
            (None, None) => {
                diagnostic = diagnostic.help(format!("define it on a line above: `${name}=VALUE`"));
            }
        }
        diagnostics.push(diagnostic);
    }
    let mut unused: Vec<_> = definitions
        .iter()
        .filter(|(name, definition)| {
            !definition.used && !definition.variable && !referenced.contains(&***name)
        })
        .collect();
    unused.arrange_by_key(|(_, definition)| (definition.at.file, definition.at.start));
    diagnostics.extend(unused.into_iter().map(|(name, definition)| {
        Preprocess::UnusedDefinition
            .advice(format!("${name} is never used"))
            .at(definition.at, "defined here")
    }));
    diagnostics
}

/// The defined name that is closest to `name`, if any is close.
fn nearest<'a>(
    name: &str,
    definitions: &'a HashMap<Rc<str>, Definition>,
) -> Option<(&'a Rc<str>, &'a Definition)> {
    // Names of one or two letters are too similar to each other for a useful guess.
    if name.len() < 3 {
        return None;
    }
    let mut known: Vec<&str> = definitions.keys().map(|key| &**key).collect();
    known.sort_unstable();
    let best = closest(name, known)?;
    definitions.get_key_value(best)
}
