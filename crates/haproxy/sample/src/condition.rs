//! Conditions: ACLs combined with "and", "or" and "not", with short-circuit evaluation.

use std::cell::RefCell;
use std::fmt;
use std::ops::Not;
use std::sync::Arc;

use crate::expression::{Expression, Needs};
use crate::inputs::{AclTrace, Inputs};
use crate::path_forms::test_form;
use crate::pattern::{Method, Patterns};
use crate::value::Value;

/// The result of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holds {
    Yes,
    No,
    /// The result depends on data that has not arrived yet.
    NotYet,
}

impl Not for Holds {
    type Output = Self;

    fn not(self) -> Self {
        match self {
            Self::Yes => Self::No,
            Self::No => Self::Yes,
            Self::NotYet => Self::NotYet,
        }
    }
}

/// The condition after `if` or `unless`. Clones share it.
#[derive(Clone)]
pub struct Condition(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) text: String,
    /// `unless`
    pub(crate) unless: bool,
    /// A disjunction of conjunctions of terms.
    pub(crate) any: Vec<Vec<Term>>,
}

/// An ACL, possibly negated.
#[derive(Clone)]
pub(crate) struct Term {
    pub(crate) negated: bool,
    pub(crate) acl: Arc<Acl>,
}

/// All lines of a named ACL, or an anonymous ACL in braces. One of the lines must match.
#[derive(Clone, Debug, Default)]
pub(crate) struct Acl {
    pub(crate) tests: Vec<Test>,
}

/// One line of an ACL.
#[derive(Clone, Debug)]
pub(crate) struct Test {
    pub(crate) expression: Expression,
    pub(crate) patterns: Patterns,
}

impl fmt::Debug for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Condition").field(&self.0.text).finish()
    }
}

impl PartialEq for Condition {
    /// Compares only the text: ACLs of the same name may differ.
    fn eq(&self, other: &Self) -> bool {
        self.0.text == other.0.text
    }
}

impl Condition {
    pub fn holds(&self, inputs: &Inputs<'_>) -> Holds {
        match inputs.form {
            None => Series::new(inputs).holds(self),
            Some(_) => self.evaluate(|test| test_form(test, inputs)),
        }
    }

    /// A term is evaluated only if the previous ones are true, because it may have side effects (`sc0_inc_gpc0`). Later
    /// rules also rely on the bytes that a term has waited for.
    pub(crate) fn evaluate<'a>(&'a self, mut test: impl FnMut(&'a Test) -> Holds) -> Holds {
        let mut term = |term: &'a Term| {
            let holds = either(term.acl.tests.iter().map(&mut test));
            if term.negated { !holds } else { holds }
        };
        let every = |terms: &'a Vec<Term>| {
            terms.iter().map(&mut term).find(|it| *it != Holds::Yes).unwrap_or(Holds::Yes)
        };
        let result = either(self.0.any.iter().map(every));
        if self.0.unless { !result } else { result }
    }

    /// Whether the client's address alone makes it true, regardless of its other tests.
    pub fn holds_by_addresses(&self, inputs: &Inputs<'_>) -> bool {
        let Inner { unless, any, .. } = &*self.0;
        let holds = |Term { negated, acl }: &Term| {
            let matches = |test: &Test| match test.expression.reads_only_client_address() {
                true => Series::new(inputs).test(test) == Holds::Yes,
                // Assume the result that makes the condition false.
                false => unless != negated,
            };
            acl.tests.iter().any(matches) != *negated
        };
        any.iter().any(|terms| terms.iter().all(holds)) != *unless
    }

    /// As it was written, with `if` or `unless`.
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// A copy in which tests that need any of the `missing` inputs never match.
    #[must_use]
    pub fn without(&self, missing: Needs) -> Self {
        let is_available = |test: &&Test| !test.expression.needs().intersects(missing);
        let any = self.0.any.iter().map(|terms| {
            let terms = terms.iter().map(|term| {
                let tests = term.acl.tests.iter().filter(is_available).cloned().collect();
                Term { negated: term.negated, acl: Arc::new(Acl { tests }) }
            });
            terms.collect()
        });
        let (text, unless) = (self.0.text.clone(), self.0.unless);
        Self(Arc::new(Inner { text, unless, any: any.collect() }))
    }

    /// The lines of its ACLs: each expression with its patterns.
    pub fn tests(&self) -> impl Iterator<Item = (&Expression, &Patterns)> {
        let tests = self.0.any.iter().flatten().flat_map(|term| &term.acl.tests);
        tests.map(|test| (&test.expression, &test.patterns))
    }

    /// The inputs that its expressions read.
    pub fn needs(&self) -> Needs {
        self.tests().fold(Needs::empty(), |needs, (expression, _)| needs | expression.needs())
    }
}

/// Evaluates several conditions on the same inputs. A hundred lines that compare `hdr(host)` fetch it once.
pub struct Series<'i, 'a> {
    inputs: &'i Inputs<'a>,
    /// The last stable expression that had exactly one value.
    last: Option<(&'a Expression, Value<'a>)>,
}

impl fmt::Debug for Series<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Series").field(&self.last).finish()
    }
}

impl<'i, 'a> Series<'i, 'a> {
    pub fn new(inputs: &'i Inputs<'a>) -> Self {
        Self { inputs, last: None }
    }

    pub fn holds(&mut self, condition: &'a Condition) -> Holds {
        condition.evaluate(|test| self.test(test))
    }

    pub(crate) fn test(&mut self, test: &'a Test) -> Holds {
        let needs = test.expression.needs();
        // Only the rules of `inspect-delay` wait for more of a body.
        let grows = needs.contains(Needs::PAYLOAD) || self.inputs.body_follows;
        let mut is_final = !(grows && needs.contains(Needs::MAY_CHANGE));
        let mut matches = |value: &Value<'_>| {
            is_final |= needs.contains(Needs::DECIDES);
            self.inputs.checked(test.patterns.matches(value)).unwrap_or(false)
        };
        let any = match (self.inputs.acl_trace, &self.last) {
            (Some(acl_trace), _) => test.traced(self.inputs, acl_trace, &mut matches),
            (None, Some((last, value))) if **last == test.expression => Some(matches(value)),
            (None, _) => self.fetch(&test.expression, matches),
        };
        match any {
            Some(true) => Holds::Yes,
            Some(false) if self.inputs.payload.complete || is_final => Holds::No,
            Some(false) | None => Holds::NotYet,
        }
    }

    /// Like [`Expression::any`], but caches the value for the next test.
    fn fetch(
        &mut self,
        expression: &'a Expression,
        mut matches: impl FnMut(&Value<'_>) -> bool,
    ) -> Option<bool> {
        let (mut count, mut last) = (0, None);
        let any = expression.any(self.inputs, &mut |value| {
            count += 1;
            matches(last.insert(value))
        });
        // After a match there may be more values than were seen.
        if any == Some(false) && count == 1 && expression.is_stable() {
            self.last = last.map(|value| (expression, value));
        }
        any
    }
}

/// A short-circuiting "or".
pub(crate) fn either(all: impl Iterator<Item = Holds>) -> Holds {
    let mut result = Holds::No;
    for holds in all {
        match holds {
            Holds::Yes => return Holds::Yes,
            Holds::NotYet => result = Holds::NotYet,
            Holds::No => {}
        }
    }
    result
}

impl Test {
    /// Like [`Expression::any`], but records each value in the trace.
    fn traced<'a>(
        &'a self,
        inputs: &Inputs<'a>,
        acl_trace: &RefCell<Vec<AclTrace>>,
        matches: &mut dyn FnMut(&Value<'_>) -> bool,
    ) -> Option<bool> {
        let criterion = self.expression.text();
        let mut nothing = true;
        let any = self.expression.any(inputs, &mut |value| {
            nothing = false;
            let found = Some(match &value {
                Value::Bool(yes) => yes.to_string().into_bytes(),
                value => value.bytes().into_owned(),
            });
            let pattern = match self.patterns.method() {
                Method::Found | Method::Bool => None,
                _ => self.patterns.find(&value, |entry| entry.key.to_string()).ok().flatten(),
            };
            let matches = matches(&value);
            acl_trace.borrow_mut().push(AclTrace {
                criterion: criterion.to_owned(),
                found,
                matches,
                pattern,
            });
            matches
        });
        if nothing {
            let criterion = criterion.to_owned();
            acl_trace.borrow_mut().push(AclTrace {
                criterion,
                found: None,
                matches: false,
                pattern: None,
            });
        }
        any
    }
}
