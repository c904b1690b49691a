//! Fetches: one row for each keyword. To add one, write a row in the table of its area.

mod connection;
pub(crate) mod counters;
pub(crate) mod message;
mod payload;
mod record;
pub(crate) mod state;
mod stream;
mod tls;
mod tls_keys;

use std::sync::LazyLock;

use rustc_hash::FxHashMap;

use crate::args::{Arg, Kind};
use crate::expression::Needs;
use crate::handshake::host_name;
use crate::inputs::Inputs;
use crate::script;
use crate::value::{Found, Type, Value};
use counters::Counter;

/// Fetches one value.
type Get = for<'a> fn(&Inputs<'a>, &'a [Arg]) -> Found<'a>;
/// Passes each value to a visitor until it returns `true`.
type Each = for<'a> fn(&Inputs<'a>, &'a [Arg], &mut dyn FnMut(Value<'a>) -> bool) -> bool;

/// A fetch keyword.
pub(crate) struct Row {
    /// Its names, the current one first.
    pub(crate) names: &'static [&'static str],
    /// Its argument types. The first `required` are mandatory.
    args: &'static [Kind],
    required: usize,
    /// `None`: the type is known only at run time.
    kind: Option<Type>,
    needs: Needs,
    get: Get,
    /// For conditions, which test all values of a name.
    each: Option<Each>,
    /// Why its value is constant or missing. Using it is a warning.
    pub(crate) no_effect: Option<&'static str>,
}

impl Row {
    const fn new(names: &'static [&'static str], kind: Type, get: Get) -> Self {
        let (args, needs): (&[Kind], _) = (&[], Needs::empty());
        Self { names, args, required: 0, kind: Some(kind), needs, get, each: None, no_effect: None }
    }

    const fn args(mut self, required: usize, args: &'static [Kind]) -> Self {
        self.args = args;
        self.required = required;
        self
    }

    const fn needs(mut self, needs: Needs) -> Self {
        self.needs = self.needs.union(needs);
        self
    }

    const fn each(mut self, each: Each) -> Self {
        self.each = Some(each);
        self
    }

    const fn no_effect(mut self, reason: &'static str) -> Self {
        self.no_effect = Some(reason);
        self
    }

    const fn any_kind(mut self) -> Self {
        self.kind = None;
        self
    }
}

/// Where a value comes from.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    /// A row of the tables.
    Row(&'static Row),
    /// A counter of a stick table: `sc0_http_req_rate`, `src_conn_cur`.
    Counter(Counter),
    /// A Lua fetch.
    Script,
}

pub(crate) fn rows() -> impl Iterator<Item = &'static Row> {
    let tables =
        [message::ROWS, connection::ROWS, state::ROWS, payload::ROWS, record::ROWS, tls_keys::ROWS];
    tables.into_iter().chain(tls::TABLES).flatten().chain(stream::ROWS).chain(ALWAYS_EMPTY)
}

/// The fetch of this name.
pub(crate) fn find(name: &str) -> Option<Source> {
    static INDEX: LazyLock<FxHashMap<&str, &Row>> = LazyLock::new(|| {
        // Among duplicate names, the first row wins.
        let mut all: Vec<_> =
            rows().flat_map(|row| row.names.iter().map(move |it| (*it, row))).collect();
        all.reverse();
        all.into_iter().collect()
    });
    let row = INDEX.get(name).copied().map(Source::Row);
    row.or_else(|| Counter::from_name(name).map(Source::Counter))
}

/// All names, for "did you mean".
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    let counters = ["sc_http_req_rate", "sc0_http_req_rate", "sc_conn_rate", "src_conn_rate"];
    rows().flat_map(|row| row.names).copied().chain(counters)
}

/// Fetches of HAProxy that are errors, with the reason.
pub(crate) const UNSUPPORTED: &[(&str, &str)] = &[
    ("cpu_usage_thr", "CPU usage is not measured for each thread; use cpu_usage_proc"),
    ("internal.htx.data", INTERNAL),
    ("internal.htx.free", INTERNAL),
    ("internal.htx.free_data", INTERNAL),
    ("internal.htx.has_eom", INTERNAL),
    ("internal.htx.nbblks", INTERNAL),
    ("internal.htx.size", INTERNAL),
    ("internal.htx.used", INTERNAL),
    ("internal.htx_blk.data", INTERNAL),
    ("internal.htx_blk.hdrname", INTERNAL),
    ("internal.htx_blk.hdrval", INTERNAL),
    ("internal.htx_blk.size", INTERNAL),
    ("internal.htx_blk.start_line", INTERNAL),
    ("internal.htx_blk.type", INTERNAL),
    ("spoe.engine-id", "connections to SPOE agents run no rules and are not logged"),
];

const INTERNAL: &str = "it reads HAProxy's internal message buffers";

/// Fetches that never return a value. They are common in log formats, so only an ACL refuses them.
static ALWAYS_EMPTY: &[Row] =
    &[always_empty(&["ssl_fc_unique_id", "ssl_bc_unique_id"], Type::Binary)];

const fn always_empty(names: &'static [&'static str], kind: Type) -> Row {
    Row::new(names, kind, |_, _| Found::Nothing)
        .no_effect("Standfast does not record this value; the fetch returns nothing, and is an error in an ACL")
}

/// Whether the fetch of this name never returns a value.
pub(crate) fn is_always_empty(name: &str) -> bool {
    ALWAYS_EMPTY.iter().any(|row| row.names.contains(&name))
}

impl Source {
    /// Its argument types, and how many are required.
    pub(crate) fn signature(self) -> (&'static [Kind], usize) {
        match self {
            Self::Row(row) => (row.args, row.required),
            Self::Counter(counter) => counter.signature(),
            Self::Script => (script::ARGS, 0),
        }
    }

    pub(crate) fn kind(self) -> Option<Type> {
        match self {
            Self::Row(row) => row.kind,
            Self::Counter(counter) => Some(counter.kind()),
            Self::Script => Some(Type::Text),
        }
    }

    pub(crate) fn needs(self) -> Needs {
        match self {
            Self::Row(row) => row.needs,
            Self::Counter(counter) => counter.needs(),
            Self::Script => Needs::EFFECT | Needs::SCRIPT,
        }
    }

    /// Whether it fetches the client's address.
    pub(crate) fn is_client(self) -> bool {
        let Self::Row(row) = self else { return false };
        matches!(row.names[0], "src" | "fc_src")
    }

    /// Whether its value is final only when the session has ended.
    pub(crate) fn is_known_at_end(self) -> bool {
        matches!(self, Self::Row(row) if record::KNOWN_AT_END.contains(&row.names[0]))
    }

    /// Whether it reads a request that has not fully arrived.
    fn is_early(self, inputs: &Inputs<'_>) -> bool {
        inputs.request_follows && self.needs().intersects(Needs::HEAD)
    }

    pub(crate) fn get<'a>(self, inputs: &Inputs<'a>, args: &'a [Arg]) -> Found<'a> {
        match self {
            _ if self.is_early(inputs) => Found::NotYet,
            Self::Row(row) => (row.get)(inputs, args),
            Self::Counter(counter) => counter.get(inputs, args).into(),
            Self::Script => script::call(inputs, args, None).into(),
        }
    }

    /// Passes each value to `visit` until it returns `true`. `None`: more values may arrive later.
    pub(crate) fn any<'a>(
        self,
        inputs: &Inputs<'a>,
        args: &'a [Arg],
        visit: &mut dyn FnMut(Value<'a>) -> bool,
    ) -> Option<bool> {
        if self.is_early(inputs) {
            return None;
        }
        if let Self::Row(Row { each: Some(each), needs, get, .. }) = self {
            let waits = needs.contains(Needs::PAYLOAD) && get(inputs, args) == Found::NotYet;
            return (!waits).then(|| each(inputs, args, visit));
        }
        match self.get(inputs, args) {
            Found::Value(value) => Some(visit(value)),
            Found::Nothing => Some(false),
            Found::NotYet => None,
        }
    }
}

/// Converts an unsigned number to a value, saturating at `i64::MAX`.
fn number(number: impl Into<u64>) -> Value<'static> {
    Value::Int(i64::try_from(number.into()).unwrap_or(i64::MAX))
}

/// Lets an ACL match an SNI name by its [`host_name`], so that no other spelling evades a rule. The name as sent counts
/// too, because rules compare it with `Host`.
fn each_sni_form<'a>(sent: &'a [u8], visit: &mut dyn FnMut(Value<'a>) -> bool) -> bool {
    let host = str::from_utf8(sent).ok().map(host_name).filter(|host| host.as_bytes() != sent);
    // Both are one value, so a converter that finds nothing for the first does not end the search.
    host.is_some_and(|host| visit(owned(host.into_owned()))) | visit(Value::text(sent))
}

/// An owned string value.
fn owned(text: impl Into<Vec<u8>>) -> Value<'static> {
    Value::Text(std::borrow::Cow::Owned(text.into()))
}
