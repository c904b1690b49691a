//! `stats-file` and `dump stats-file`: passes counters to another process, by GUID. [`haproxy_cfg::stats_file`] parses the
//! format.

use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use haproxy_cfg::model::Name;
use haproxy_cfg::stats_file::{self, Side};
use proxy_core::state::health::record::{Outages, Record};
use proxy_core::state::{Counters, Generation, Rate, time};

use super::column::{B, F, L, S};
use super::object::{Kind, Object, Selection, last_session, objects_of};
use super::value::Value;

/// Where the value of a column is stored.
#[derive(Clone, Copy)]
enum Cell {
    Total(fn(&Counters) -> &AtomicU64),
    /// All bytes in one direction.
    Bytes(fn(&Counters) -> [&AtomicU64; 2]),
    /// Those of them that a server has received or sent.
    ServerBytes(fn(&Counters) -> [&AtomicU64; 2]),
    /// A frontend's requests in HTTP/1, 2 or 3, from 0. HAProxy writes only these, and 0 for their total.
    Requests(usize),
    /// Not counted.
    Zero,
    Rate(fn(&Counters) -> &Rate),
    Checks(fn(&Record) -> &AtomicU32),
    TimesDown,
    LastChange,
    LastSession,
}

const FRONT: u8 = F | L;
const BACK: u8 = B | S;
const BOTH: u8 = FRONT | BACK;

/// The columns in HAProxy's order, each with the sections that have it.
static COLUMNS: &[(&str, u8, Cell)] = &[
    ("stot", BOTH, Cell::Total(|it| &it.sessions_total)),
    ("bin", BOTH, Cell::Bytes(uploaded)),
    ("bout", BOTH, Cell::Bytes(downloaded)),
    ("dreq", BOTH, Cell::Total(|it| &it.denied_requests)),
    ("dresp", BOTH, Cell::Total(|it| &it.denied_responses)),
    ("ereq", FRONT, Cell::Total(|it| &it.request_errors)),
    ("econ", BACK, Cell::Total(|it| &it.connect_errors)),
    ("eresp", BACK, Cell::Total(|it| &it.response_errors)),
    ("wretr", BACK, Cell::Total(|it| &it.retries)),
    ("wredis", BACK, Cell::Total(|it| &it.redispatches)),
    ("chkfail", BACK, Cell::Checks(|it| &it.failures)),
    ("chkdown", BACK, Cell::TimesDown),
    ("lastchg", BACK, Cell::LastChange),
    ("lbtot", BACK, Cell::Total(|it| &it.selections)),
    ("rate", BOTH, Cell::Rate(|it| &it.session_rate)),
    ("hrsp_1xx", BOTH, Cell::Total(|it| &it.responses[0])),
    ("hrsp_2xx", BOTH, Cell::Total(|it| &it.responses[1])),
    ("hrsp_3xx", BOTH, Cell::Total(|it| &it.responses[2])),
    ("hrsp_4xx", BOTH, Cell::Total(|it| &it.responses[3])),
    ("hrsp_5xx", BOTH, Cell::Total(|it| &it.responses[4])),
    ("hrsp_other", BOTH, Cell::Total(|it| &it.responses[5])),
    ("hanafail", BACK, Cell::Checks(|it| &it.traffic_failures)),
    ("req_rate", FRONT, Cell::Rate(|it| &it.request_rate)),
    ("req_tot", BOTH, Cell::Total(|it| &it.requests_total)),
    ("cli_abrt", BACK, Cell::Total(|it| &it.client_aborts)),
    ("srv_abrt", BACK, Cell::Total(|it| &it.server_aborts)),
    ("comp_in", BOTH, Cell::Total(|it| &it.compression[0])),
    ("comp_out", BOTH, Cell::Total(|it| &it.compression[1])),
    ("comp_byp", BOTH, Cell::Total(|it| &it.compression[2])),
    ("comp_rsp", BOTH, Cell::Total(|it| &it.compression[3])),
    ("lastsess", BACK, Cell::LastSession),
    ("conn_rate", FRONT, Cell::Rate(|it| &it.connection_rate)),
    ("conn_tot", FRONT, Cell::Total(|it| &it.connections_total)),
    ("intercepted", FRONT, Cell::Total(|it| &it.intercepted)),
    ("dcon", FRONT, Cell::Total(|it| &it.denied_connections)),
    ("dses", FRONT, Cell::Total(|it| &it.denied_sessions)),
    ("wrew", BOTH, Cell::Total(|it| &it.failed_rewrites)),
    ("connect", BACK, Cell::Total(|it| &it.connects)),
    ("reuse", BACK, Cell::Total(|it| &it.reuses)),
    ("cache_lookups", BOTH, Cell::Total(|it| &it.cache[0])),
    ("cache_hits", BOTH, Cell::Total(|it| &it.cache[1])),
    ("eint", BOTH, Cell::Total(|it| &it.internal_errors)),
    ("h1sess", FRONT, Cell::Total(|it| &it.http_sessions[0])),
    ("h2sess", FRONT, Cell::Total(|it| &it.http_sessions[1])),
    ("h3sess", FRONT, Cell::Total(|it| &it.http_sessions[2])),
    ("req_other", FRONT, Cell::Zero),
    ("h1req", FRONT, Cell::Requests(0)),
    ("h2req", FRONT, Cell::Requests(1)),
    ("h3req", FRONT, Cell::Requests(2)),
    ("reqbin", BOTH, Cell::Bytes(uploaded)),
    ("reqbout", BOTH, Cell::ServerBytes(uploaded)),
    ("resbin", BOTH, Cell::ServerBytes(downloaded)),
    ("resbout", BOTH, Cell::Bytes(downloaded)),
];

impl Cell {
    fn read(self, object: &Object<'_>) -> u64 {
        match self {
            Self::Total(counter) => counter(object.counters).load(Relaxed),
            Self::Bytes(parts) => sum(parts(object.counters)),
            Self::ServerBytes(parts) => parts(object.counters)[0].load(Relaxed),
            Self::Requests(version) => requests(object.counters)[version],
            Self::Zero => 0,
            Self::Rate(rate) => rate(object.counters).read().into(),
            Self::Checks(counter) => {
                object.server.map_or(0, |server| counter(&server.checks).load(Relaxed).into())
            }
            Self::TimesDown => outages(object).count.load(Relaxed).into(),
            Self::LastChange => object.changed().into(),
            // 0 also means never.
            Self::LastSession => match last_session(object) {
                Value::Number(seconds @ 0..) => seconds.cast_unsigned(),
                _ => 0,
            },
        }
    }

    fn write(self, object: &Object<'_>, value: u64) {
        let short = u32::try_from(value).unwrap_or(u32::MAX);
        match self {
            Self::Total(counter) => counter(object.counters).store(value, Relaxed),
            Self::Bytes(parts) => {
                let [server, local] = parts(object.counters);
                local.store(value.saturating_sub(server.load(Relaxed)), Relaxed);
            }
            Self::ServerBytes(parts) => {
                let [server, local] = parts(object.counters);
                local.store(sum([server, local]).saturating_sub(value), Relaxed);
                server.store(value, Relaxed);
            }
            Self::Requests(version) => {
                let mut all = requests(object.counters);
                all[version] = value;
                object.counters.requests_total.store(all.iter().sum(), Relaxed);
                for (counter, count) in object.counters.multiplexed_requests.iter().zip(&all[1..]) {
                    counter.store(*count, Relaxed);
                }
            }
            Self::Zero => {}
            Self::Rate(rate) => rate(object.counters).preload(short),
            Self::Checks(counter) => {
                if let Some(server) = object.server {
                    counter(&server.checks).store(short, Relaxed);
                }
            }
            Self::TimesDown => outages(object).count.store(short, Relaxed),
            Self::LastChange => {
                outages(object).preload_age(Duration::from_secs(short.into()), time());
            }
            Self::LastSession if short == 0 => {}
            Self::LastSession => {
                let at = time().as_millis().cast_signed() - i64::from(short) * 1000;
                // −1 means never.
                object.counters.last_session.store(if at == -1 { 0 } else { at }, Relaxed);
            }
        }
    }
}

/// `dump stats-file`
pub(crate) fn dump(generation: &Generation) -> String {
    let sections = [Side::Front, Side::Back].map(|side| {
        let mut out = format!("{} guid,", side.tag());
        out.extend(columns(side).flat_map(|(name, _)| [name, ","]));
        for (guid, object) in identified(generation, side) {
            // Writing to a string cannot fail.
            let _ = write!(out, "\n{guid},");
            for (_, cell) in columns(side) {
                let _ = write!(out, "{},", cell.read(&object));
            }
        }
        out + "\n"
    });
    sections.join("\n")
}

/// Loads the counters of a new generation from its `stats-file`. Those that a reload has kept from `before` are more
/// recent than the file, and stay.
pub(crate) fn preload(generation: &Generation, before: Option<&Generation>) {
    let Some((_, Some(text))) = &generation.config.global.stats_file else { return };
    let mut kept = HashSet::<*const Counters>::new();
    for proxy in before.iter().flat_map(|it| &it.proxies) {
        let servers = proxy.servers.iter().map(|it| &it.counters);
        let listeners = proxy.listeners.iter().map(|it| &it.counters);
        let all = [&proxy.front, &proxy.back].into_iter().chain(servers).chain(listeners);
        kept.extend(all.map(std::sync::Arc::as_ptr));
    }
    for side in [Side::Front, Side::Back] {
        let cells: HashMap<_, _> = columns(side).collect();
        let new = identified(generation, side)
            .filter(|(_, object)| !kept.contains(&std::ptr::from_ref(object.counters)));
        let objects: HashMap<_, _> = new.collect();
        for row in stats_file::rows(text).flatten().filter(|row| row.side == side) {
            let Some(object) = objects.get(row.guid) else { continue };
            for (name, value) in row.values() {
                if let Some(cell) = cells.get(name) {
                    cell.write(object, value);
                }
            }
        }
    }
}

/// The bytes from clients: those for a server, and the others.
fn uploaded(counters: &Counters) -> [&AtomicU64; 2] {
    [&counters.bytes_in, &counters.local_bytes[0]]
}

/// The bytes to clients: those from a server, and the others.
fn downloaded(counters: &Counters) -> [&AtomicU64; 2] {
    [&counters.bytes_out, &counters.local_bytes[1]]
}

/// The requests in HTTP/1, 2 and 3.
fn requests(counters: &Counters) -> [u64; 3] {
    let [http2, http3] = counters.multiplexed_requests.each_ref().map(|it| it.load(Relaxed));
    [counters.requests_total.load(Relaxed).saturating_sub(http2 + http3), http2, http3]
}

fn sum([one, other]: [&AtomicU64; 2]) -> u64 {
    one.load(Relaxed).saturating_add(other.load(Relaxed))
}

fn kinds(side: Side) -> u8 {
    if side == Side::Front { FRONT } else { BACK }
}

fn columns(side: Side) -> impl Iterator<Item = (&'static str, Cell)> {
    let of_side = COLUMNS.iter().filter(move |(_, sections, _)| sections & kinds(side) != 0);
    of_side.map(|(name, _, cell)| (*name, *cell))
}

/// The objects of one section that have a GUID.
fn identified(generation: &Generation, side: Side) -> impl Iterator<Item = (Name, Object<'_>)> {
    proxy_io::clock::tick();
    let wanted = Selection { kinds: kinds(side), ..Selection::default() };
    generation.proxies.iter().flat_map(move |proxy| {
        let mut listeners = proxy.config.listener_guids();
        let objects = objects_of(generation, proxy, &wanted).filter_map(|object| {
            let guid = match object.kind {
                Kind::Frontend | Kind::Backend => proxy.config.guid.clone(),
                Kind::Server => object.server?.config.guid.clone(),
                Kind::Listener => listeners.next()?,
            };
            Some((guid?, object))
        });
        objects.collect::<Vec<_>>()
    })
}

fn outages<'a>(object: &Object<'a>) -> &'a Outages {
    object.server.map_or(&object.proxy.outages, |server| &server.checks.outages)
}
