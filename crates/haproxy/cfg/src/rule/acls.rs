//! Groups the `acl` lines of a section: all lines with the same name form one ACL, wherever they appear. Reports
//! ACLs that no rule uses.

use std::collections::{HashMap, HashSet};

use findings::limits::Limit;

use crate::diagnostics::{Consistency, Finding, Findings};
use crate::keyword::context::Context;
use crate::syntax::reader::{Line, MAX_NESTING, Section};

/// The name that a line declares or extends.
fn name(line: &Line) -> Option<&str> {
    let [keyword, name, ..] = &line.words[..] else { return None };
    (keyword.text == "acl").then_some(name.text.as_str())
}

/// The lines in parsing order: all lines of an ACL directly follow its first one, so that a rule
/// between them sees the complete ACL. A rule that uses a predefined ACL counts as the first line
/// of that ACL.
pub(crate) fn grouped<'a>(lines: &'a [Line], context: &mut Context<'_>) -> Vec<&'a Line> {
    let mut order = Order::default();
    for line in lines {
        if let Some(name) = name(line) {
            order.pending.entry(name).or_default().push(line);
        }
    }
    for line in lines {
        match name(line) {
            Some(name) => {
                order.append(name, 1, &mut context.findings);
            }
            None => {
                for used in in_condition(line) {
                    if order.pending.contains_key(used) && context.compiler.declare_predefined(used)
                    {
                        order.append(used, 1, &mut context.findings);
                    }
                }
                order.lines.push(line);
            }
        }
    }
    order.lines
}

/// The words of a line's condition, excluding anonymous ACLs in braces.
fn in_condition(line: &Line) -> impl Iterator<Item = &str> {
    let words = line.words.iter().map(|word| word.text.trim_start_matches('!'));
    let mut in_braces = false;
    words.skip_while(|word| !matches!(*word, "if" | "unless")).filter(move |word| {
        in_braces = (in_braces || *word == "{") && *word != "}";
        !in_braces
    })
}

/// The state of reordering a section's lines.
#[derive(Default)]
struct Order<'a> {
    lines: Vec<&'a Line>,
    /// The lines of the ACLs that are not in `lines` yet.
    pending: HashMap<&'a str, Vec<&'a Line>>,
    /// The `acl()` nesting depth of each ACL in `lines`, counting the ACL itself. Evaluation recurses this deep.
    levels: HashMap<&'a str, usize>,
}

impl<'a> Order<'a> {
    /// Appends the lines of an ACL, after the ACLs that it uses through `acl()`. Returns its nesting depth.
    fn append(&mut self, name: &'a str, depth: usize, findings: &mut Findings) -> usize {
        let Some(lines) = self.pending.remove(name) else {
            return self.levels.get(name).copied().unwrap_or(0);
        };
        let criteria = lines.iter().filter_map(|it| it.words.get(2)?.text.strip_prefix("acl("));
        let used = criteria.flat_map(names).filter(|_| depth <= MAX_NESTING);
        let levels = 1 + used.map(|it| self.append(it, depth + 1, findings)).max().unwrap_or(0);
        if levels > MAX_NESTING {
            let limit = Limit::Nesting("'acl()'", MAX_NESTING);
            findings.push(limit.finding().at(lines[0].words[1].span, ""));
        }
        self.levels.insert(name, levels);
        self.lines.extend(lines);
        levels
    }
}

/// The parts of a word that may be names of ACLs: `!a`, `%[acl(a,!b)]`.
fn names(word: &str) -> impl Iterator<Item = &str> {
    word.split(['!', '(', ',', ')'])
}

/// Reports the section's ACLs that nothing uses.
pub(crate) fn unused(section: &Section, context: &mut Context<'_>) {
    let unused: Vec<String> = context.compiler.unused_acls().map(str::to_owned).collect();
    if unused.is_empty() {
        return;
    }
    // A rule without effect also counts as a use.
    let rules = section.lines.iter().filter(|line| name(line).is_none());
    let named: HashSet<&str> =
        rules.flat_map(|it| &it.words).flat_map(|it| names(&it.text)).collect();
    let mut unused: HashSet<&str> =
        unused.iter().map(String::as_str).filter(|it| !named.contains(it)).collect();
    for line in &section.lines {
        if let Some(unused) = name(line).filter(|name| unused.remove(name)) {
            let message = format!("no rule uses the ACL '{unused}'");
            let finding = Finding::advice(Consistency::Unused, message).at(line.words[1].span, "");
            context.findings.push(finding);
        }
    }
}
