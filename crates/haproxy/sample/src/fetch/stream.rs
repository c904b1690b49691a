//! Fetches for the streams of a request, and for the multiplexers of their connections.

use super::{Row, number, owned};
use crate::args::Kind;
use crate::expression::Needs;
use crate::inputs::{Inputs, StreamStatus};
use crate::value::Type::{Bool, Int, Text};
use crate::value::Value;

/// A row whose `$value` is computed from the [`StreamStatus`] `$it` of one side.
macro_rules! row {
    ($name:literal, client, $kind:ident, $it:ident => $value:expr) => {
        Row::new(&[$name], $kind, |inputs, _| {
            let $it = client(inputs);
            $value.into()
        })
        .needs(Needs::CLIENT.union(Needs::STREAM))
    };
    ($name:literal, server, $kind:ident, $it:ident => $value:expr) => {
        Row::new(&[$name], $kind, |inputs, _| server(inputs).and_then(|$it| $value).into())
            .needs(Needs::SERVER.union(Needs::STREAM))
    };
}

pub(super) static ROWS: &[Row] = &[
    row!("fc_glitches", client, Int, it => Some(number(it.glitches))),
    row!("bc_glitches", server, Int, it => Some(number(it.glitches))),
    row!("fc_nb_streams", client, Int, it => Some(number(it.streams))),
    row!("bc_nb_streams", server, Int, it => Some(number(it.streams))),
    row!("fc_settings_streams_limit", client, Int, it => Some(number(it.max_streams))),
    row!("bc_settings_streams_limit", server, Int, it => Some(number(it.max_streams))),
    row!("fs.id", client, Int, it => Some(number(it.id))),
    row!("bs.id", server, Int, it => Some(number(it.id))),
    row!("fs.aborted", client, Bool, it => Some(Value::Bool(it.reset_code.is_some()))),
    row!("bs.aborted", server, Bool, it => Some(Value::Bool(it.reset_code.is_some()))),
    row!("fs.rst_code", client, Int, it => it.reset_code.map(number)),
    row!("bs.rst_code", server, Int, it => it.reset_code.map(number)),
    row!("fs.debug_str", client, Text, it => Some(describe(it))).args(0, &[Kind::Int]),
    row!("bs.debug_str", server, Text, it => Some(describe(it))).args(0, &[Kind::Int]),
];

fn client(inputs: &Inputs<'_>) -> StreamStatus {
    let probe = inputs.record.streams.as_ref().and_then(|it| it.client.as_ref());
    probe.map(|it| it.status()).unwrap_or_default()
}

fn server(inputs: &Inputs<'_>) -> Option<StreamStatus> {
    let probe = inputs.record.streams.as_ref().and_then(|it| it.server.as_ref());
    inputs.server.map(|_| probe.map(|it| it.status()).unwrap_or_default())
}

/// The whole state. HAProxy does not define the format, or what each layer of the argument holds.
fn describe(status: StreamStatus) -> Value<'static> {
    let StreamStatus { id, reset_code, streams, max_streams, glitches } = status;
    let reset = reset_code.map_or_else(|| "-".to_owned(), |code| code.to_string());
    owned(format!("id={id} rst_code={reset} streams={streams}/{max_streams} glitches={glitches}"))
}
