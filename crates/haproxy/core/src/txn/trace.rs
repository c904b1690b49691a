//! Records what rules read, decided and changed in a dry run (`standfast try`). Real traffic has no trace, and pays one
//! comparison per rule.

use std::cell::{Cell, RefCell};

use findings::source::Span;
use http::Head;
use sample::Holds;
use sample::inputs::AclTrace;

use super::Transaction;

/// The record of one dry run.
#[derive(Debug, Default)]
pub struct Trace {
    steps: RefCell<Vec<Step>>,
    acls: RefCell<Vec<AclTrace>>,
    snapshot: RefCell<Vec<Property>>,
    is_partial: Cell<bool>,
}

/// A configuration line that was evaluated.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// The line's location in the configuration.
    pub span: Span,
    /// Whether its condition held. `NotYet`: it was never decided.
    pub holds: Holds,
    /// The ACLs that its condition evaluated.
    pub acls: Vec<AclTrace>,
    /// What its action changed.
    pub changes: Vec<Change>,
    /// Whether it responded to, ended or routed the request.
    pub decides: bool,
}

/// Something that a rule changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The property's name, such as `header x-forwarded-proto` or `txn.user`.
    pub what: String,
    /// The old value. `None`: it was added.
    pub before: Option<String>,
    /// The new value. `None`: it was removed.
    pub after: Option<String>,
}

/// The name and value of something that rules can change.
pub type Property = (String, String);

impl Trace {
    /// The list in which conditions record the ACLs that they evaluate.
    pub(crate) fn acls(&self) -> &RefCell<Vec<AclTrace>> {
        &self.acls
    }

    /// Whether the dry run skipped something: see [`Transaction::skip_in_dry_run`].
    pub(crate) fn is_partial(&self) -> bool {
        self.is_partial.get()
    }

    /// Records the result of a line's condition.
    pub(crate) fn record_condition(&self, location: Span, holds: Holds) {
        let acls = self.acls.take();
        let mut steps = self.steps.borrow_mut();
        let decides = false;
        // A line that had to wait for more bytes is evaluated again.
        steps.pop_if(|last| last.span == location && last.holds == Holds::NotYet);
        steps.push(Step { span: location, holds, acls, changes: Vec::new(), decides });
    }

    /// Records what the last line's action changed, and whether it was decisive.
    pub(crate) fn record_action(&self, txn: &Transaction, decides: bool) {
        let now = properties_of(txn);
        let before = self.snapshot.replace(now.clone());
        if let Some(step) = self.steps.borrow_mut().last_mut() {
            step.changes = changes(before, now);
            step.decides = decides;
        }
    }

    /// Records a line that only makes a choice, such as `use_backend`, `redirect` or `use-server`.
    pub(crate) fn record_choice(&self, location: Span, holds: bool) {
        self.record_condition(location, if holds { Holds::Yes } else { Holds::No });
        if let Some(step) = self.steps.borrow_mut().last_mut() {
            step.decides = holds;
        }
    }

    /// Takes the changes since the last line, which belong to no line.
    pub(crate) fn take_changes(&self, txn: &Transaction) -> Vec<Change> {
        let now = properties_of(txn);
        changes(self.snapshot.replace(now.clone()), now)
    }

    /// The latest snapshot of everything that rules can change.
    pub(crate) fn properties(&self) -> Vec<Property> {
        self.snapshot.borrow().clone()
    }

    /// The last evaluated line, if it was decisive.
    pub(crate) fn decisive(&self) -> Option<Span> {
        self.steps.borrow().last().filter(|step| step.decides).map(|step| step.span)
    }

    /// All evaluated lines, in order.
    pub(crate) fn steps(&self) -> Vec<Step> {
        self.steps.borrow().clone()
    }
}

impl Transaction {
    /// Whether this is a dry run, in which the caller must skip its query or wait. If so, marks the trace as partial.
    pub(crate) fn skip_in_dry_run(&self) -> bool {
        self.trace.as_ref().inspect(|trace| trace.is_partial.set(true)).is_some()
    }
}

/// Everything that rules can change.
fn properties_of(txn: &Transaction) -> Vec<Property> {
    let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    let mut all = Vec::new();
    let fields = |head: &Head, of: &str| -> Vec<Property> {
        head.headers().map(|(name, value)| (format!("{of} {}", text(name)), text(value))).collect()
    };
    let request = &txn.request;
    if txn.record.http && !request.method().is_empty() {
        all.push(("method".to_owned(), text(request.method())));
        all.push(("uri".to_owned(), text(request.target())));
        all.extend(fields(request, "header"));
    }
    let mut add = |what: &str, value: Option<String>| {
        all.extend(value.map(|value| (what.to_owned(), value)));
    };
    let client = &txn.client;
    add("source", client.source.map(|it| it.ip().to_string()));
    add("source-port", client.source.map(|it| it.port().to_string()));
    add("destination", client.destination.map(|it| it.ip().to_string()));
    add("destination-port", client.destination.map(|it| it.port().to_string()));
    for (name, value) in txn.variables.borrow().iter() {
        add(&name.to_string(), Some(text(&value.bytes())));
    }
    for (number, tracked) in txn.tracked.iter().enumerate() {
        add(&format!("sc{number}"), tracked.as_ref().map(|it| it.key.to_string()));
    }
    for (number, value) in txn.captured_request.iter().enumerate() {
        add(&format!("capture {number}"), value.as_deref().map(text));
    }
    let overrides = &txn.overrides;
    let set = |number: i32| Some(number).filter(|it| *it != 0).map(|it| it.to_string());
    add("priority-class", set(overrides.priority.0));
    add("priority-offset", set(overrides.priority.1));
    add("timeout client", overrides.client_timeout.map(|it| format!("{it}ms")));
    add("timeout connect", overrides.connect_timeout.map(|it| format!("{it}ms")));
    add("timeout queue", overrides.queue_timeout.map(|it| format!("{it}ms")));
    add("timeout tarpit", overrides.tarpit_timeout.map(|it| format!("{it}ms")));
    add("timeout server", overrides.timeouts.0.map(|it| format!("{it}ms")));
    add("timeout tunnel", overrides.timeouts.1.map(|it| format!("{it}ms")));
    add(
        "log-level",
        txn.overrides.log_level.map(|it| it.map_or("silent".to_owned(), |it| it.to_string())),
    );
    all
}

/// The difference between two states.
fn changes(mut before: Vec<Property>, now: Vec<Property>) -> Vec<Change> {
    let mut new = Vec::new();
    for property in now {
        match before.iter().position(|old| *old == property) {
            Some(index) => drop(before.remove(index)),
            None => new.push(property),
        }
    }
    let mut changes: Vec<Change> = Vec::new();
    for (what, after) in new {
        let old = before.iter().position(|(name, _)| *name == what);
        let before = old.map(|index| before.remove(index).1);
        changes.push(Change { what, before, after: Some(after) });
    }
    let removed = before.into_iter();
    changes.extend(removed.map(|(what, before)| Change {
        what,
        before: Some(before),
        after: None,
    }));
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_list_added_removed_and_modified_properties() {
        let property = |what: &str, value: &str| (what.to_owned(), value.to_owned());
        let before =
            vec![property("uri", "/a"), property("header a", "1"), property("header b", "2")];
        let now = vec![property("uri", "/b"), property("header b", "2"), property("header b", "3")];
        let reported: Vec<_> = changes(before, now)
            .into_iter()
            .map(|it| (it.what, it.before.unwrap_or_default(), it.after.unwrap_or_default()))
            .collect();
        let change = |what: &str, before: &str, after: &str| {
            (what.to_owned(), before.to_owned(), after.to_owned())
        };
        assert_eq!(
            reported,
            [change("uri", "/a", "/b"), change("header b", "", "3"), change("header a", "1", "")]
        );
    }
}
