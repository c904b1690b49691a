//! The forms of a request's path: the ways in which servers may normalize it. Access rules are evaluated for each form.
//!
//! A form also has the values that `set-var` rules would have given their variables, had the client sent that form. So
//! a rule sees the same through `var(txn.path)` as through `path`.

use http::url;

use crate::condition::{Condition, Holds, Series, Test, either};
use crate::expression::{Expression, Needs};
use crate::fetch::state::variable;
use crate::inputs::Inputs;
use crate::pattern::Method;
use crate::value::Value;
use crate::variables::{Conditions, Name, Variables};

/// The forms of a path, other than the one that was sent.
#[derive(Debug, Default)]
pub struct PathForms {
    /// The target that the latest forms were made from.
    target: Vec<u8>,
    forms: Vec<Form>,
}

#[derive(Debug)]
struct Form {
    /// `None`: a rule has rewritten the path since, and only the variables remain.
    target: Option<Vec<u8>>,
    /// It differs from the path as sent only by the lack of `;` parameters.
    is_bare: bool,
    /// The path as sent has a `..` segment.
    has_parent_segment: bool,
    variables: Vec<Variable>,
}

/// A variable that has another value in a form.
#[derive(Debug)]
struct Variable {
    name: Name,
    value: Option<Value<'static>>,
    /// Its value for the path as sent. Once a script or an agent changes that, the change applies to all forms.
    as_sent: Option<Value<'static>>,
    /// The value is text of the path, not a result derived from it.
    is_path: bool,
}

/// One of the [`PathForms`].
#[derive(Clone, Copy, Debug)]
pub struct PathForm<'a> {
    all: &'a PathForms,
    form: &'a Form,
}

/// What a `set-var` rule leaves in its variable, for each form.
#[derive(Debug)]
pub struct Assignment(Vec<Option<Variable>>);

impl PathForms {
    /// Makes these the forms of `target`. `false`: they are too large to check.
    pub fn update(&mut self, target: &[u8]) -> bool {
        if self.target == target {
            return true;
        }
        let Some(mut targets) = url::normal_forms(target) else { return false };
        let (bare, has_parent_segment) =
            (url::without_parameters(target), url::has_parent_segment(target));
        targets.extend(bare.clone().filter(|bare| !targets.contains(bare)));
        self.forms.retain(|form| !form.variables.is_empty());
        self.forms.iter_mut().for_each(|form| form.target = None);
        self.forms.extend(targets.into_iter().map(Some).map(|target| Form {
            is_bare: target == bare,
            target,
            has_parent_segment,
            variables: Vec::new(),
        }));
        self.target = target.to_vec();
        true
    }

    /// The inputs with each of the forms in place of the path as sent.
    pub fn inputs<'a>(&'a self, inputs: &Inputs<'a>) -> impl Iterator<Item = Inputs<'a>> {
        self.forms.iter().map(|form| Inputs { form: Some(PathForm { all: self, form }), ..*inputs })
    }

    /// Whether the condition holds for any form, or for the path as sent.
    pub fn holds_for_any(&self, condition: &Condition, inputs: &Inputs<'_>) -> Holds {
        either(self.evaluate(condition, inputs))
    }

    /// Whether it holds for all forms, and for the path as sent.
    pub fn holds_for_all(&self, condition: &Condition, inputs: &Inputs<'_>) -> Holds {
        !either(self.evaluate(condition, inputs).map(|holds| !holds))
    }

    /// Whether it holds for each form, and then for the path as sent. That comes last, so that `path,set-var(…)` leaves
    /// what the client sent. Only tests that depend on the form are repeated: the others may count something.
    pub fn evaluate<'a>(
        &'a self,
        condition: &'a Condition,
        inputs: &'a Inputs<'a>,
    ) -> impl Iterator<Item = Holds> {
        let mut known: Vec<(&Test, Holds)> = Vec::new();
        self.inputs(inputs).chain([*inputs]).map(move |own| {
            condition.evaluate(|test| {
                if self.affect(&test.expression) {
                    return test_form(test, &own);
                }
                if let Some((_, holds)) = known.iter().find(|(it, _)| std::ptr::eq(*it, test)) {
                    return *holds;
                }
                let holds = Series::new(inputs).test(test);
                known.push((test, holds));
                holds
            })
        })
    }

    /// Evaluates a `set-var` rule for each form, before it runs for the path as sent. `value` computes the new value
    /// from `expressions`. Also returns whether the condition holds for the path as sent.
    pub fn prepare_assignment(
        &self,
        (name, when): (&Name, &Conditions),
        condition: Option<&Condition>,
        expressions: &[Expression],
        value: impl Fn(&Inputs<'_>) -> Option<Value<'static>>,
        inputs: &Inputs<'_>,
    ) -> (Holds, Assignment) {
        let mut results: Vec<_> = match condition {
            Some(condition) => self.evaluate(condition, inputs).collect(),
            None => vec![Holds::Yes; self.forms.len() + 1],
        };
        let as_sent = results.pop().unwrap_or(Holds::No);
        let is_repeatable = !expressions.iter().any(|it| it.needs().contains(Needs::EFFECT));
        let is_constant = !expressions.iter().any(|it| self.affect(it));
        let forms = self.forms.iter().zip(self.inputs(inputs)).zip(results);
        let variables = forms.map(|((form, own), holds)| {
            let is_as_sent = is_constant && holds == as_sent && form.variable(name).is_none();
            if is_as_sent || holds == Holds::Yes && !is_repeatable {
                return None;
            }
            let old = variable(&own, name);
            let mut scratch = Variables::default();
            old.iter().for_each(|old| scratch.set(name, old.clone()));
            let new = (holds == Holds::Yes).then(|| value(&own)).flatten();
            let (value, is_path) = match new.filter(|new| when.admit(&mut scratch, name, new)) {
                Some(new) => (Some(new), expressions.iter().any(|it| form.returns_path(it))),
                None => (old, form.holds_path(name)),
            };
            let is_path = is_path && holds == as_sent;
            Some(Variable { name: name.clone(), value, as_sent: None, is_path })
        });
        (as_sent, Assignment(variables.collect()))
    }

    /// Completes an assignment. `as_sent` is the variable's value after the rule has run.
    pub fn assign(
        &mut self,
        name: &Name,
        assignment: Assignment,
        as_sent: Option<&Value<'static>>,
    ) {
        for (form, new) in self.forms.iter_mut().zip(assignment.0) {
            form.variables.retain(|it| it.name != *name);
            let new = new.filter(|new| new.value.as_ref() != as_sent);
            form.variables.extend(new.map(|new| Variable { as_sent: as_sent.cloned(), ..new }));
        }
    }

    /// Whether the value of an expression may depend on the form.
    fn affect(&self, expression: &Expression) -> bool {
        let differs = |name: &Name| self.forms.iter().any(|form| form.variable(name).is_some());
        expression.needs().contains(Needs::PATH) || expression.reads_variable(&differs)
    }
}

impl Form {
    fn variable(&self, name: &Name) -> Option<&Variable> {
        self.variables.iter().find(|it| it.name == *name)
    }

    fn holds_path(&self, name: &Name) -> bool {
        self.variable(name).is_some_and(|it| it.is_path)
    }

    fn returns_path(&self, expression: &Expression) -> bool {
        expression.returns_path(&|name| self.holds_path(name))
    }
}

impl<'a> PathForm<'a> {
    /// `None`: the request's own target applies.
    pub(crate) fn target(self) -> Option<&'a [u8]> {
        self.form.target.as_deref()
    }

    /// The value of a variable, given its value for the path as sent.
    pub(crate) fn value(
        self,
        name: &Name,
        as_sent: Option<Value<'static>>,
    ) -> Option<Value<'static>> {
        let own = self.form.variable(name).filter(|it| it.as_sent == as_sent);
        own.map_or(as_sent, |it| it.value.clone())
    }
}

/// Runs a test for the form of `inputs`.
///
/// A pattern that matches the path as sent matches its other forms too. Otherwise a list of allowed paths would refuse
/// its own entries, such as `/queues/%2F/`. The match must not rest on text that a server may drop, as in
/// `/public/../admin` for a prefix, and in `/admin;.css` for a suffix.
pub(crate) fn test_form(test: &Test, inputs: &Inputs<'_>) -> Holds {
    let run = |form| Series::new(&Inputs { form, ..*inputs }).test(test);
    let holds = run(inputs.form);
    let Some(PathForm { all, form }) = inputs.form else { return holds };
    if holds == Holds::Yes || form.has_parent_segment || !form.returns_path(&test.expression) {
        return holds;
    }
    let is_prefix = test.expression.is_plain_path()
        && matches!(test.patterns.method(), Method::Str | Method::Beg);
    let bare = all.forms.iter().filter(|it| it.is_bare && !is_prefix);
    let mut needed = [None].into_iter().chain(bare.map(|form| Some(PathForm { all, form })));
    if needed.all(|form| run(form) == Holds::Yes) { Holds::Yes } else { holds }
}
