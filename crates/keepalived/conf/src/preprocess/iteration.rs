//! Runs `~SEQ`, `~SEQx` and `~LST`: sets the variables for each iteration.

use std::ops::Range;
use std::rc::Rc;

use findings::source::{Expander, Span};

use super::expand::Expanded;
use super::line::Line;
use super::repeat::{self, Values};
use super::{Body, Definition, Frame, Preprocessor, comment};
use crate::diagnostic::{IntoDiagnostic, Preprocess};

impl Preprocessor<'_> {
    pub(super) fn repeat(&mut self, line: &mut Line, word: usize) {
        let Some(mut end) = repeat::specification_end(line.text()) else {
            let whole = 0..line.text().len();
            self.bad_repeat(line, repeat::SpecError::NoClose, whole);
            return;
        };
        // The numbers may be definitions. A `$NAME` in a list is expanded where its value is used.
        let reference = if line.text().starts_with("~LST") { "${" } else { "$" };
        if line.text()[..end].contains(reference) {
            let mut specification = Line::default();
            specification.push_part(line, 0..end);
            if matches!(self.expand_from(&mut specification, word), Expanded::Stopped) {
                return;
            }
            let length = specification.text().len();
            specification.push_part(line, end..line.text().len());
            *line = specification;
            end = length;
        }
        if !self.spend(line.work()) {
            return;
        }
        match repeat::parse(&line.text()[..end], word) {
            Err((error, at)) => self.bad_repeat(line, error, at),
            Ok(repeat) => {
                if let Some(at) = &repeat.uneven {
                    let span = line.span(at.clone(), &self.sources);
                    let text = format!("{} variables", repeat.variables.len());
                    let names = line.span(0..end, &self.sources);
                    Preprocess::LoopValues
                        .warning("the number of values differs from the number of variables")
                        .unreported()
                        .at(span, "")
                        .also(names, text)
                        .help("missing values are empty, extra ones are ignored")
                        .report_to(self);
                }
                let used_at = line.span(0..end, &self.sources);
                let mut specification = Line::default();
                specification.push_part(line, 0..end);
                let text = line.text();
                let mut body = Line::default();
                body.push_part(line, comment::trim(text, end..text.len()));
                let body = Rc::from([body]);
                self.frames.push(Frame::Loop {
                    repeat,
                    iteration: 0,
                    specification,
                    body,
                    used_at,
                });
            }
        }
    }

    fn bad_repeat(&mut self, line: &Line, error: repeat::SpecError, at: Range<usize>) {
        let span = line.span(at, &self.sources);
        Preprocess::Sequence
            .error("invalid sequence")
            .at(span, error.text())
            .help("`~SEQ(NAME, END)`, `~SEQ(NAME, START, END)` or `~SEQ(NAME, START, STEP, END)`")
            .help("`~LST(NAME, A, B, …)` or `~LST({X, Y}, {A, B}, {C, D}, …)`")
            .report_to(self);
    }

    /// Sets the variables for the next iteration and pushes its text. Returns `false` after the last one.
    pub(super) fn next_iteration(&mut self) -> bool {
        let Some(Frame::Loop { repeat, iteration, specification, body, used_at }) =
            self.frames.last_mut()
        else {
            return false;
        };
        let text = specification.text();
        let mut label = String::new();
        let mut assigned: Vec<(Rc<str>, Body, Span)> = Vec::new();
        if matches!(repeat.values, Values::Count { .. }) {
            let Some(value) = repeat.values.next_count() else { return false };
            let variable = repeat.variables[0].clone();
            let name: Rc<str> = Rc::from(&text[variable.clone()]);
            label = format!("{name}={value}");
            let at = specification.span(variable, &self.sources);
            assigned.push((name, Body::Number(value.into()), at));
        } else if let Values::List { iterations } = &repeat.values {
            let Some(values) = iterations.get(*iteration) else { return false };
            // Omit the values from the label: one may be a password.
            label = format!("{} of {}", *iteration + 1, iterations.len());
            for (variable, value) in repeat.variables.iter().zip(values) {
                let name: Rc<str> = Rc::from(&text[variable.clone()]);
                let mut line = Line::default();
                line.push_part(specification, value.clone());
                let at = specification.span(variable.clone(), &self.sources);
                assigned.push((name, Body::Lines(Rc::from([line])), at));
            }
        }
        *iteration += 1;
        let (lines, used_at) = (Rc::clone(body), *used_at);
        for (name, body, at) in assigned {
            let mut used = false;
            if let Some(old) = self.definitions.get(&name) {
                used = old.used;
                if !old.variable {
                    let old = old.at;
                    Preprocess::ShadowedName
                        .advice(format!("the sequence overwrites the definition ${name}"))
                        .at(at, "the same name")
                        .also(old, "defined here")
                        .help("use another name for the variable of the sequence")
                        .report_to(self);
                }
            }
            self.definitions.insert(name, Definition { body, at, used, variable: true });
        }
        let trail = self.sources.add_expansion(Expander::Iteration(label.into()), used_at);
        self.frames.push(Frame::Lines { lines, at: 0, trail });
        true
    }
}
