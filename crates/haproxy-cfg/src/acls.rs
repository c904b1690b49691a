//! The `acl` lines of a section as a whole: all lines of a name are one ACL, wherever they stand, and one
//! that no rule names is told.

use std::collections::HashMap;

use crate::context::Context;
use crate::diagnostics::{Consistency, Finding};
use crate::reader::{Line, Section};

/// The name that a line declares or extends.
fn name(line: &Line) -> Option<&str> {
    let [keyword, name, ..] = &line.words[..] else { return None };
    (keyword.text == "acl").then_some(name.text.as_str())
}

/// The lines in the order in which they are read: the further lines of an ACL follow its first one, so that
/// a rule between them sees them all. A rule that uses a predefined ACL counts as the first line of that one.
pub(crate) fn together<'a>(lines: &'a [Line], context: &mut Context<'_>) -> Vec<&'a Line> {
    let mut by_name: HashMap<&str, Vec<&Line>> = HashMap::new();
    for line in lines {
        if let Some(name) = name(line) {
            by_name.entry(name).or_default().push(line);
        }
    }
    let mut ordered = Vec::with_capacity(lines.len());
    for line in lines {
        match name(line) {
            Some(name) => put(name, &mut by_name, &mut ordered),
            None => {
                for used in in_condition(line) {
                    if by_name.contains_key(used) && context.compiler.declare_predefined(used) {
                        put(used, &mut by_name, &mut ordered);
                    }
                }
                ordered.push(line);
            }
        }
    }
    ordered
}

/// The words of a line's condition that stand outside of braces.
fn in_condition(line: &Line) -> impl Iterator<Item = &str> {
    let words = line.words.iter().map(|word| word.text.trim_start_matches('!'));
    let mut in_braces = false;
    words.skip_while(|word| !matches!(*word, "if" | "unless")).filter(move |word| {
        in_braces = (in_braces || *word == "{") && *word != "}";
        !in_braces
    })
}

/// Moves the lines of an ACL into the order, behind those that they name with `acl()`.
fn put<'a>(name: &str, left: &mut HashMap<&str, Vec<&'a Line>>, ordered: &mut Vec<&'a Line>) {
    let lines = left.remove(name).unwrap_or_default();
    let criteria = lines.iter().filter_map(|line| line.words.get(2)?.text.strip_prefix("acl("));
    for named in criteria.flat_map(names) {
        put(named, left, ordered);
    }
    ordered.extend(lines);
}

/// The parts of a word that may be names of ACLs: `!a`, `%[acl(a,!b)]`.
fn names(word: &str) -> impl Iterator<Item = &str> {
    word.split(['!', '(', ',', ')'])
}

/// ACLs of the section that nothing names.
pub(crate) fn unused(section: &Section, context: &mut Context<'_>) {
    let unused: Vec<String> = context.compiler.unused_acls().map(str::to_owned).collect();
    for unused in unused {
        // Rules that are not acted on name ACLs too.
        let is_named = |line: &Line| {
            name(line).is_none()
                && line.words.iter().any(|word| names(&word.text).any(|it| it == unused))
        };
        let first = section.lines.iter().find(|line| name(line) == Some(&unused));
        if let Some(first) = first.filter(|_| !section.lines.iter().any(is_named)) {
            let message = format!("no rule names the ACL '{unused}'");
            let finding =
                Finding::advice(Consistency::Unused, message).at(first.words[1].place, "");
            context.findings.push(finding);
        }
    }
}
