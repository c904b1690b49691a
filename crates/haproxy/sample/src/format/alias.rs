//! Log format aliases such as `%ci` and `%Ta`.

use std::cell::RefCell;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::time::{SystemTime, UNIX_EPOCH};

use super::Flags;
use super::encode::{self, Unsafe, decimal, quoted};
use crate::date::Date;
use crate::inputs::Inputs;
use crate::origin::Origin;
use crate::record::Record;

macro_rules! aliases {
    ($($alias:ident $word:literal),+ $(,)?) => {
        /// An alias for a field of the log record.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Alias { $(#[doc = concat!("`%", $word, "`")] $alias),+ }

        impl Alias {
            /// The alias of this name.
            pub(super) fn from_name(name: &str) -> Option<Self> {
                match name { $($word => Some(Self::$alias),)+ _ => None }
            }
        }
    };
}

aliases! {
    ClientIp "ci", ClientPort "cp", FrontendIp "fi", FrontendPort "fp", BackendIp "bi",
    BackendPort "bp", ServerIp "si", ServerPort "sp",
    Accepted "t", AcceptedUtc "T", AcceptedLocal "Tl", Seconds "Ts", Millis "ms",
    Requested "tr", RequestedUtc "trg", RequestedLocal "trl",
    Frontend "f", FrontendTransport "ft", Backend "b", Server "s",
    RequestTime "TR", QueueTime "Tw", ConnectTime "Tc", ResponseTime "Tr", ActiveTime "Ta",
    TotalTime "Tt", HandshakeTime "Th", IdleTime "Ti", UntilRequest "Tq", DataTime "Td",
    UserTime "Tu",
    Status "ST", BytesRead "B", BytesUploaded "U", RequestCookie "CC", ResponseCookie "CS",
    State "ts", StateWithCookie "tsc",
    Active "ac", FrontendActive "fc", BackendActive "bc", ServerActive "sc", Retries "rc",
    ServerQueue "sq", BackendQueue "bq",
    RequestHeaders "hr", ResponseHeaders "hs", RequestHeadersClf "hrl", ResponseHeadersClf "hsl",
    Request "r", Method "HM", PathAndQueryless "HP", PathOnly "HPO", Query "HQ", Uri "HU",
    HttpVersion "HV",
    Host "H", UniqueId "ID", LogCounter "lc", RequestCounter "rt", Pid "pid",
    TlsVersion "sslv", TlsCipher "sslc", Origin "OG",
}

/// Writing to a `Vec` does not fail.
macro_rules! put {
    ($out:expr, $($text:tt)+) => { { let _ = write!($out, $($text)+); } };
}

/// The address text for a Unix socket.
const UNIX: Option<&[u8]> = Some(b"unix");

impl Alias {
    pub(super) fn write(self, inputs: &Inputs<'_>, flags: Flags, out: &mut Vec<u8>) {
        let record = inputs.record;
        let text = |text: &[u8], out: &mut Vec<u8>| encode::text(Some(text), flags, out);
        let tls = inputs.client.tls.as_deref();
        let listener = i64::from(inputs.client.listener);
        let to_unix = record.server_address.is_none() && inputs.server.is_some();
        // A log line uses the values recorded at the end, and a rule uses the current ones.
        let now = flags.may_be_empty;
        let origin = inputs.log_line.map(|line| line.origin);
        let proxy = |name: &str| inputs.process.proxy(name);
        match self {
            // For a Unix socket, the listener's ID replaces the port.
            Self::ClientIp if record.client.is_none() => encode::text(UNIX, flags, out),
            Self::FrontendIp if record.frontend_address.is_none() => encode::text(UNIX, flags, out),
            Self::ClientPort if record.client.is_none() => decimal(listener, out),
            Self::FrontendPort if record.frontend_address.is_none() => decimal(listener, out),
            Self::BackendIp if to_unix => encode::text(UNIX, flags, out),
            Self::ServerIp if to_unix => encode::text(UNIX, flags, out),
            Self::BackendPort | Self::ServerPort if to_unix => decimal(0, out),
            Self::ClientIp => ip(record.client, flags, out),
            Self::ClientPort => port(record.client, flags, out),
            Self::FrontendIp => ip(record.frontend_address, flags, out),
            Self::FrontendPort => port(record.frontend_address, flags, out),
            Self::BackendIp => ip(record.backend_address, flags, out),
            Self::BackendPort => port(record.backend_address, flags, out),
            Self::ServerIp => ip(record.server_address, flags, out),
            Self::ServerPort => port(record.server_address, flags, out),
            Self::Accepted => with_millis(inputs, record.accepted, out),
            Self::Requested => with_millis(inputs, record.requested, out),
            Self::AcceptedUtc => {
                put!(out, "{}", Date::new(seconds(record.accepted).0, 0).log_with_zone());
            }
            Self::RequestedUtc => {
                put!(out, "{}", Date::new(seconds(record.requested).0, 0).log_with_zone());
            }
            Self::AcceptedLocal => put!(out, "{}", local(inputs, record.accepted).log_with_zone()),
            Self::RequestedLocal => {
                put!(out, "{}", local(inputs, record.requested).log_with_zone());
            }
            Self::Seconds if flags.hex => put!(out, "{:04X}", seconds(record.accepted).0),
            Self::Seconds => decimal(seconds(record.accepted).0, out),
            Self::Millis if flags.hex => put!(out, "{:02X}", seconds(record.accepted).1),
            Self::Millis => three_digits(seconds(record.accepted).1, out),
            Self::Frontend => text(record.frontend.as_bytes(), out),
            Self::FrontendTransport => {
                quoted(flags, out, |out| {
                    out.extend_from_slice(record.frontend.as_bytes());
                    out.extend(record.tls.then_some(b'~'));
                });
            }
            Self::Backend => {
                text(record.backend.as_ref().unwrap_or(&record.frontend).as_bytes(), out);
            }
            Self::Server => {
                text(record.server.as_deref().unwrap_or("<NOSRV>").as_bytes(), out);
            }
            Self::RequestTime => decimal(record.request, out),
            Self::QueueTime => decimal(record.queue, out),
            Self::ConnectTime => decimal(record.connect, out),
            Self::ResponseTime => decimal(record.response, out),
            Self::ActiveTime => marked(record, record.active, out),
            Self::TotalTime => marked(record, record.total, out),
            Self::HandshakeTime => decimal(record.handshake, out),
            Self::IdleTime => decimal(record.idle, out),
            Self::UntilRequest => {
                let all = record.handshake + record.idle + record.request;
                decimal(if record.request < 0 { -1 } else { all }, out);
            }
            Self::DataTime => decimal(record.data, out),
            Self::UserTime => marked(record, record.total - record.idle, out),
            Self::Status
                if (now || origin.is_some_and(Origin::is_rule))
                    && record.status == 0
                    && let Some(response) = inputs.response =>
            {
                decimal(response.status().into(), out);
            }
            Self::Status if record.status == 0 && record.http => put!(out, "-1"),
            Self::Status => decimal(record.status.into(), out),
            Self::BytesRead => marked(record, record.bytes_read as i64, out),
            Self::BytesUploaded => decimal(record.bytes_uploaded as i64, out),
            Self::RequestCookie => encode::text(record.request_cookie.as_deref(), flags, out),
            Self::ResponseCookie => encode::text(record.response_cookie.as_deref(), flags, out),
            Self::State => out.extend_from_slice(&record.termination.letters()),
            Self::StateWithCookie => {
                out.extend_from_slice(&record.termination.letters_with(record.cookie_states));
            }
            Self::Active if now => decimal(inputs.process.process().connections.into(), out),
            Self::FrontendActive if now => {
                decimal(proxy(inputs.frontend).map_or(0, |it| it.frontend_sessions.into()), out);
            }
            Self::BackendActive if now => {
                let back = inputs.backend.and_then(proxy);
                decimal(back.map_or(0, |it| it.backend_sessions.into()), out);
            }
            Self::ServerActive if now => {
                let names = inputs.backend.zip(inputs.server_name);
                let server = names.and_then(|(back, server)| inputs.process.server(back, server));
                decimal(server.map_or(0, |it| it.sessions.into()), out);
            }
            Self::Active => decimal(record.connections[0].into(), out),
            Self::FrontendActive => decimal(record.connections[1].into(), out),
            Self::BackendActive => decimal(record.connections[2].into(), out),
            Self::ServerActive => decimal(record.connections[3].into(), out),
            Self::Retries => {
                out.extend(record.redispatched.then_some(b'+'));
                decimal(record.retries.into(), out);
            }
            Self::ServerQueue => decimal(record.queued[0].into(), out),
            Self::BackendQueue => decimal(record.queued[1].into(), out),
            Self::RequestHeaders => {
                captures(record, &record.slots(false, inputs.captured_request), flags, out);
            }
            Self::ResponseHeaders => {
                captures(record, &record.slots(true, inputs.captured_response), flags, out);
            }
            Self::RequestHeadersClf => {
                list(record, &record.slots(false, inputs.captured_request), flags, out);
            }
            Self::ResponseHeadersClf => {
                list(record, &record.slots(true, inputs.captured_response), flags, out);
            }
            Self::Request
            | Self::Method
            | Self::PathAndQueryless
            | Self::PathOnly
            | Self::Query
            | Self::Uri
            | Self::HttpVersion => quoted(flags, out, |out| match record.request_line.as_deref() {
                Some(line) => encode::message(self.of_line(line), Unsafe::Line, flags, out),
                None => out.extend_from_slice(b"<BADREQ>"),
            }),
            Self::Origin => text(origin.map_or("unspec", Origin::name).as_bytes(), out),
            Self::Host => text(inputs.process.process().host.as_bytes(), out),
            Self::UniqueId => encode::text(inputs.unique_id().as_deref(), flags, out),
            Self::LogCounter | Self::RequestCounter => {
                let number = match self {
                    Self::LogCounter => line_number(inputs),
                    _ => record.number,
                };
                match flags.hex {
                    true => put!(out, "{number:04X}"),
                    false => decimal(number as i64, out),
                }
            }
            Self::Pid if flags.hex => put!(out, "{:04X}", std::process::id()),
            Self::Pid => put!(out, "{}", std::process::id()),
            Self::TlsVersion => encode::text(tls.map(|it| it.version.as_bytes()), flags, out),
            Self::TlsCipher => encode::text(tls.map(|it| it.cipher.as_bytes()), flags, out),
        }
    }

    /// Whether it lists captures, and so may write nothing.
    pub(super) fn is_captures(self) -> bool {
        matches!(
            self,
            Self::RequestHeaders
                | Self::ResponseHeaders
                | Self::RequestHeadersClf
                | Self::ResponseHeadersClf
        )
    }

    /// Whether it is the request line, or a part of that.
    pub(super) fn is_of_request_line(self) -> bool {
        use Alias::{HttpVersion, Method, PathAndQueryless, PathOnly, Query, Request, Uri};
        matches!(self, Request | Method | PathAndQueryless | PathOnly | Query | Uri | HttpVersion)
    }

    /// Whether HAProxy delays a line with this alias until the session ends.
    pub(super) fn waits_for_end(self) -> bool {
        use Alias as A;
        let times = [A::RequestTime, A::QueueTime, A::ConnectTime, A::ResponseTime, A::DataTime];
        let sums = [A::ActiveTime, A::TotalTime, A::UserTime, A::UntilRequest];
        let counts = [A::Active, A::FrontendActive, A::BackendActive, A::ServerActive, A::Retries];
        let amounts = [A::BytesRead, A::BytesUploaded, A::ServerQueue, A::BackendQueue];
        let others = [A::HandshakeTime, A::IdleTime, A::State, A::StateWithCookie, A::UniqueId];
        [&times[..], &sums, &counts, &amounts, &others].iter().any(|all| all.contains(&self))
    }

    /// Whether the flag `X` affects it.
    pub(super) fn has_hex(self) -> bool {
        let addresses = [Self::ClientIp, Self::FrontendIp, Self::BackendIp, Self::ServerIp];
        let ports = [Self::ClientPort, Self::FrontendPort, Self::BackendPort, Self::ServerPort];
        let numbers =
            [Self::Seconds, Self::Millis, Self::LogCounter, Self::RequestCounter, Self::Pid];
        addresses.contains(&self) || ports.contains(&self) || numbers.contains(&self)
    }

    /// The part of a request line that the alias selects.
    fn of_line(self, line: &[u8]) -> &[u8] {
        let mut words = line.splitn(3, |&byte| byte == b' ');
        let method = words.next().unwrap_or_default();
        let uri = words.next().unwrap_or_default();
        // As in HAProxy when `tune.http.logurilen` has truncated the line: log parsers expect a word here.
        let version = words.next().filter(|it| !it.is_empty()).unwrap_or(b"HTTP/0.9");
        let query = uri.iter().position(|&byte| byte == b'?').unwrap_or(uri.len());
        match self {
            Self::Method => method,
            Self::Uri => uri,
            Self::HttpVersion => version,
            Self::PathAndQueryless => &uri[..query],
            Self::Query => &uri[query..],
            Self::PathOnly => http::url::path_and_query(&uri[..query]),
            _ => line,
        }
    }
}

/// `%lc`. As in HAProxy, the lines of `do-log` do not advance the counter.
fn line_number(inputs: &Inputs<'_>) -> u64 {
    let number = |counts| inputs.process.line_number(inputs.frontend, counts);
    match inputs.log_line {
        Some(line) => *line.number.get_or_init(|| number(!line.origin.is_rule())),
        None => number(false),
    }
}

/// Prefixes `+` to a number that is not final yet.
fn marked(record: &Record, value: i64, out: &mut Vec<u8>) {
    out.extend(record.early.then_some(b'+'));
    decimal(value, out);
}

fn ip(address: Option<SocketAddr>, flags: Flags, out: &mut Vec<u8>) {
    match address.map(|it| it.ip().to_canonical()) {
        None => encode::text(None, flags, out),
        Some(IpAddr::V4(it)) if flags.hex => put!(out, "{:08X}", it.to_bits()),
        Some(IpAddr::V6(it)) if flags.hex => put!(out, "{:032X}", it.to_bits()),
        Some(it) => quoted(flags, out, |out| encode::ip(it, out)),
    }
}

fn port(address: Option<SocketAddr>, flags: Flags, out: &mut Vec<u8>) {
    match address.map(|it| it.port()) {
        None => encode::text(None, flags, out),
        Some(it) if flags.hex => put!(out, "{it:04X}"),
        Some(it) => decimal(it.into(), out),
    }
}

/// Seconds since 1970, and milliseconds.
fn seconds(at: SystemTime) -> (i64, u32) {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    (since.as_secs() as i64, since.subsec_millis())
}

fn local(inputs: &Inputs<'_>, at: SystemTime) -> Date {
    Date::new(seconds(at).0, inputs.process.utc_offset(at))
}

fn with_millis(inputs: &Inputs<'_>, at: SystemTime, out: &mut Vec<u8>) {
    thread_local! {
        /// The last second that was formatted, and its text.
        static LAST: RefCell<((i64, i32), String)> = const { RefCell::new(((0, 0), String::new())) };
    }
    let (second, millis) = seconds(at);
    let moment = (second, inputs.process.utc_offset(at));
    LAST.with_borrow_mut(|(last, text)| {
        if *last != moment || text.is_empty() {
            (*last, *text) = (moment, Date::new(moment.0, moment.1).log());
        }
        out.extend_from_slice(text.as_bytes());
    });
    out.push(b'.');
    three_digits(millis, out);
}

fn three_digits(millis: u32, out: &mut Vec<u8>) {
    out.extend([millis / 100, millis / 10 % 10, millis % 10].map(|digit| b'0' + digit as u8));
}

/// `{one|two}`, or nothing where nothing is captured.
fn captures(record: &Record, all: &[Option<Vec<u8>>], flags: Flags, out: &mut Vec<u8>) {
    if all.is_empty() || (record.is_malformed() && all.iter().all(Option::is_none)) {
        return;
    }
    quoted(flags, out, |out| {
        for (index, value) in all.iter().enumerate() {
            out.push(if index == 0 { b'{' } else { b'|' });
            encode::message(value.as_deref().unwrap_or_default(), Unsafe::Capture, flags, out);
        }
        out.push(b'}');
    });
}

/// `"one" "two"`
fn list(record: &Record, all: &[Option<Vec<u8>>], flags: Flags, out: &mut Vec<u8>) {
    if record.is_malformed() {
        return;
    }
    for (index, value) in all.iter().enumerate() {
        if index > 0 {
            out.push(b' ');
        }
        match value {
            Some(value) => quoted(flags, out, |out| {
                encode::message(value, Unsafe::Capture, flags, out);
            }),
            None => encode::text(None, flags, out),
        }
    }
}
