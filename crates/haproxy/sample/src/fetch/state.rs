//! Fetches of constants, variables and the state of the process.

use std::sync::PoisonError;
use std::time::{Duration, UNIX_EPOCH};

use proxy_select::Time;

use super::{Row, number, owned};
use crate::args::{Arg, Args, Kind};
use crate::convert::codes::to_hex;
use crate::inputs::{Inputs, ServerStatus};
use crate::value::Type::{Address, Binary, Bool, Int, Method, Text};
use crate::value::{Found, Value};
use crate::variables::{Name, Scope, Variables};

macro_rules! proxy {
    ($name:literal, $it:ident => $value:expr) => {
        proxy!($name, proxy, $it => $value)
    };
    ($name:literal, $getter:ident, $it:ident => $value:expr) => {
        Row::new(&[$name], Int, |inputs, args| {
            inputs.process.$getter(proxy_or_current(inputs, args.name(0))).map(|$it| Value::Int($value)).into()
        })
        .args(0, &[Kind::Proxy])
    };
}

macro_rules! server {
    ($name:literal, $it:ident => $value:expr) => {
        Row::new(&[$name], Int, |inputs, args| {
            server(inputs, args).map(|$it| number($value)).into()
        })
        .args(1, &[Kind::Server])
    };
}

pub(super) static ROWS: &[Row] = &[
    Row::new(&["always_true"], Bool, |_, _| Value::Bool(true).into()),
    Row::new(&["res.comp"], Bool, |inputs, _| {
        Value::Bool(inputs.record.compression.is_some()).into()
    }),
    Row::new(&["res.comp_algo"], Text, |inputs, _| {
        inputs.record.compression.map(|name| Value::text(name.as_bytes())).into()
    }),
    Row::new(&["res.cache_hit"], Bool, |inputs, _| {
        Value::Bool(inputs.record.cache.is_some()).into()
    }),
    Row::new(&["res.cache_name"], Text, |inputs, _| {
        Value::text(inputs.record.cache.as_deref().unwrap_or_default().as_bytes()).into()
    }),
    Row::new(&["always_false"], Bool, |_, _| Value::Bool(false).into()),
    Row::new(&["str"], Text, |_, args| Value::text(args.text(0)).into()).args(1, &[Kind::Text]),
    Row::new(&["int"], Int, |_, args| args.int(0).map(Value::Int).into()).args(1, &[Kind::Int]),
    Row::new(&["bool"], Bool, |_, args| args.int(0).map(|it| Value::Bool(it != 0)).into())
        .args(1, &[Kind::Bool]),
    Row::new(&["bin"], Binary, |_, args| Value::Binary(args.text(0).into()).into())
        .args(1, &[Kind::Hex]),
    Row::new(&["meth"], Method, |_, args| Value::Method(args.text(0).into()).into())
        .args(1, &[Kind::Text]),
    Row::new(&["ipv4", "ipv6"], Address, |_, args| match args.first() {
        Some(Arg::Address(address)) => Value::Address(*address).into(),
        _ => Found::Nothing,
    })
    .args(1, &[Kind::Address]),
    Row::new(&["env"], Text, |_, args| match args.first() {
        Some(Arg::Text(text)) => Value::text(text).into(),
        _ => Found::Nothing,
    })
    .args(1, &[Kind::Environment]),
    Row::new(&["var"], Text, |inputs, args| {
        let found = args.variable(0).and_then(|name| variable(inputs, name));
        let default = || match args.get(1) {
            Some(Arg::Text(text)) => Some(Value::text(text)),
            _ => None,
        };
        found.or_else(default).into()
    })
    .args(1, &[Kind::AnyVariable, Kind::Text])
    .any_kind(),
    Row::new(&["dump_all_vars"], Text, |inputs, args| owned(dump_variables(inputs, args)).into())
        .args(0, &[Kind::Word(DUMPED_SCOPES), Kind::Text, Kind::Text]),
    Row::new(&["date"], Int, |inputs, args| {
        let now = since_1970(inputs);
        let units = match args.int(1) {
            Some(1) => now.as_millis(),
            Some(2) => now.as_micros(),
            _ => u128::from(now.as_secs()),
        };
        Value::Int((units as i64).saturating_add(args.int(0).unwrap_or(0))).into()
    })
    .args(0, &[Kind::Int, Kind::Word("s ms us")]),
    Row::new(&["date_us"], Int, |inputs, _| number(since_1970(inputs).subsec_micros()).into()),
    Row::new(&["rand"], Int, |_, args| {
        let below = args.int(0).map_or(1 << 32, |range| range.max(1));
        Value::Int(fastrand::i64(0..below)).into()
    })
    .args(0, &[Kind::Int]),
    Row::new(&["uuid"], Text, |inputs, args| {
        let (bits, version) = match args.int(0) {
            // Version 7 starts with the time, so that it sorts chronologically (RFC 9562, section 5.7).
            Some(7) => (since_1970(inputs).as_millis() << 80 | fastrand::u128(..1 << 80), 7),
            _ => (fastrand::u128(..), 4),
        };
        let bits = bits & !(0xf000 << 64) & !(0xc000 << 48) | version << 76 | 2 << 62;
        let text = format!("{bits:032x}");
        let parts = [&text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..]];
        owned(parts.join("-")).into()
    })
    .args(0, &[Kind::Int]),
    Row::new(&["hostname"], Text, |inputs, _| {
        owned(inputs.process.process().host.as_bytes()).into()
    }),
    Row::new(&["stopping"], Bool, |inputs, _| {
        Value::Bool(inputs.process.process().stopping).into()
    }),
    Row::new(&["nbproc", "proc"], Int, |_, _| Value::Int(1).into()),
    Row::new(&["nbthread"], Int, |inputs, _| number(inputs.process.process().threads).into()),
    Row::new(&["thread"], Int, |inputs, _| number(inputs.process.process().thread).into()),
    Row::new(&["tgroup"], Int, |_, _| Value::Int(0).into()),
    Row::new(&["pid"], Int, |_, _| number(std::process::id()).into()),
    Row::new(&["uptime"], Int, |inputs, _| {
        number(inputs.process.process().uptime.as_secs()).into()
    }),
    Row::new(&["actconn", "act_conn"], Int, |inputs, _| {
        number(inputs.process.process().connections).into()
    }),
    Row::new(&["cpu_usage_proc", "cpu_usage_grp"], Int, |inputs, _| {
        number(inputs.process.process().cpu_usage).into()
    }),
    Row::new(&["cpu_calls"], Int, |inputs, _| number(inputs.process.work().0).into()),
    Row::new(&["cpu_ns_tot"], Int, |inputs, _| number(inputs.process.work().1).into()),
    Row::new(&["cpu_ns_avg"], Int, |inputs, _| {
        let (calls, nanos) = inputs.process.work();
        number(nanos / calls.max(1)).into()
    }),
    Row::new(&["lat_ns_tot"], Int, |inputs, _| number(inputs.process.waited()).into()),
    Row::new(&["lat_ns_avg"], Int, |inputs, _| {
        number(inputs.process.waited() / inputs.process.work().0.max(1)).into()
    }),
    // Proxies and servers.
    proxy!("nbsrv", it => it.usable_servers.into()),
    proxy!("be_conn", it => it.backend_sessions.into()),
    proxy!("be_sess_rate", it => it.backend_session_rate.into()),
    proxy!("fe_conn", it => it.frontend_sessions.into()),
    proxy!("fe_sess_rate", it => it.frontend_session_rate.into()),
    proxy!("fe_req_rate", it => it.frontend_request_rate.into()),
    proxy!("queue", it => it.queued.into()),
    proxy!("avg_queue", it => match it.usable_servers {
        0 => 2 * i64::from(it.queued),
        servers => i64::from(it.queued.div_ceil(servers)),
    }),
    // -1: a server has no limit.
    proxy!("connslots", capacity, it => it.free_capacity.map_or(-1, i64::from)),
    proxy!("be_conn_free", capacity, it => it.free_slots.map_or(-1, i64::from)),
    Row::new(&["srv_conn_free"], Int, |inputs, args| {
        server(inputs, args).map(|it| Value::Int(it.free.map_or(-1, i64::from))).into()
    })
    .args(1, &[Kind::Server]),
    Row::new(&["srv_is_up"], Bool, |inputs, args| {
        server(inputs, args).map(|it| Value::Bool(it.up)).into()
    })
    .args(1, &[Kind::Server]),
    server!("srv_conn", it => it.sessions),
    server!("srv_queue", it => it.queued),
    server!("srv_sess_rate", it => it.session_rate),
    server!("srv_weight", it => it.weight),
    server!("srv_uweight", it => it.user_weight),
    server!("srv_iweight", it => it.initial_weight),
    Row::new(&["table_cnt"], Int, |inputs, args| {
        let table = inputs.process.table(proxy_or_current(inputs, args.name(0)));
        table.map(|table| number(table.len(clock(inputs)) as u64)).into()
    })
    .args(0, &[Kind::Table]),
    Row::new(&["table_avl"], Int, |inputs, args| {
        let table = inputs.process.table(proxy_or_current(inputs, args.name(0)));
        let free = |table: &proxy_select::stick::Table| {
            table.settings().size.saturating_sub(table.len(clock(inputs))) as u64
        };
        table.map(|table| number(free(&table))).into()
    })
    .args(0, &[Kind::Table]),
];

/// Returns `name` or, if it is empty, the current proxy, which is running the rules of its `defaults`.
pub(crate) fn proxy_or_current<'a>(inputs: &Inputs<'a>, name: &'a str) -> &'a str {
    if name.is_empty() { inputs.backend.unwrap_or(inputs.frontend) } else { name }
}

fn since_1970(inputs: &Inputs<'_>) -> Duration {
    inputs.process.now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn server(inputs: &Inputs<'_>, args: &[Arg]) -> Option<ServerStatus> {
    match args.first() {
        Some(Arg::Server(backend, server)) => inputs.process.server(backend, server),
        _ => None,
    }
}

/// The current time on the stick tables' clock.
pub(crate) fn clock(inputs: &Inputs<'_>) -> Time {
    inputs.process.table_time()
}

/// The value of a variable.
pub(crate) fn variable(inputs: &Inputs<'_>, name: &Name) -> Option<Value<'static>> {
    let value = if name.scope == Scope::Process {
        let all = inputs.process.process_variables().lock();
        all.unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    } else {
        inputs.variables.borrow().get(name).cloned()
    };
    match inputs.form {
        Some(form) => form.value(name, value),
        None => value,
    }
}

/// The scopes of `dump_all_vars`, in the order of its output.
const DUMPED_SCOPES: &str = "sess txn req res proc";

/// `dump_all_vars`
fn dump_variables(inputs: &Inputs<'_>, args: &[Arg]) -> Vec<u8> {
    let process = inputs.process.process_variables().lock().unwrap_or_else(PoisonError::into_inner);
    let own = inputs.variables.borrow();
    let mut items = Vec::new();
    for (index, scope) in (0..).zip(DUMPED_SCOPES.split(' ').filter_map(Scope::named)) {
        if args.int(0).is_some_and(|wanted| wanted != index) {
            continue;
        }
        let all: &Variables = if scope == Scope::Process { &process } else { &own };
        let selected = all.iter().filter(|(name, _)| {
            name.scope == scope && name.name.as_bytes().starts_with(args.text(1))
        });
        items.extend(selected.map(|(name, value)| dump_variable(name, value)));
    }
    items.join(if matches!(args[2], Arg::None) { &b", "[..] } else { args.text(2) })
}

fn dump_variable(name: &Name, value: &Value<'_>) -> Vec<u8> {
    let mut out = format!("{name}=").into_bytes();
    match value {
        Value::Bool(truth) => out.extend(truth.to_string().bytes()),
        Value::Int(_) | Value::Address(_) => out.extend(&*value.bytes()),
        Value::Binary(bytes) => out.extend(to_hex(bytes)),
        Value::Text(_) | Value::Method(_) => {
            out.push(b'"');
            for &byte in &*value.bytes() {
                match byte {
                    b'"' | b'\\' => out.extend([b'\\', byte]),
                    b'\r' => out.extend(b"\\r"),
                    b'\n' => out.extend(b"\\n"),
                    8 => out.extend(b"\\b"),
                    0 => out.extend(b"\\0"),
                    _ => out.push(byte),
                }
            }
            out.push(b'"');
        }
    }
    out
}

/// Sets a variable, or unsets it with `None`.
pub(crate) fn set_variable(inputs: &Inputs<'_>, name: &Name, value: Option<Value<'static>>) {
    let room = inputs.process.size_limits();
    let change = |all: &mut Variables| match value {
        Some(value) if !all.has_room(name, &value, &room) => {}
        Some(value) => all.set(name, value),
        None => all.unset(name),
    };
    if name.scope == Scope::Process {
        let all = inputs.process.process_variables().lock();
        change(&mut all.unwrap_or_else(PoisonError::into_inner));
    } else {
        change(&mut inputs.variables.borrow_mut());
    }
}
