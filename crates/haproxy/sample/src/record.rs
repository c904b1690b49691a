//! The log record of a session or request: structured data that is formatted as text last.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use crate::format::Format;
use crate::termination::{Cause, CookieStates, Termination};
use crate::trace_context::TraceContext;
use crate::users::Checks;

/// Why a rule could not be evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// A regular expression exceeded its step limit.
    Regex,
    /// A Lua function failed.
    Script,
    /// An SPOE message did not fit into a frame.
    FrameSize,
    /// A password has not been hashed.
    Password,
    /// The forms of a path are too large to check.
    PathForms,
}

/// A request's unique ID, which is generated on first use.
#[derive(Clone, Debug, Default)]
pub enum UniqueId {
    #[default]
    None,
    /// Not yet generated from this `unique-id-format`.
    From(Arc<Format>),
    Made(Vec<u8>),
}

/// The fields of one traffic log line. Times are in milliseconds; −1: this phase was not reached.
#[derive(Clone, Debug)]
pub struct Record {
    /// The client, `%ci:%cp`.
    pub client: Option<SocketAddr>,
    /// The address that the client connected to, `%fi:%fp`.
    pub frontend_address: Option<SocketAddr>,
    /// Our address towards the server, `%bi:%bp`.
    pub backend_address: Option<SocketAddr>,
    /// The server's address, `%si:%sp`.
    pub server_address: Option<SocketAddr>,
    /// `%t`: when the connection was accepted, or its previous request ended.
    pub accepted: SystemTime,
    /// `%tr`: when the first byte of this request arrived.
    pub requested: SystemTime,
    /// `%f`; `%ft` adds `~` for TLS.
    pub frontend: Arc<str>,
    /// The client uses TLS.
    pub tls: bool,
    /// `%b`: the backend; `None`: none was chosen, and the frontend is named.
    pub backend: Option<Arc<str>>,
    /// `%s`: the server, or `<STATS>` and the like; `None`: `<NOSRV>`.
    pub server: Option<Arc<str>>,
    /// `%Th`: handshakes (PROXY protocol, TLS).
    pub handshake: i64,
    /// `%Ti`: idle before the request.
    pub idle: i64,
    /// `%TR`: from the first byte of the request to the end of its head.
    pub request: i64,
    /// `%Tw`: in queues.
    pub queue: i64,
    /// `%Tc`: until the server connection was established, including retries.
    pub connect: i64,
    /// `%Tr`: until the response head arrived.
    pub response: i64,
    /// `%Td`: the transfer of the body.
    pub data: i64,
    /// `%Ta`: from the first byte of the request to the end.
    pub active: i64,
    /// `%Tt`: from the accept to the end (TCP), handshakes and idle time included.
    pub total: i64,
    /// `%ST`; 0 prints as `-1` in HTTP when no response was sent.
    pub status: u16,
    /// The status that the server sent, before rules changed it; 0: none.
    pub server_status: u16,
    /// `%B`: bytes sent to the client.
    pub bytes_read: u64,
    /// `%U`: bytes received from the client.
    pub bytes_uploaded: u64,
    /// `%CC`: the captured request cookie.
    pub request_cookie: Option<Vec<u8>>,
    /// `%CS`: the captured response cookie.
    pub response_cookie: Option<Vec<u8>>,
    /// `%ts`
    pub termination: Termination,
    /// The last two letters of `%tsc`.
    pub cookie_states: CookieStates,
    /// `%ac/%fc/%bc/%sc`: connections of the process, the frontend, the backend, the server.
    pub connections: [u32; 4],
    /// `%rc`
    pub retries: u32,
    /// The last attempt went to another server (`+` in `%rc`).
    pub redispatched: bool,
    /// The connection to the server had carried other requests.
    pub reused: bool,
    /// `%sq/%bq`: the request's position in the server's queue and in the backend's.
    pub queued: [u32; 2],
    /// The request line as it was received; `None`: `<BADREQ>`.
    pub request_line: Option<Vec<u8>>,
    /// `%ID`
    pub unique_id: RefCell<UniqueId>,
    /// The request's span, if its frontend has `tracing-sample`.
    pub trace_context: Option<TraceContext>,
    /// An error that a rule ran into. The proxy takes it, and refuses the request.
    pub rule_error: Cell<Option<RuleError>>,
    /// The hashes that `http_auth` and `http_auth_group` need.
    pub password_checks: Checks,
    /// A rule has authenticated the client: by a password, a token or an authentication service.
    pub has_credentials: Cell<bool>,
    /// `%rt`: number of the request in this process.
    pub number: u64,
    /// The response had not ended when this was logged (`option logasap`): times and bytes get a `+`.
    pub early: bool,
    /// It is a session of `mode http`.
    pub http: bool,
    /// The client uses us as a forward proxy: it sent an absolute URL, and `option http-use-proxy-header` is set.
    pub to_proxy: bool,
    /// How the response was compressed.
    pub compression: Option<&'static str>,
    /// The cache that the response came from.
    pub cache: Option<Arc<str>>,
    /// The values that converters have captured: whether for the response, the slot, and the value.
    pub late_captures: RefCell<Vec<(bool, usize, Vec<u8>)>>,
    /// Set only if the configuration [reads them](crate::Needs::STREAM).
    pub streams: Option<Box<crate::inputs::Streams>>,
}

impl Record {
    /// The header that carries this client's credentials.
    pub fn authorization_header(&self) -> &'static [u8] {
        if self.to_proxy { b"proxy-authorization" } else { b"authorization" }
    }

    /// Whether there was an error, so that it is logged despite `option dontlog-normal`.
    pub fn has_failed(&self) -> bool {
        let cause = self.termination.cause;
        self.redispatched
            || !matches!(cause, Cause::Normal | Cause::LocalResponse)
            || (cause == Cause::Normal && self.retries > 0)
            || self.status >= 500
    }

    /// Whether HTTP was expected but no valid request arrived.
    pub fn is_malformed(&self) -> bool {
        self.http && self.request_line.is_none()
    }

    /// The capture slots, including the values that converters have stored.
    pub fn slots<'a>(
        &self,
        of_response: bool,
        slots: &'a [Option<Vec<u8>>],
    ) -> Cow<'a, [Option<Vec<u8>>]> {
        let late = self.late_captures.borrow();
        let mut all = Cow::Borrowed(slots);
        for (_, index, value) in late.iter().filter(|(it, ..)| *it == of_response) {
            if let Some(slot) = all.to_mut().get_mut(*index) {
                *slot = Some(value.clone());
            }
        }
        all
    }

    #[inline]
    pub fn new(frontend: Arc<str>, accepted: SystemTime, http: bool) -> Self {
        Self {
            client: None,
            frontend_address: None,
            backend_address: None,
            server_address: None,
            accepted,
            requested: accepted,
            backend: None,
            frontend,
            tls: false,
            server: None,
            handshake: 0,
            idle: 0,
            request: -1,
            queue: -1,
            connect: -1,
            response: -1,
            data: -1,
            active: 0,
            total: 0,
            status: 0,
            server_status: 0,
            bytes_read: 0,
            bytes_uploaded: 0,
            request_cookie: None,
            response_cookie: None,
            termination: Termination::default(),
            cookie_states: CookieStates::default(),
            connections: [0; 4],
            retries: 0,
            redispatched: false,
            reused: false,
            queued: [0; 2],
            request_line: None,
            unique_id: RefCell::default(),
            trace_context: None,
            rule_error: Cell::new(None),
            password_checks: Checks::default(),
            has_credentials: Cell::new(false),
            number: 0,
            early: false,
            http,
            to_proxy: false,
            compression: None,
            cache: None,
            late_captures: RefCell::default(),
            streams: None,
        }
    }
}
