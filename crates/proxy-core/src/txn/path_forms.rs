//! Shows access rules every form of a request's path. The forms are an extension of the transaction, which a request
//! with an ordinary path never gets.

use haproxy_cfg::model::action::{Action, Rule, Set, refuses_all};
use haproxy_cfg::model::proxy::BackendChoice;
use sample::path_forms::{Assignment, PathForms};
use sample::record::RuleError;
use sample::{Holds, Inputs, Value};

use super::Transaction;
use super::conditions::Received;
use super::verdict::controls_access;

/// Whether a rule is evaluated for each form: it controls access, or sets a variable that such a rule may read.
pub(crate) fn concern(rule: &Rule) -> bool {
    controls_access(rule) || matches!(rule.action, Action::SetVariable(..))
}

/// Makes the forms those of the current path.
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
/// all. `set-var` goes by the path as sent, and also returns what [`assign`] needs after it has run.
#[inline]
pub(crate) fn evaluate(
    rule: &Rule,
    txn: &Transaction,
    received: Received<'_>,
) -> (Holds, Option<Assignment>) {
    match (txn.extensions.get::<PathForms>(), &rule.condition) {
        (Some(forms), _) if concern(rule) => evaluate_all(forms, rule, &received.inputs(txn)),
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

/// The index of a backend that refuses every request, if the frontend would send another form of the path there.
pub(crate) fn refusing_backend(txn: &Transaction, received: Received<'_>) -> Option<usize> {
    let forms = txn.extensions.get::<PathForms>()?;
    let (front, config) = (&txn.front.config, &txn.generation.config);
    // A dry run shows only the choice for the path as sent.
    let inputs = Inputs { acl_trace: None, ..received.inputs(txn) };
    // For each form, the choice of the first line that applies.
    let mut choices: Vec<_> = forms.inputs(&inputs).map(|own| (own, None)).collect();
    for line in &front.switching {
        if choices.iter().all(|(_, choice)| choice.is_some()) {
            break;
        }
        let mut results = line.when.condition.as_ref().map(|it| forms.evaluate(it, &inputs));
        for (_, choice) in &mut choices {
            if results.as_mut().is_none_or(|it| it.next() == Some(Holds::Yes)) {
                choice.get_or_insert(&line.to);
            }
        }
    }
    choices.iter().find_map(|(own, choice)| {
        let chosen = choice.and_then(|to| backend_index(to, txn, own));
        let index = chosen.or_else(|| config.index_of(front.default_backend?))?;
        let refuses =
            !config.skips_backend(index) && refuses_all(&config.proxies[index].request_rules);
        refuses.then_some(index)
    })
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
