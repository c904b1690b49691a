//! Evaluates access rules against every form of a request's path. The forms are an extension of the transaction, which
//! a request with an ordinary path never gets.

use haproxy_cfg::model::action::{Action, Rule, Set};
use haproxy_cfg::model::proxy::{BackendChoice, Switch};
use sample::path_forms::{Assignment, PathForms};
use sample::record::RuleError;
use sample::{Holds, Inputs, Value};

use super::Transaction;
use super::conditions::Received;
use super::verdict::controls_access;

/// Whether a rule is evaluated for each form: it controls access, or sets a variable that such a rule may read.
pub(crate) fn apply_to(rule: &Rule) -> bool {
    controls_access(rule) || matches!(rule.action, Action::SetVariable(..))
}

/// Recomputes the forms for the current path.
pub(crate) fn update(txn: &mut Transaction) {
    let target = txn.request.target();
    if txn.extensions.get::<PathForms>().is_none() && http::url::is_normal(target) {
        return;
    }
    if !txn.extensions.get_or_default::<PathForms>().update(target) {
        txn.record.rule_error.set(Some(RuleError::PathForms));
    }
}

/// Whether a rule applies. A rule that refuses applies if it matches any form, and a rule that allows only if it matches
/// all. `set-var` uses the path as sent, and also returns what [`assign`] needs after it has run.
#[inline]
pub(crate) fn evaluate(
    rule: &Rule,
    txn: &Transaction,
    received: Received<'_>,
) -> (Holds, Option<Assignment>) {
    match (txn.extensions.get::<PathForms>(), &rule.condition) {
        (Some(forms), _) if apply_to(rule) => evaluate_all(forms, rule, &received.inputs(txn)),
        (_, Some(condition)) => (condition.holds(&received.inputs(txn)), None),
        (_, None) => (Holds::Yes, None),
    }
}

#[cold]
fn evaluate_all(
    forms: &PathForms,
    rule: &Rule,
    inputs: &Inputs<'_>,
) -> (Holds, Option<Assignment>) {
    match (&rule.action, rule.condition.as_ref()) {
        (Action::SetVariable(name, set, when), condition) => {
            let value = |inputs: &Inputs<'_>| value_of(set, inputs);
            let (holds, assignment) =
                forms.prepare_assignment((name, when), condition, &rule.expressions, value, inputs);
            (holds, Some(assignment))
        }
        (_, None) => (Holds::Yes, None),
        (Action::Allow, Some(condition)) => (forms.holds_for_all(condition, inputs), None),
        (_, Some(condition)) => (forms.holds_for_any(condition, inputs), None),
    }
}

/// The value that `set-var` assigns. `None`: the variable stays as it was.
pub(crate) fn value_of(set: &Set, inputs: &Inputs<'_>) -> Option<Value<'static>> {
    match set {
        Set::Format(format) => {
            let mut text = Vec::new();
            format.render(inputs, &mut text);
            Some(Value::Text(text.into()))
        }
        Set::Expression(expression) => expression.eval(inputs).value().map(Value::into_owned),
    }
}

/// Gives the variable of a `set-var` rule its value in each form.
#[inline]
pub(crate) fn assign(txn: &mut Transaction, rule: &Rule, assignment: Option<Assignment>) {
    if let (Some(assignment), Action::SetVariable(name, ..)) = (assignment, &rule.action) {
        let as_sent = txn.plain_inputs().variable(name);
        txn.extensions.get_or_default::<PathForms>().assign(name, assignment, as_sent.as_ref());
    }
}

/// Runs the `use_backend` lines once for all forms. Returns the first result of `take` for the path as sent, and that for
/// each other form.
pub(crate) fn choose_backends<T: Copy>(
    forms: &PathForms,
    txn: &Transaction,
    inputs: &Inputs<'_>,
    take: impl Fn(&Switch, &Inputs<'_>) -> Option<T>,
) -> (Option<T>, Vec<Option<T>>) {
    let all: Vec<_> = forms.inputs(inputs).chain([*inputs]).collect();
    let mut choices = vec![None; all.len()];
    for line in &txn.front.config.switching {
        if choices.iter().all(Option::is_some) {
            break;
        }
        let applies: Vec<_> = match &line.when.condition {
            Some(it) => forms.evaluate(it, inputs).map(|holds| holds == Holds::Yes).collect(),
            None => vec![true; all.len()],
        };
        if let (Some(trace), Some(None), Some(as_sent)) =
            (&txn.trace, choices.last(), applies.last())
        {
            trace.record_choice(line.when.span, *as_sent);
        }
        for ((choice, own), applies) in choices.iter_mut().zip(&all).zip(applies) {
            if applies && choice.is_none() {
                *choice = take(line, own);
            }
        }
    }
    (choices.pop().flatten(), choices)
}

/// The backend that a `use_backend` line names.
pub(crate) fn backend_index(
    to: &BackendChoice,
    txn: &Transaction,
    inputs: &Inputs<'_>,
) -> Option<usize> {
    match to {
        BackendChoice::Known(serial) => txn.generation.config.index_of(*serial),
        BackendChoice::Named(format) => {
            let mut name = Vec::new();
            format.render(inputs, &mut name);
            txn.generation.backend_index(std::str::from_utf8(&name).ok()?)
        }
    }
}
