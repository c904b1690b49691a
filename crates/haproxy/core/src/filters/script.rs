//! Runs Lua scripts. A script runs on the connection's thread. While it waits, its rule waits and other connections
//! run.
//!
//! | file | contents |
//! |---|---|
//! | `host` | the calls with which scripts read and change the proxy's state |
//! | `compiled` | caches of the expressions that scripts use |
//! | `table` | stick tables as scripts see them |
//! | `action` | `http-request lua.name` and the other actions |
//! | `filter` | `filter lua.name`: inspects and changes messages in transit |
//! | `service` | `use-service lua.name`: a server inside the proxy |
//! | `command` | runtime API commands that scripts implement |
//! | `wait` | what scripts wait for: timers, sockets, HTTP responses |
//! | `client` | `core.httpclient` |
//! | `socket` | connections that scripts open, keep and share |
//! | `task` | scripts that belong to no connection |

pub(crate) mod action;
mod client;
pub mod command;
mod compiled;
pub(crate) mod filter;
mod host;
pub(crate) mod service;
mod socket;
mod table;
pub mod task;
mod wait;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use haproxy_cfg::model::action::Rule;
use lua::{Datum, Kind, Step, StoredValue};
use proxy_io::thread::current_number;
use sample::inputs::{Call, Inputs};
use sample::record::RuleError;
use sample::{Type, Value};

use self::host::{ScriptContext, Subject};
use crate::state::Generation;
use crate::txn::Transaction;
use crate::txn::verdict::{self, Verdict};

pub(crate) use self::client::configure;
pub use self::compiled::purge_old_expressions;

/// Runs a fetch or a converter, which cannot wait.
pub(crate) fn evaluate(
    generation: &Generation,
    call: Call<'_>,
    inputs: &Inputs<'_>,
) -> Option<Value<'static>> {
    let scripts = generation.config.global.scripts.as_ref()?;
    let (kind, label) = match call.input {
        Some(_) => (Kind::Converter, "Lua converter"),
        None => (Kind::Fetch, "Lua sample-fetch"),
    };
    let Some(mut run) = scripts.start(kind, call.name, current_number()) else {
        inputs.record.rule_error.set(Some(RuleError::Script));
        return None;
    };
    let first = match call.input {
        Some(value) => Datum::Text(value.into_bytes().into_owned()),
        None => Datum::Bool(inputs.record.http),
    };
    let args = std::iter::once(first).chain(call.args.into_iter().map(Datum::from)).collect();
    let mut priv_value = take_priv(inputs);
    let mut context = ScriptContext::new(generation, Subject::Expression(inputs));
    // Once a server is connected, the inspected data is the response.
    context.of_response = inputs.record.connect >= 0;
    let step = run.step(&mut context, &mut priv_value, args);
    store_priv(inputs, priv_value);
    let reason = match step {
        // As in HAProxy the last of several results counts.
        Step::Done(mut values) => return values.pop().map(to_value),
        Step::Wait(operation, mut values) if operation == "done" => {
            values.truncate(1);
            return values.pop().map(to_value);
        }
        Step::Wait(operation, _) if matches!(&*operation, "reply" | "close") => return None,
        Step::Wait(..) | Step::Yield => "yield not allowed".to_owned(),
        Step::Failed(reason) => reason,
    };
    log_error(generation, &format!("{label} '{}': {reason}.", call.name));
    inputs.record.rule_error.set(Some(RuleError::Script));
    None
}

/// The state that scripts keep with a request.
#[derive(Default)]
struct ScriptState {
    /// The value of `set_priv`; shared with a service.
    priv_value: Rc<Cell<Option<StoredValue>>>,
    /// Calls by which fetches change the request or the response. Expressions cannot do that, so the calls wait for
    /// [`apply_deferred_changes`].
    changes: Vec<(String, Vec<Datum>)>,
}

impl ScriptState {
    fn edit(inputs: &Inputs<'_>, edit: impl FnOnce(&mut Self)) {
        let mut private = inputs.private.borrow_mut();
        if let Some(private) =
            private.get_or_insert_with(|| Box::new(Self::default())).downcast_mut()
        {
            edit(private);
        }
    }
}

/// Takes the request's `set_priv` value while a script runs.
fn take_priv(inputs: &Inputs<'_>) -> Option<StoredValue> {
    inputs.private.borrow_mut().as_mut()?.downcast_mut::<ScriptState>()?.priv_value.take()
}

fn store_priv(inputs: &Inputs<'_>, priv_value: Option<StoredValue>) {
    if priv_value.is_some() {
        ScriptState::edit(inputs, |private| private.priv_value.set(priv_value));
    }
}

/// Applies the changes that fetches have requested.
#[inline]
fn apply_deferred_changes(txn: &mut Transaction) {
    let Some(private) = txn.script_data.get_mut() else { return };
    let Some(ScriptState { changes, .. }) = private.downcast_mut() else { return };
    for (name, args) in std::mem::take(changes) {
        if let Err(reason) = host::apply_change(txn, &name, &host::Args(args)) {
            log_error(&txn.generation, &format!("Lua sample-fetch: {reason}."));
            txn.record.rule_error.set(Some(RuleError::Script));
        }
    }
}

/// Whether two generations share their scripts: they differ only by runtime API commands, not by a reload.
fn have_same_scripts(one: &Generation, other: &Generation) -> bool {
    let scripts =
        |generation: &Generation| generation.config.global.scripts.as_ref().map(Arc::as_ptr);
    scripts(one) == scripts(other)
}

/// Logs the failure of a script.
fn log_error(generation: &Generation, text: &str) {
    log::error!("{text}");
    generation.logger().process_event(&generation.config.global, 3, text);
}

/// Converts a Lua value for expressions. As in HAProxy, `nil` is false.
fn to_value(datum: Datum) -> Value<'static> {
    match datum {
        Datum::Nil | Datum::Table(_) | Datum::Handle(_) | Datum::Headers(_) => Value::Bool(false),
        Datum::Bool(yes) => Value::Bool(yes),
        Datum::Int(number) => Value::Int(number),
        Datum::Number(number) => Value::Int(number as i64),
        Datum::Text(text) => Value::Text(text.into()),
    }
}

/// Converts an expression's value for Lua. As in HAProxy, true is 1.
fn to_datum(value: Value<'_>) -> Datum {
    match value.kind() {
        Type::Bool | Type::Int => value.to_int().into(),
        _ => Datum::Text(value.into_bytes().into_owned()),
    }
}

/// Applies the deferred changes of Lua fetches, and refuses the message if an error has occurred, such as in `rule`.
#[inline]
pub(crate) fn check_rule_error(
    txn: &mut Transaction,
    of_response: bool,
    rule: Option<&Rule>,
) -> Option<Verdict<'static>> {
    apply_deferred_changes(txn);
    verdict::rule_error(txn, of_response, rule)
}

/// What actions have sent on a TCP stream. An extension of the transaction.
#[derive(Default)]
struct Sent {
    /// Bytes for the server, sent before it was connected.
    to_server: Vec<u8>,
    has_responded: bool,
}

/// Buffers what an action has sent to the server until there is a connection.
pub(crate) fn buffer_for_server(txn: &mut Transaction, bytes: Vec<u8>) {
    if !bytes.is_empty() {
        txn.extensions.get_or_default::<Sent>().to_server.extend(bytes);
    }
}

/// Takes what [`buffer_for_server`] has buffered.
pub(crate) fn take_for_server(txn: &mut Transaction) -> Vec<u8> {
    txn.extensions
        .get_mut::<Sent>()
        .map(|sent| std::mem::take(&mut sent.to_server))
        .unwrap_or_default()
}

/// Whether an action has sent something to the client of a TCP stream.
pub(crate) fn has_responded(txn: &Transaction) -> bool {
    txn.extensions.get::<Sent>().is_some_and(|sent| sent.has_responded)
}
