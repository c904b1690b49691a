//! Fetches for connections, and for their proxies and server.

use std::net::SocketAddr;

use proxy_select::stick::Key;

use super::state::proxy_or_current;
use super::{Row, number, owned};
use crate::args::{Arg, Args, Kind};
use crate::condition::Holds;
use crate::expression::Needs;
use crate::inputs::{Connection, Inputs, Origin, TcpState, Timeouts, TransportInfo};
use crate::value::Type::{Address, Binary, Bool, Int, Text};
use crate::value::{Found, Value};

const CLIENT: Needs = Needs::CLIENT;
const SERVER: Needs = Needs::SERVER;
const SOCKET: Needs = CLIENT.union(Needs::SOCKET);

/// A fetch of a kernel TCP counter for the client's connection.
macro_rules! system {
    ($name:literal, $it:ident => $value:expr) => {
        Row::new(&[$name], Int, |inputs, _| {
            tcp(inputs, client(inputs)).map(|$it| number($value)).into()
        })
        .args(0, &[Kind::Text])
        .needs(SOCKET)
    };
}

/// A fetch of a kernel TCP time: in milliseconds, unless the argument is `us`.
macro_rules! time {
    ($name:literal, $of:ident, $needs:ident, $time:ident) => {
        Row::new(&[$name], Int, |inputs, args| {
            let unit = |time: u32| if args.int(0) == Some(0) { time } else { (time + 500) / 1000 };
            $time(inputs, $of(inputs)).map(|time| number(unit(time))).into()
        })
        .args(0, &[Kind::Word("us ms")])
        .needs($needs.union(Needs::SOCKET))
    };
}

/// The row of a timeout in milliseconds.
macro_rules! timeout {
    ($name:literal, $inputs:ident => $value:expr) => {
        Row::new(&[$name], Int, |inputs, _| {
            let milliseconds = |$inputs: &Inputs<'_>| -> Option<u64> { Some($value) };
            milliseconds(inputs).map(number).into()
        })
    };
}

const DESTINATION: Needs = CLIENT.union(Needs::DESTINATION);

pub(super) static ROWS: &[Row] = &[
    Row::new(&["src"], Address, |inputs, _| ip(inputs.client.source)).needs(CLIENT),
    Row::new(&["src_port"], Int, |inputs, _| port(inputs.client.source)).needs(CLIENT),
    Row::new(&["dst"], Address, |inputs, _| ip(inputs.client.destination)).needs(DESTINATION),
    Row::new(&["dst_port"], Int, |inputs, _| port(inputs.client.destination)).needs(DESTINATION),
    Row::new(&["src_is_local"], Bool, |inputs, _| local(inputs, inputs.client.source))
        .needs(CLIENT),
    Row::new(&["dst_is_local"], Bool, |inputs, _| local(inputs, inputs.client.destination))
        .needs(DESTINATION),
    // The socket's real addresses, regardless of a PROXY header or a later rule.
    Row::new(&["fc_src"], Address, |inputs, _| ip(inputs.client.ends().0)).needs(CLIENT),
    Row::new(&["fc_src_port"], Int, |inputs, _| port(inputs.client.ends().0)).needs(CLIENT),
    Row::new(&["fc_dst"], Address, |inputs, _| ip(inputs.client.ends().1)).needs(DESTINATION),
    Row::new(&["fc_dst_port"], Int, |inputs, _| port(inputs.client.ends().1)).needs(DESTINATION),
    Row::new(&["fc_src_is_local"], Bool, |inputs, _| local(inputs, inputs.client.ends().0))
        .needs(CLIENT),
    Row::new(&["fc_dst_is_local"], Bool, |inputs, _| local(inputs, inputs.client.ends().1))
        .needs(DESTINATION),
    Row::new(&["fc_pp_authority"], Text, |inputs, _| {
        from_proxy_header(inputs.client, |origin| origin.authority.as_deref())
    })
    .needs(CLIENT),
    Row::new(&["fc_pp_unique_id"], Text, |inputs, _| {
        from_proxy_header(inputs.client, |origin| origin.unique_id.as_deref())
    })
    .needs(CLIENT),
    Row::new(&["fc_pp_tlv"], Text, |inputs, args| {
        options(inputs.client, args.int(0)).next().into()
    })
    .args(1, &[Kind::ProxyOption])
    .needs(CLIENT)
    .each(|inputs, args, visit| options(inputs.client, args.int(0)).any(visit)),
    Row::new(&["bc_src"], Address, |inputs, _| ip(server(inputs).and_then(|it| it.source)))
        .needs(SERVER.union(Needs::SERVER_SOURCE)),
    Row::new(&["bc_src_port"], Int, |inputs, _| port(server(inputs).and_then(|it| it.source)))
        .needs(SERVER.union(Needs::SERVER_SOURCE)),
    Row::new(&["bc_dst"], Address, |inputs, _| ip(server_address(inputs))).needs(SERVER),
    Row::new(&["bc_dst_port"], Int, |inputs, _| port(server_address(inputs))).needs(SERVER),
    Row::new(&["fc_rcvd_proxy"], Bool, |inputs, _| Value::Bool(inputs.client.proxied).into())
        .needs(CLIENT),
    time!("fc_rtt", client, CLIENT, round_trip),
    time!("fc_rttvar", client, CLIENT, round_trip_variance),
    time!("bc_rtt", server, SERVER, round_trip),
    time!("bc_rttvar", server, SERVER, round_trip_variance),
    Row::new(&["bc_reused"], Bool, |inputs, _| Value::Bool(inputs.record.reused).into())
        .needs(SERVER),
    Row::new(&["quic_enabled"], Bool, |inputs, _| {
        Value::Bool(inputs.process.process().quic).into()
    }),
    system!("fc_unacked", it => it.unacknowledged),
    system!("fc_sacked", it => it.selective),
    system!("fc_retrans", it => it.retransmitted),
    system!("fc_fackets", it => it.forward),
    system!("fc_lost", it => it.lost),
    system!("fc_reordering", it => it.reordering),
    Row::new(&["fc_err"], Int, |inputs, _| number(inputs.client.error).into()).needs(CLIENT),
    Row::new(&["fc_err_str"], Text, |inputs, _| error(inputs.client)).needs(CLIENT),
    Row::new(&["bc_err"], Int, |inputs, _| server(inputs).map(|it| number(it.error)).into())
        .needs(SERVER),
    Row::new(&["bc_err_str"], Text, |inputs, _| server(inputs).map_or(Found::Nothing, error))
        .needs(SERVER),
    Row::new(&["fc_err_name"], Text, |inputs, _| error_name(inputs.client)).needs(CLIENT),
    Row::new(&["bc_err_name"], Text, |inputs, _| server(inputs).map_or(Found::Nothing, error_name))
        .needs(SERVER),
    Row::new(&["fc_http_major"], Int, |inputs, _| major(inputs, inputs.request)).needs(CLIENT),
    Row::new(&["bc_http_major"], Int, |inputs, _| {
        server(inputs).map_or(Found::Nothing, |_| major(inputs, inputs.response))
    })
    .needs(SERVER),
    Row::new(&["dst_conn"], Int, |inputs, _| {
        inputs.process.proxy(inputs.frontend).map(|it| number(it.frontend_sessions)).into()
    })
    .needs(CLIENT),
    Row::new(&["so_id"], Int, |inputs, _| number(inputs.client.listener).into()).needs(CLIENT),
    Row::new(&["so_name"], Text, |inputs, _| {
        inputs.client.listener_name.as_ref().map(|name| owned(name.as_bytes())).into()
    })
    .needs(CLIENT),
    Row::new(&["fe_name"], Text, |inputs, _| Value::text(inputs.frontend.as_bytes()).into()),
    Row::new(&["fe_id"], Int, |inputs, _| {
        inputs.process.proxy(inputs.frontend).map(|it| number(it.frontend_id)).into()
    }),
    Row::new(&["fe_defbe"], Text, |inputs, _| {
        inputs.process.default_backend(inputs.frontend).map(|name| owned(name.as_bytes())).into()
    }),
    timeout!("fe_client_timeout", inputs => frontend_timeouts(inputs)?.client),
    timeout!("fe_tarpit_timeout", inputs => frontend_timeouts(inputs)?.frontend_tarpit),
    timeout!("be_connect_timeout", inputs => backend_timeouts(inputs)?.connect),
    timeout!("be_queue_timeout", inputs => backend_timeouts(inputs)?.queue),
    timeout!("be_server_timeout", inputs => backend_timeouts(inputs)?.server),
    timeout!("be_tarpit_timeout", inputs => backend_timeouts(inputs)?.backend_tarpit),
    timeout!("be_tunnel_timeout", inputs => backend_timeouts(inputs)?.tunnel),
    timeout!("cur_client_timeout", inputs => {
        inputs.overrides.client_timeout.unwrap_or(frontend_timeouts(inputs)?.client)
    }),
    timeout!("cur_connect_timeout", inputs => {
        inputs.overrides.connect_timeout.unwrap_or(active_timeouts(inputs)?.connect)
    }),
    timeout!("cur_queue_timeout", inputs => {
        inputs.overrides.queue_timeout.unwrap_or(active_timeouts(inputs)?.queue)
    }),
    timeout!("cur_server_timeout", inputs => {
        inputs.overrides.timeouts.0.unwrap_or(active_timeouts(inputs)?.server)
    }),
    timeout!("cur_tunnel_timeout", inputs => {
        inputs.overrides.timeouts.1.unwrap_or(active_timeouts(inputs)?.tunnel)
    }),
    timeout!("cur_tarpit_timeout", inputs => {
        inputs.overrides.tarpit_timeout.unwrap_or(match inputs.backend {
            Some(_) => backend_timeouts(inputs)?.backend_tarpit,
            None => frontend_timeouts(inputs)?.frontend_tarpit,
        })
    }),
    Row::new(&["fc_saved_syn"], Binary, |inputs, _| {
        let headers = match inputs.client.transport.as_deref() {
            Some(TransportInfo::Socket(socket)) => inputs.process.saved_syn(*socket),
            _ => None,
        };
        headers.map(|it| Value::Binary(it.into())).into()
    })
    .needs(SOCKET),
    Row::new(&["prio_class"], Int, |inputs, _| {
        Value::Int(inputs.overrides.priority.0.into()).into()
    }),
    Row::new(&["prio_offset"], Int, |inputs, _| {
        Value::Int(inputs.overrides.priority.1.into()).into()
    }),
    Row::new(&["last_rule_file"], Text, |inputs, _| {
        last_rule(inputs).map(|(file, _)| owned(file)).into()
    }),
    Row::new(&["last_rule_line"], Int, |inputs, _| {
        last_rule(inputs).map(|(_, line)| number(line)).into()
    }),
    Row::new(&["last_entity"], Text, |inputs, _| {
        last_rule(inputs).map(|(file, line)| owned(format!("{file}:{line}"))).into()
    }),
    Row::new(&["acl"], Bool, all_hold).args(1, &[Kind::Acl; 12]),
    Row::new(&["sc_key"], Text, |inputs, args| tracked_key(inputs, args.int(0)).into())
        .args(1, &[Kind::Int])
        .any_kind(),
    Row::new(&["sc0_key"], Text, |inputs, _| tracked_key(inputs, Some(0)).into()).any_kind(),
    Row::new(&["sc1_key"], Text, |inputs, _| tracked_key(inputs, Some(1)).into()).any_kind(),
    Row::new(&["sc2_key"], Text, |inputs, _| tracked_key(inputs, Some(2)).into()).any_kind(),
    Row::new(&["internal.strm.is_htx"], Bool, |inputs, _| Value::Bool(inputs.record.http).into()),
    Row::new(&["be_name"], Text, |inputs, _| Value::text(backend(inputs).as_bytes()).into())
        .needs(Needs::BACKEND),
    Row::new(&["be_id"], Int, |inputs, _| {
        inputs.process.proxy(backend(inputs)).map(|it| number(it.backend_id)).into()
    })
    .needs(Needs::BACKEND),
    Row::new(&["fcgi.docroot"], Text, |inputs, _| application(inputs, 0).into())
        .needs(Needs::REQUEST),
    Row::new(&["fcgi.index"], Text, |inputs, _| application(inputs, 1).into())
        .needs(Needs::REQUEST),
    Row::new(&["srv_name"], Text, |inputs, _| {
        inputs.server_name.map(|name| Value::text(name.as_bytes())).into()
    })
    .needs(SERVER),
    Row::new(&["srv_id"], Int, |inputs, _| {
        let found = inputs.backend.zip(inputs.server_name);
        let found = found.and_then(|(backend, server)| inputs.process.server(backend, server));
        found.map(|it| number(it.id)).into()
    })
    .needs(SERVER),
];

/// The backend; the frontend where none was chosen, as in `%b`.
fn backend<'a>(inputs: &Inputs<'a>) -> &'a str {
    inputs.backend.unwrap_or(inputs.frontend)
}

fn client<'a>(inputs: &Inputs<'a>) -> Option<&'a Connection> {
    Some(inputs.client)
}

fn server<'a>(inputs: &Inputs<'a>) -> Option<&'a Connection> {
    inputs.server
}

/// The server's address, even if the connection failed.
fn server_address(inputs: &Inputs<'_>) -> Option<SocketAddr> {
    server(inputs).and_then(|it| it.destination).or(inputs.record.server_address)
}

/// The kernel's `TCP_INFO` for a connection.
fn tcp(inputs: &Inputs<'_>, connection: Option<&Connection>) -> Option<TcpState> {
    match **connection?.transport.as_ref()? {
        TransportInfo::Socket(socket) => inputs.process.tcp(socket),
        TransportInfo::Quic(_) => None,
    }
}

fn round_trip(inputs: &Inputs<'_>, connection: Option<&Connection>) -> Option<u32> {
    match **connection?.transport.as_ref()? {
        TransportInfo::Socket(socket) => inputs.process.tcp(socket).map(|it| it.round_trip.0),
        TransportInfo::Quic(time) => Some(time),
    }
}

/// The variance of the round-trip time.
fn round_trip_variance(inputs: &Inputs<'_>, connection: Option<&Connection>) -> Option<u32> {
    tcp(inputs, connection).map(|it| it.round_trip.1)
}

/// A value from the PROXY header.
fn from_proxy_header<'a>(
    client: &'a Connection,
    what: fn(&'a Origin) -> Option<&'a [u8]>,
) -> Found<'a> {
    client.origin.as_deref().and_then(what).map(Value::text).into()
}

/// The values of the PROXY header's TLVs of one type.
fn options(client: &Connection, wanted: Option<i64>) -> impl Iterator<Item = Value<'_>> {
    let all = client.origin.as_deref().and_then(|origin| origin.options.as_deref());
    let mut rest = all.unwrap_or_default();
    let all = std::iter::from_fn(move || {
        let ([kind, high, low], more) = rest.split_first_chunk()?;
        let (value, next) = more.split_at_checked(u16::from_be_bytes([*high, *low]).into())?;
        rest = next;
        Some((i64::from(*kind), value))
    });
    all.filter(move |(kind, _)| Some(*kind) == wanted).map(|(_, value)| Value::text(value))
}

/// The document root (0) or index (1) of the FastCGI application.
fn application(inputs: &Inputs<'_>, which: usize) -> Option<Value<'static>> {
    let found = inputs.process.application(proxy_or_current(inputs, ""))?;
    Some(owned(found[which].as_bytes()))
}

fn frontend_timeouts(inputs: &Inputs<'_>) -> Option<Timeouts> {
    Some(inputs.process.proxy(inputs.frontend)?.timeouts)
}

fn backend_timeouts(inputs: &Inputs<'_>) -> Option<Timeouts> {
    Some(inputs.process.proxy(proxy_or_current(inputs, ""))?.timeouts)
}

/// The backend's timeouts. None applies until a backend is selected.
fn active_timeouts(inputs: &Inputs<'_>) -> Option<Timeouts> {
    inputs.backend.map_or(Some(Timeouts::default()), |_| backend_timeouts(inputs))
}

/// `acl(a,!b)`
fn all_hold<'a>(inputs: &Inputs<'a>, args: &'a [Arg]) -> Found<'a> {
    for arg in args {
        let Arg::Condition(condition) = arg else { continue };
        match condition.holds(inputs) {
            Holds::Yes => {}
            Holds::No => return Value::Bool(false).into(),
            Holds::NotYet => return Found::NotYet,
        }
    }
    Value::Bool(true).into()
}

/// The key of the entry that a stick counter tracks.
fn tracked_key<'a>(inputs: &Inputs<'a>, counter: Option<i64>) -> Option<Value<'a>> {
    let tracked = inputs.tracked.get(usize::try_from(counter?).ok()?)?.as_ref()?;
    Some(match &tracked.key {
        Key::Ip(ip) => Value::Address((*ip).into()),
        Key::Ipv6(ip) => Value::Address((*ip).into()),
        Key::Integer(key) => number(*key),
        Key::Text(text) => Value::text(text),
        Key::Binary(bytes) => Value::Binary(bytes[..].into()),
    })
}

fn last_rule(inputs: &Inputs<'_>) -> Option<(String, u32)> {
    inputs.process.line(inputs.overrides.last_rule?)
}

fn ip<'a>(address: Option<SocketAddr>) -> Found<'a> {
    address.map(|it| Value::Address(it.ip().to_canonical())).into()
}

fn port<'a>(address: Option<SocketAddr>) -> Found<'a> {
    address.map(|it| number(it.port())).into()
}

/// Both ends of a Unix socket are local.
fn local<'a>(inputs: &Inputs<'_>, address: Option<SocketAddr>) -> Found<'a> {
    Value::Bool(address.is_none_or(|it| inputs.process.is_local(it))).into()
}

fn error<'a>(connection: &Connection) -> Found<'a> {
    Value::text(connection.error_text().as_bytes()).into()
}

impl Connection {
    /// The log text for [`Self::error`].
    pub fn error_text(&self) -> &'static str {
        match self.error {
            0 => "Success",
            11 => "Connection closed while waiting for PROXY protocol header",
            13 => "Timeout while waiting for PROXY protocol header",
            14 => "Truncated PROXY protocol header received",
            15 => "Received something which does not look like a PROXY protocol header",
            16 => "Received an invalid PROXY protocol header",
            17 => "Received an unhandled protocol in the PROXY protocol header",
            18 => "Connection closed while waiting for NetScaler Client IP header",
            20 => "Timeout while waiting for a NetScaler Client IP header",
            21 => "Truncated NetScaler Client IP header received",
            22 => "Received an invalid NetScaler Client IP magic number",
            23 => "Received an unhandled protocol in the NetScaler Client IP header",
            24 => "Connection closed during SSL handshake",
            26 => "Timeout during SSL handshake",
            30 => "SSL client CA chain cannot be verified",
            31 => "SSL client certificate not trusted",
            32 => "Server presented an SSL certificate different from the configured one",
            33 => "Server presented an SSL certificate different from the expected one",
            _ => "SSL handshake failure",
        }
    }
}

fn error_name<'a>(connection: &Connection) -> Found<'a> {
    let name = match connection.error {
        0 => "-",
        11 => "PRX_EMPTY",
        13 => "PRX_TIMEOUT",
        14 => "PRX_TRUNCATED",
        15 => "PRX_NOT_HDR",
        16 => "PRX_BAD_HDR",
        17 => "PRX_BAD_PROTO",
        18 => "CIP_EMPTY",
        20 => "CIP_TIMEOUT",
        21 => "CIP_TRUNCATED",
        22 => "CIP_BAD_MAGIC",
        23 => "CIP_BAD_PROTO",
        24 => "SSL_EMPTY",
        26 => "SSL_TIMEOUT",
        32 => "SSL_MISMATCH",
        33 => "SSL_MISMATCH_SNI",
        _ => "SSL_HANDSHAKE",
    };
    Value::text(name.as_bytes()).into()
}

/// A stream of `mode tcp` has no version, whatever its bytes look like.
fn major<'a>(inputs: &Inputs<'_>, head: Option<&http::Head>) -> Found<'a> {
    if !inputs.record.http {
        return Found::Nothing;
    }
    let major = |head: &http::Head| match head.version() {
        http::Version::Http10 | http::Version::Http11 => 1,
        http::Version::Http2 => 2,
        http::Version::Http3 => 3,
    };
    Value::Int(head.map_or(1, major)).into()
}
