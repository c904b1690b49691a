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

/// Why a rule could not judge a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// A regular expression gave up.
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

/// The name of a request: made when somebody first asks for it.
#[derive(Clone, Debug, Default)]
pub enum UniqueId {
    /// It has none.
    #[default]
    None,
    /// `unique-id-format`
    From(Arc<Format>),
    /// This.
    Made(Vec<u8>),
}

/// One line of the traffic log, as facts. Times are in milliseconds; −1: this phase was not reached.
#[derive(Clone, Debug)]
pub struct Record {
    /// The client, `%ci:%cp`.
    pub client: Option<SocketAddr>,
    /// The address that it asked, `%fi:%fp`.
    pub frontend_address: Option<SocketAddr>,
    /// Our address towards the server, `%bi:%bp`, and the server's, `%si:%sp`.
    pub backend_address: Option<SocketAddr>,
    /// See [`Self::backend_address`].
    pub server_address: Option<SocketAddr>,
    /// When the connection was accepted or its last request ended (`%t`), and when the first byte of this
    /// request came (`%tr`).
    pub accepted: SystemTime,
    /// See [`Self::accepted`].
    pub requested: SystemTime,
    /// `%f`; `%ft` adds `~` for TLS.
    pub frontend: Arc<str>,
    /// The client speaks TLS.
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
    /// `%Tc`: until the connection to the server stood, retries included.
    pub connect: i64,
    /// `%Tr`: until the head of the response was there.
    pub response: i64,
    /// `%Td`: the transfer of the body.
    pub data: i64,
    /// `%Ta`: from the first byte of the request to the end.
    pub active: i64,
    /// `%Tt`: from the accept to the end (TCP), handshakes and idle time included.
    pub total: i64,
    /// `%ST`; 0 prints as `-1` in HTTP when no response was sent.
    pub status: u16,
    /// The status that the server sent, whatever rules have made of it; 0: none.
    pub server_status: u16,
    /// `%B`: bytes to the client; `%U`: bytes from it.
    pub bytes_read: u64,
    /// See [`Self::bytes_read`].
    pub bytes_uploaded: u64,
    /// `%CC` and `%CS`: captured cookies.
    pub request_cookie: Option<Vec<u8>>,
    /// See [`Self::request_cookie`].
    pub response_cookie: Option<Vec<u8>>,
    /// `%ts`
    pub termination: Termination,
    /// The last two letters of `%tsc`.
    pub cookie_states: CookieStates,
    /// `%ac/%fc/%bc/%sc`: connections of the process, the frontend, the backend, the server.
    pub connections: [u32; 4],
    /// `%rc`, and whether the last attempt went to another server (`+`).
    pub retries: u32,
    /// See [`Self::retries`].
    pub redispatched: bool,
    /// The connection to the server had carried other requests.
    pub reused: bool,
    /// `%sq/%bq`: which turn this one had among those that waited, at the server and in the backend.
    pub queued: [u32; 2],
    /// The start line of the request as it came; `None`: `<BADREQ>`.
    pub request_line: Option<Vec<u8>>,
    /// `%ID`
    pub unique_id: RefCell<UniqueId>,
    /// The request's span, if its frontend has `tracing-sample`.
    pub trace_context: Option<TraceContext>,
    /// An error that a rule ran into. The proxy takes it, and refuses the request.
    pub rule_error: Cell<Option<RuleError>>,
    /// The hashes that `http_auth` and `http_auth_group` need.
    pub password_checks: Checks,
    /// A rule has examined who the client is: by a password, a token or an authentication service.
    pub has_credentials: Cell<bool>,
    /// `%rt`: number of the request in this process.
    pub number: u64,
    /// The response had not ended when this was logged (`option logasap`): times and bytes get a `+`.
    pub early: bool,
    /// It is a session of `mode http`.
    pub http: bool,
    /// The client takes us for its proxy: it names a whole URL, with `option http-use-proxy-header`.
    pub to_proxy: bool,
    /// How the response was compressed.
    pub compression: Option<&'static str>,
    /// The cache that the response came from.
    pub cache: Option<Arc<str>>,
    /// What converters have captured: of a response, the slot, the value.
    pub late_captures: RefCell<Vec<(bool, usize, Vec<u8>)>>,
    /// Set only if the configuration [reads them](crate::Needs::STREAM).
    pub streams: Option<Box<crate::inputs::Streams>>,
}

impl Record {
    /// The field in which this client tells its name and password.
    pub fn login_field(&self) -> &'static [u8] {
        if self.to_proxy { b"proxy-authorization" } else { b"authorization" }
    }

    /// Something went wrong: it is logged despite `option dontlog-normal`.
    pub fn has_failed(&self) -> bool {
        let cause = self.termination.cause;
        self.redispatched
            || !matches!(cause, Cause::Normal | Cause::LocalResponse)
            || (cause == Cause::Normal && self.retries > 0)
            || self.status >= 500
    }

    /// HTTP was expected, and what came was no request.
    pub fn is_malformed(&self) -> bool {
        self.http && self.request_line.is_none()
    }

    /// The slots of captures with what converters have put into them.
    pub fn slots<'a>(
        &self,
        of_response: bool,
        slots: &'a [Option<Vec<u8>>],
    ) -> Cow<'a, [Option<Vec<u8>>]> {
        let late = self.late_captures.borrow();
        let mut all = Cow::Borrowed(slots);
        for (_, place, value) in late.iter().filter(|(it, ..)| *it == of_response) {
            if let Some(slot) = all.to_mut().get_mut(*place) {
                *slot = Some(value.clone());
            }
        }
        all
    }

    /// Nothing has happened yet.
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
