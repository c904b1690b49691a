//! Evaluates conditions and formats for a transaction, and sets its variables.

use haproxy_cfg::model::When;
use sample::inputs::{Bytes, Inputs};
use sample::{Condition, Format, Holds, Series, Value};

use super::Transaction;

/// The received bytes that rules can read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Received<'a> {
    /// The stream's bytes, where rules inspect them.
    pub payload: Option<Bytes<'a>>,
    pub body: Bytes<'a>,
}

impl<'a> Received<'a> {
    /// The inputs for evaluating an expression on these bytes.
    pub(crate) fn inputs(self, txn: &'a Transaction) -> Inputs<'a> {
        let empty = Bytes { data: &[], complete: true };
        txn.inputs(self.payload.unwrap_or(empty), self.body)
    }
}

/// Whether a condition holds. One that needs bytes which have not arrived does not.
pub fn holds(condition: Option<&Condition>, txn: &Transaction, received: Received<'_>) -> bool {
    condition.is_none_or(|condition| condition.holds(&received.inputs(txn)) == Holds::Yes)
}

/// Whether the condition of a configuration line holds. A dry run records the result.
pub fn applies(when: &When, txn: &Transaction, received: Received<'_>) -> bool {
    applies_in(&mut Series::new(&received.inputs(txn)), when, txn)
}

/// Calls `take` on each line whose condition holds, and returns its first result that is not `None`.
pub(crate) fn first_applying<'a, T, U>(
    lines: &'a [T],
    when: impl Fn(&T) -> &When,
    txn: &Transaction,
    received: Received<'_>,
    take: impl FnMut(&'a T) -> Option<U>,
) -> Option<U> {
    if lines.is_empty() {
        return None;
    }
    let inputs = received.inputs(txn);
    let mut series = Series::new(&inputs);
    lines.iter().filter(|&line| applies_in(&mut series, when(line), txn)).find_map(take)
}

fn applies_in<'a>(series: &mut Series<'_, 'a>, when: &'a When, txn: &Transaction) -> bool {
    let applies = when.condition.as_ref().is_none_or(|it| series.holds(it) == Holds::Yes);
    if let Some(trace) = &txn.trace {
        trace.record_choice(when.span, applies);
    }
    applies
}

pub fn text(format: &Format, txn: &Transaction, received: Received<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    format.render(&received.inputs(txn), &mut out);
    out
}

/// Sets a variable, or unsets it with `None`.
pub fn set_variable(
    txn: &mut Transaction,
    name: &sample::variables::Name,
    value: Option<Value<'static>>,
) {
    let process = &txn.generation.variables;
    let mut shared;
    let variables = if name.scope == sample::variables::Scope::Process {
        shared = process.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        &mut *shared
    } else {
        txn.variables.get_mut()
    };
    let limits = &txn.generation.config.global.tune.variables;
    match value {
        Some(value) if !variables.has_room(name, &value, limits) => {}
        Some(value) => variables.set(name, value),
        None => variables.unset(name),
    }
}
