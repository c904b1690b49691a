//! Fetches for log fields. Since HAProxy 2.9, most `log-format` aliases have an equivalent fetch.

use std::time::{SystemTime, UNIX_EPOCH};

use super::{Row, number, owned};
use crate::args::{Arg, Args, Kind};
use crate::inputs::{Inputs, Waiting};
use crate::origin::Origin;
use crate::termination::{Cause, Phase, Termination};
use crate::value::Type::{Bool, Int, Text};
use crate::value::{Found, Value};

const UNIT: &[Kind] = &[Kind::Word("s ms us")];

/// A numeric field of the log record. Times are in milliseconds, and −1 if their phase was not reached.
macro_rules! field {
    ($name:literal, $it:ident => $value:expr) => {
        Row::new(&[$name], Int, |inputs, _| {
            let $it = inputs.record;
            Value::Int($value).into()
        })
    };
}

pub(super) static ROWS: &[Row] = &[
    Row::new(&["accept_date"], Int, |inputs, args| date(inputs.record.accepted, args))
        .args(0, UNIT),
    Row::new(&["request_date"], Int, |inputs, args| date(inputs.record.requested, args))
        .args(0, UNIT),
    field!("fc.timer.handshake", it => it.handshake),
    field!("fc.timer.total", it => it.total),
    field!("req.timer.idle", it => it.idle),
    field!("req.timer.hdr", it => it.request),
    field!("req.timer.tq", it => if it.request < 0 { -1 } else { it.handshake + it.idle + it.request }),
    field!("req.timer.queue", it => it.queue),
    field!("bc.timer.connect", it => it.connect),
    field!("res.timer.hdr", it => it.response),
    field!("res.timer.data", it => it.data),
    field!("txn.timer.total", it => it.active),
    field!("txn.timer.user", it => it.total - it.idle),
    field!("bc_srv_queue", it => it.queued[0].into()),
    field!("bc_be_queue", it => it.queued[1].into()),
    field!("txn.conn_retries", it => it.retries.into()),
    field!("txn.id32", it => (it.number as u32).into()),
    Row::new(&["bytes_in", "req.bytes_in"], Int, |inputs, _| {
        number(inputs.record.bytes_uploaded).into()
    }),
    Row::new(&["req.bytes_out"], Int, |inputs, _| {
        let is_forwarded = inputs.record.server_address.is_some();
        number(if is_forwarded { inputs.record.bytes_uploaded } else { 0 }).into()
    }),
    Row::new(&["bytes_out", "res.bytes_in", "res.bytes_out"], Int, |inputs, _| {
        number(inputs.record.bytes_read).into()
    }),
    Row::new(&["txn.redispatched"], Bool, |inputs, _| {
        Value::Bool(inputs.record.redispatched).into()
    }),
    Row::new(&["txn.sess_term_state"], Text, |inputs, _| {
        owned(&inputs.record.termination.letters()[..]).into()
    }),
    Row::new(&["term_events"], Text, |inputs, _| owned(termination_events(inputs)).into()),
    Row::new(&["waiting_entity"], Text, |inputs, _| waiting_entity(inputs).map(owned).into()),
];

/// The fetches for which a log line waits until the session has ended.
pub(super) const KNOWN_AT_END: &[&str] = &[
    "bytes_in",
    "bytes_out",
    "fc.timer.total",
    "res.timer.data",
    "term_events",
    "txn.sess_term_state",
    "txn.timer.total",
    "txn.timer.user",
    "waiting_entity",
];

/// `term_events`: the events of the client's connection, multiplexer and endpoint, of the stream, and of the server's
/// endpoint, multiplexer and connection. An event is a letter for its level, in upper case on the server's side, and
/// HAProxy's digit for its type. A level has `-` unless the termination state shows what happened there.
fn termination_events(inputs: &Inputs<'_>) -> String {
    let record = inputs.record;
    let origin = inputs.log_line.map(|line| line.origin);
    let Termination { cause, phase } = record.termination;
    if origin.is_some_and(Origin::is_error) {
        // There is no stream.
        let [connection, multiplexer] = match cause {
            _ if origin == Some(Origin::SessionKilled) => ["-", "-"],
            Cause::ClientAbort => ["f2", "m5"],
            Cause::ClientTimeout => ["-", "m7"],
            _ => ["-", "m9"],
        };
        return format!("{{{connection},{multiplexer},-,-,-,-,-}}");
    }
    let first = match (cause, phase) {
        (Cause::Normal, _) | (Cause::ServerAbort, Phase::Connect | Phase::Queue) => "",
        // The end of input, or a truncated message.
        (Cause::ClientAbort, Phase::Data) => "s5",
        (Cause::ClientAbort, _) => "s2",
        (Cause::ServerAbort, _) => "S5",
        // A timeout.
        (Cause::ClientTimeout, _) => "s7",
        (Cause::ServerTimeout, _) => "S7",
        // An invalid response.
        (Cause::ProxyAbort, Phase::Headers) if record.server_status == 0 => "S9",
        // The proxy has intercepted the message.
        (Cause::ProxyAbort | Cause::LocalResponse, Phase::Headers) => "S8",
        (Cause::ProxyAbort | Cause::LocalResponse, _) => "s8",
        // An internal error.
        (Cause::InternalError | Cause::ResourceExhausted, _) => "sa",
        // The session was shut down.
        _ => "sc",
    };
    let shutdowns = match origin {
        Some(Origin::Close) if cause == Cause::Normal => "s1S1",
        Some(Origin::Close) => "S1s1",
        _ => "",
    };
    let has_failed_to_connect =
        (cause, phase) == (Cause::ServerAbort, Phase::Connect) && record.server.is_some();
    let connection = if has_failed_to_connect { "F7" } else { "-" };
    format!("{{-,-,-,{first}{shutdowns},-,-,{connection}}}")
}

/// `waiting_entity`: what the request was waiting for when an error or a timeout ended it.
fn waiting_entity(inputs: &Inputs<'_>) -> Option<String> {
    let is_interrupted = !matches!(
        inputs.record.termination.cause,
        Cause::Normal | Cause::LocalResponse | Cause::ProxyAbort
    );
    Some(match inputs.overrides.waiting.filter(|_| is_interrupted)? {
        Waiting::Rule(span) => {
            let (file, line) = inputs.process.line(span)?;
            format!("{file}:{line}")
        }
        Waiting::RequestBody => "http-buffer-request".to_owned(),
        Waiting::Agent => "SPOE filter".to_owned(),
    })
}

/// A timestamp in the unit that the argument names.
fn date<'a>(at: SystemTime, args: &[Arg]) -> Found<'a> {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let units = match args.int(0) {
        Some(1) => since.as_millis(),
        Some(2) => since.as_micros(),
        _ => since.as_secs().into(),
    };
    Value::Int(units as i64).into()
}
