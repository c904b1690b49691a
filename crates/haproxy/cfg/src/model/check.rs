//! Health checks: their content (per backend) and their schedule (per server).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use sample::{Expression, Format, variables};

use super::bind::Verify;
use super::server::Server;
pub use crate::check::{CheckKind, Conversation, ConversationStep, LoginAction, MysqlLogin};

/// The health check of a backend's servers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Checks {
    pub kind: CheckKind,
    /// `http-check disable-on-404`
    pub disable_on_404: bool,
    /// `http-check send-state`
    pub send_state: bool,
}

impl Checks {
    /// For each `connect` step, whether it specifies a port.
    pub(crate) fn named_ports(&self) -> impl Iterator<Item = bool> {
        let steps = match &self.kind {
            CheckKind::Http(steps) | CheckKind::Tcp(steps) => &steps[..],
            _ => &[],
        };
        steps.iter().filter_map(|step| match &step.action {
            StepAction::Connect(it) => {
                Some(it.port.is_some() || it.address.is_some_and(|address| address.port() != 0))
            }
            _ => None,
        })
    }

    /// Whether there are `connect` steps and all specify a port, so that the `server` line needs none.
    #[must_use]
    pub fn specify_all_ports(&self) -> bool {
        self.named_ports().reduce(|all, is_named| all && is_named) == Some(true)
    }

    /// Whether a `connect` step uses TLS while the server has no CA file to verify with. `verifies`
    /// is `ssl-server-verify`.
    #[must_use]
    pub fn lack_ca_file(&self, server: &Server, verifies: bool) -> bool {
        let (CheckKind::Http(steps) | CheckKind::Tcp(steps)) = &self.kind else { return false };
        let lacks = match &server.tls {
            Some(tls) => tls.verify != Verify::None && tls.ca_file.is_none(),
            None => verifies,
        };
        lacks && steps.iter().any(|step| matches!(&step.action, StepAction::Connect(it) if it.tls))
    }
}

/// One line of `http-check` or `tcp-check`.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub action: StepAction,
    /// `comment`
    pub comment: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum StepAction {
    /// `connect`
    Connect(Box<Connect>),
    /// `tcp-check send`, `send-binary`
    Send(Vec<u8>),
    /// `tcp-check send-lf`, `send-binary-lf` (`true`: hexadecimal)
    SendFormat(Format, bool),
    /// `http-check send`, or the request of `option httpchk`.
    Request(Box<HttpRequest>),
    /// `expect`
    Expect(Box<Expect>),
    /// `set-var`
    SetVariable(variables::Name, super::action::Set, variables::Conditions),
    /// `unset-var`
    UnsetVariable(variables::Name),
}

/// A `connect` step: its overrides of the `server` line.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Connect {
    /// `default`: use the settings of the `server` line.
    pub default: bool,
    /// `port`: a number or an expression.
    pub port: Option<Expression>,
    /// `addr`; port 0 means the server's port.
    pub address: Option<SocketAddr>,
    /// `send-proxy`
    pub send_proxy: bool,
    /// `via-socks4`
    pub via_socks4: bool,
    /// `ssl`
    pub tls: bool,
    /// `sni`
    pub sni: Option<String>,
    /// `alpn`
    pub alpn: Vec<Vec<u8>>,
    /// `proto`: the version of HTTP.
    pub protocol: Option<String>,
    /// `linger`: close with FIN instead of RST.
    pub linger: bool,
}

/// A request of `http-check send`.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpRequest {
    /// `meth`
    pub method: String,
    /// `uri` or `uri-lf`
    pub uri: Format,
    /// `ver`, as written: `HTTP/1.0`
    pub version: String,
    /// `hdr`
    pub headers: Vec<(String, Format)>,
    /// `body` or `body-lf`
    pub body: Option<Format>,
}

/// The request of `option httpchk` without arguments.
impl Default for HttpRequest {
    fn default() -> Self {
        Self {
            method: "OPTIONS".to_owned(),
            uri: Format::literal("/"),
            version: "HTTP/1.0".to_owned(),
            headers: Vec::new(),
            body: None,
        }
    }
}

/// `expect`
#[derive(Clone, Debug, PartialEq)]
pub struct Expect {
    /// `!`
    pub negated: bool,
    /// The match and its pattern.
    pub pattern: Expected,
    /// `min-recv`
    pub min_recv: Option<usize>,
    /// `ok-status`, `error-status`, `tout-status`: words such as `L7OKC`.
    pub statuses: (Option<String>, Option<String>, Option<String>),
    /// `on-success`, `on-error`
    pub messages: (Option<Format>, Option<Format>),
    /// `status-code`
    pub code: Option<Expression>,
}

/// The match of an `expect` step.
#[derive(Clone, Debug, PartialEq)]
pub enum Expected {
    /// `status`: ranges.
    Status(Vec<(u16, u16)>),
    /// `rstatus`
    StatusRegex(sample::pattern::Regex),
    /// `string`, `binary`: the response contains these bytes.
    Contains(Vec<u8>),
    /// `string-lf`, `binary-lf` (`true`: hexadecimal)
    ContainsFormat(Format, bool),
    /// `rstring`, `rbinary` (`true`: over the hexadecimal form)
    Regex(sample::pattern::Regex, bool),
    /// `hdr`, `fhdr`: an ACL-like match on a header.
    Header {
        /// Matches the name.
        name: HeaderPattern,
        /// Matches the value; `None`: the header only has to be present.
        value: Option<HeaderPattern>,
        /// `fhdr`: match the whole value instead of its comma-separated elements.
        full: bool,
    },
}

/// A pattern for the name or value of a header.
#[derive(Clone, Debug)]
pub enum HeaderPattern {
    /// `name`, `value`
    Fixed(sample::pattern::Patterns),
    /// `name-lf`, `value-lf`: the match method, and a format that is evaluated at each check.
    Format(sample::pattern::Method, Format),
}

impl PartialEq for HeaderPattern {
    fn eq(&self, other: &Self) -> bool {
        let keys = |patterns: &sample::pattern::Patterns| {
            let entries = patterns.lists().flat_map(|list| list.entries());
            entries.map(|entry| entry.key.clone()).collect::<Vec<_>>()
        };
        match (self, other) {
            (Self::Fixed(a), Self::Fixed(b)) => a.method() == b.method() && keys(a) == keys(b),
            (Self::Format(a, one), Self::Format(b, two)) => a == b && one == two,
            _ => false,
        }
    }
}

/// When and how one server is checked.
#[derive(Clone, Debug)]
pub struct ServerCheck {
    /// `check`
    pub enabled: bool,
    /// `healthcheck`: the server's own check; `None`: the backend's check.
    pub section: Option<Arc<Checks>>,
    /// `inter`
    pub interval: Duration,
    /// `fastinter`; `None`: as `inter`.
    pub fast: Option<Duration>,
    /// `downinter`
    pub down: Option<Duration>,
    /// `rise`
    pub rise: u32,
    /// `fall`
    pub fall: u32,
    /// `port`
    pub port: Option<u16>,
    /// `addr`
    pub address: Option<IpAddr>,
    /// The configured `port` and `addr`, if a runtime command has changed them.
    pub configured_address: Option<(Option<u16>, Option<IpAddr>)>,
    /// `check-ssl`, `no-check-ssl`; `None`: same as traffic, unless `port` or `addr` is set.
    pub tls: Option<bool>,
    /// `check-sni`
    pub sni: Option<String>,
    /// `check-sni-auto`: without `check-sni` and a `connect` step, use the request's `Host` header as SNI.
    pub auto_sni: bool,
    /// `check-alpn`
    pub alpn: Vec<Vec<u8>>,
    /// `check-proto`; `None`: same as traffic.
    pub protocol: Option<String>,
    /// `check-send-proxy`; also set if traffic uses the PROXY protocol, unless `port` or `addr` is set.
    pub send_proxy: bool,
    /// `check-via-socks4`
    pub via_socks4: bool,
    /// `agent-check`
    pub agent: Option<Agent>,
}

impl ServerCheck {
    /// The settings that determine the result of a check, without its schedule.
    ///
    /// The pattern lists every field, so that a new field forces a decision here.
    pub fn probe_settings(&self) -> impl PartialEq {
        let Self {
            enabled,
            port,
            address,
            tls,
            sni,
            auto_sni,
            alpn,
            protocol,
            send_proxy,
            via_socks4,
            // Covered by `Proxy::checks_of`.
            section: _,
            interval: _,
            fast: _,
            down: _,
            rise: _,
            fall: _,
            configured_address: _,
            agent: _,
        } = self;
        (enabled, port, address, tls, sni, auto_sni, alpn, protocol, send_proxy, via_socks4)
    }
}

impl Default for ServerCheck {
    fn default() -> Self {
        Self {
            enabled: false,
            section: None,
            interval: Duration::from_secs(2),
            fast: None,
            down: None,
            rise: 2,
            fall: 3,
            port: None,
            address: None,
            configured_address: None,
            tls: None,
            sni: None,
            auto_sni: false,
            alpn: Vec::new(),
            protocol: None,
            send_proxy: false,
            via_socks4: false,
            agent: None,
        }
    }
}

/// `agent-check`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agent {
    /// `agent-port`, or else `port`
    pub port: u16,
    /// `agent-addr`, or else `addr`
    pub address: Option<IpAddr>,
    /// `agent-inter`
    pub interval: Duration,
    /// `agent-send`
    pub send: Option<String>,
}
