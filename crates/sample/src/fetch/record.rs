//! Fetches for log fields. Since HAProxy 2.9, most `log-format` aliases have an equivalent fetch.

use std::time::{SystemTime, UNIX_EPOCH};

use super::{Row, number, owned};
use crate::args::{Arg, Args, Kind};
use crate::value::Type::{Bool, Int, Text};
use crate::value::{Found, Value};

const UNIT: &[Kind] = &[Kind::Word("s ms us")];

/// A number of the record. Times are in milliseconds, and −1 where their phase was not reached.
macro_rules! fact {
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
    fact!("fc.timer.handshake", it => it.handshake),
    fact!("fc.timer.total", it => it.total),
    fact!("req.timer.idle", it => it.idle),
    fact!("req.timer.hdr", it => it.request),
    fact!("req.timer.tq", it => if it.request < 0 { -1 } else { it.handshake + it.idle + it.request }),
    fact!("req.timer.queue", it => it.queue),
    fact!("bc.timer.connect", it => it.connect),
    fact!("res.timer.hdr", it => it.response),
    fact!("res.timer.data", it => it.data),
    fact!("txn.timer.total", it => it.active),
    fact!("txn.timer.user", it => it.total - it.idle),
    fact!("bc_srv_queue", it => it.queued[0].into()),
    fact!("bc_be_queue", it => it.queued[1].into()),
    fact!("txn.conn_retries", it => it.retries.into()),
    fact!("txn.id32", it => (it.number as u32).into()),
    Row::new(&["bytes_in", "req.bytes_in"], Int, |inputs, _| {
        number(inputs.record.bytes_uploaded).into()
    }),
    Row::new(&["bytes_out", "res.bytes_in"], Int, |inputs, _| {
        number(inputs.record.bytes_read).into()
    }),
    Row::new(&["txn.redispatched"], Bool, |inputs, _| {
        Value::Bool(inputs.record.redispatched).into()
    }),
    Row::new(&["txn.sess_term_state"], Text, |inputs, _| {
        owned(&inputs.record.termination[..2]).into()
    }),
];

/// A moment in the unit that the argument names.
fn date<'a>(at: SystemTime, args: &[Arg]) -> Found<'a> {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let units = match args.int(0) {
        Some(1) => since.as_millis(),
        Some(2) => since.as_micros(),
        _ => since.as_secs().into(),
    };
    Value::Int(units as i64).into()
}
