//! Replaces `$NAME`, `${NAME}` and the predefined names in a line.

use std::ops::Range;
use std::sync::Arc;

use findings::source::{Expander, TrailId};

use super::line::Line;
use super::{Body, Frame, MAX_EXPANDED_LINE, MAX_EXPANSION_DEPTH, Preprocessor, define, is_space};
use crate::diagnostic::{IntoDiagnostic, Preprocess};

/// How expansion ended.
pub(super) enum Expanded {
    /// Nothing is left to expand.
    Done,
    /// The start of the line has changed, so it may now be a condition, a sequence or an include.
    HeadChanged,
    /// The budget is exhausted.
    Stopped,
}

impl Preprocessor<'_> {
    pub(super) fn expand(&mut self, line: &mut Line) -> Expanded {
        self.expand_from(line, 0)
    }

    /// Recursively replaces every `$NAME` and `${NAME}` from byte `from` on.
    pub(super) fn expand_from(&mut self, line: &mut Line, from: usize) -> Expanded {
        let mut at = from;
        while let Some(found) = line.text().get(at..).and_then(|rest| rest.find('$')) {
            at += found;
            if !self.spend(line.work()) {
                return Expanded::Stopped;
            }
            let text = line.text();
            let Some(reference) = define::reference(text, at).filter(|r| r.complete) else {
                at += 1;
                continue;
            };
            let name = &text[reference.name.clone()];
            let Some(definition) = self.definitions.get_mut(name) else {
                match self.builtin(line, &reference) {
                    Some(value) => {
                        let origin = line.span(reference.range.clone(), &self.sources);
                        line.replace_computed(reference.range.clone(), &value, origin);
                        at = outer_reference(line, from..at).unwrap_or(at + value.len());
                    }
                    None => at = reference.range.end,
                }
                continue;
            };
            definition.used = true;
            let body = definition.body.clone();
            let defined = definition.at;
            match body {
                Body::Number(value) => {
                    let origin = line.span(reference.range.clone(), &self.sources);
                    line.replace_computed(reference.range.clone(), &value, origin);
                    at = outer_reference(line, from..at).unwrap_or(at + value.len());
                }
                Body::Lines(lines) => {
                    let name: Arc<str> = Arc::from(name);
                    let used_at = line.span(reference.range.clone(), &self.sources);
                    if self.recursive(line.trail_at(reference.range.start), &name) {
                        Preprocess::Recursion
                            .error(format!("${name} refers to itself"))
                            .at(used_at, "left unexpanded")
                            .also(defined, "defined here")
                            .report_to(self);
                        at = reference.range.end;
                        continue;
                    }
                    if lines.len() > 1 && reference.range.end < line.text().len() {
                        let rest = line.span(reference.range.end..line.text().len(), &self.sources);
                        Preprocess::MultiLine
                            .error(format!("text follows ${name}, a multi-line definition"))
                            .at(rest, "nothing may follow it")
                            .also(defined, "defined here")
                            .help("put what follows on a line of its own")
                            .report_to(self);
                        at = reference.range.end;
                        continue;
                    }
                    let trail = self.sources.add_expansion(Expander::Definition(name), used_at);
                    line.replace(reference.range.clone(), &lines[0], trail);
                    if lines.len() > 1 {
                        self.frames.push(Frame::Lines { lines, at: 1, trail });
                    }
                    if line.text().len() > MAX_EXPANDED_LINE {
                        self.stop();
                        return Expanded::Stopped;
                    }
                    // The start of a line determines its kind.
                    let head = &line.text()[..at.min(line.text().len())];
                    if from == 0 && head.trim_start_matches(is_space).is_empty() {
                        return Expanded::HeadChanged;
                    }
                    at = outer_reference(line, from..at).unwrap_or(at);
                }
            }
        }
        Expanded::Done
    }

    /// Whether `trail` passes through the definition `name`, or exceeds the depth limit.
    fn recursive(&self, trail: TrailId, name: &str) -> bool {
        let mut next = trail;
        let mut depth = 0;
        while let Some(step) = self.sources.expansion(next).filter(|_| depth <= MAX_EXPANSION_DEPTH)
        {
            if matches!(&step.expander, Expander::Definition(outer) if **outer == *name) {
                return true;
            }
            next = step.used_at.trail;
            depth += 1;
        }
        depth > MAX_EXPANSION_DEPTH
    }

    /// The value of a predefined name; `None` when there is no such name.
    fn builtin(&mut self, line: &Line, reference: &define::Reference) -> Option<String> {
        let text = line.text();
        let arguments: Vec<&str> = text[reference.arguments.clone()].split_whitespace().collect();
        let name = &text[reference.name.clone()];
        Some(match (name, &arguments[..]) {
            ("_PWD", []) => self.directory().to_string_lossy().into_owned(),
            ("_INSTANCE", []) => self.options.config_id.clone(),
            ("_HASH", []) => "#".to_owned(),
            ("_BANG", []) => "!".to_owned(),
            ("_ENV", [variable]) => self.files.variable(variable)?,
            ("_RANDOM", limits) => {
                let parsed: Option<Vec<u32>> = limits.iter().map(|n| n.parse().ok()).collect();
                let (min, max) = match parsed.as_deref() {
                    Some([]) => (0, 32_767),
                    Some(&[min]) if min <= 32_767 => (min, 32_767),
                    Some(&[min, max]) if min <= max => (min, max),
                    _ => {
                        let span = line.span(reference.range.clone(), &self.sources);
                        Preprocess::RandomRange.error("not a range of numbers")
                                .at(span, "left unexpanded")
                                .help("`${_RANDOM}`, `${_RANDOM MIN}` or `${_RANDOM MIN MAX}`; without limits 0 to 32767").report_to(self);
                        return None;
                    }
                };
                let size = u64::from(max - min) + 1;
                (u64::from(min) + self.random() % size).to_string()
            }
            _ => return None,
        })
    }

    /// The next number of splitmix64. The sequence depends only on the seed in the options.
    fn random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// The start of an enclosing reference whose name extends to the end of `before` and continues with the text just
/// substituted, as in `${ADDRESS_${i}}`.
fn outer_reference(line: &Line, before: Range<usize>) -> Option<usize> {
    let (front, name) = line.text()[before.clone()].rsplit_once('$')?;
    let name = name.strip_prefix('{').unwrap_or(name);
    (define::name_length(name) == name.len()).then_some(before.start + front.len())
}
