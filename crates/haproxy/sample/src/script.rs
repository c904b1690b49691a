//! `lua.name(args)` in expressions: script functions, which the proxy runs.

use std::sync::Arc;

use crate::args::{Arg, Kind};
use crate::inputs::{Call, Inputs};
use crate::value::Value;

/// Script functions take up to 12 string arguments.
pub(crate) const ARGS: &[Kind] = &[Kind::Text; 12];

/// Names of functions that a configuration may use, without `lua.`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    pub(crate) fetches: Vec<String>,
    pub(crate) converters: Vec<String>,
}

/// The stored arguments of a call: the function's name, then its own arguments.
pub(crate) fn args(name: &str, given: Vec<Arg>) -> Vec<Arg> {
    let texts = given.into_iter().take_while(|arg| !matches!(arg, Arg::None));
    std::iter::once(Arg::Name(Arc::from(name))).chain(texts).collect()
}

/// Calls the function. `input` is set for a converter.
pub(crate) fn call(
    inputs: &Inputs<'_>,
    args: &[Arg],
    input: Option<Value<'_>>,
) -> Option<Value<'static>> {
    let Some((Arg::Name(name), args)) = args.split_first() else { return None };
    let text = |arg: &Arg| match arg {
        Arg::Text(text) => text.to_vec(),
        _ => Vec::new(),
    };
    inputs.process.script(Call { name, input, args: args.iter().map(text).collect() }, inputs)
}
