//! The connection of a check: its deadline, destination and input.

use std::ffi::OsStr;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::check::{Agent, Connect};
use haproxy_cfg::model::fcgi::Application;
use haproxy_cfg::model::proxy::TcpProbes;
use haproxy_cfg::model::server::Source;
use http::Head;
use http::h1::{self, Limits};
use http::h2::Role;
use probe::{AfterConnect, Cause, Errno, Target};
use proxy_core::pool::spec::{ConnectAddress, Protocol};
use proxy_core::upstream::spec::proxy_values;
use proxy_core::upstream::{fcgi, multiplexed};
use proxy_io::buffer::Buffer;
use proxy_io::clock::{self, Millis};
use proxy_io::reserve::is_exhausted;
use proxy_io::simulation;
use proxy_io::socket::Socket;
use proxy_io::timer::{Timer, timeout};
use proxy_select::health::{Status, Verdict};
use proxy_transport::mux::{self, Codec};
use proxy_transport::proxy_protocol::{ClientInfo, write_binary, write_text};
use proxy_transport::side::Side;
use proxy_transport::sockopt::{PortTries, bind};
use proxy_transport::socks;
use proxy_transport::tls::{Attempt, Connector};
use proxy_transport::transport::Transport;
use socket2::SockRef;

use super::subject::{Subject, no_address, postponed};

/// The deadline for each connection of a check. `timeout check` restarts once the connection is established.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    until: Millis,
    connect: Duration,
    read: Option<Duration>,
    /// Whether `timeout check` may shorten the deadline. HAProxy 2.6.12 enforces that only by chance, so files written
    /// for it may have a timeout that their servers do not meet.
    is_strict: bool,
}

impl Deadline {
    /// A deadline that starts now.
    pub(super) fn new(subject: &Subject, interval: Duration) -> Self {
        let timeouts = &subject.proxy.config.timeouts;
        let read = timeouts.check;
        let connect = timeouts.connect.filter(|_| read.is_some()).unwrap_or(interval).min(interval);
        let is_strict =
            subject.generation.config.global.version.has(haproxy_cfg::Change::ShortCheckTimeout);
        Self { until: clock::after(connect), connect, read, is_strict }
    }

    fn connecting(&mut self) {
        self.until = self.until.max(clock::after(self.connect));
    }

    fn connected(&mut self) {
        if let Some(read) = self.read {
            self.until = self.until.max(clock::after(read));
        }
    }

    /// Called when the handshakes are complete too.
    fn ready(&mut self) {
        match self.read {
            Some(read) if self.is_strict => self.until = clock::after(read),
            _ => self.connected(),
        }
    }

    /// Waits for `future`. On timeout the verdict has `timeout_status`.
    pub(super) async fn wait<T>(
        &self,
        timeout_status: Status,
        future: impl Future<Output = T>,
    ) -> Result<T, Verdict> {
        <Timer>::default()
            .within(self.until, future)
            .await
            .map_err(|_| Verdict::new(timeout_status))
    }

    /// The remaining time.
    pub(super) fn left(&self) -> Duration {
        Duration::from_millis(self.until.saturating_sub(clock::tick()))
    }
}

/// Where a check connects to, and how.
#[derive(Debug)]
pub(super) struct ConnectSpec<'a> {
    to: ConnectAddress,
    /// `source`
    source: Option<&'a Source>,
    /// `tcp-ut`
    user_timeout: Option<Duration>,
    /// `option srvtcpka`
    probes: Option<TcpProbes>,
    /// The server's `namespace`.
    namespace: Option<&'a str>,
    /// `socks4`: the proxy to connect through.
    socks4: Option<SocketAddr>,
    /// The version of the PROXY header.
    proxy_version: Option<u8>,
    /// `set-proxy-v2-tlv-fmt`: a server may reject connections without these TLVs.
    proxy_tlvs: Vec<(u8, Vec<u8>)>,
    /// `pp2-never-send-local`: the PROXY header presents the check as a client.
    as_client: bool,
    /// See [`haproxy_cfg::Change::ErrnoInChecks`].
    names_errno: bool,
    tls: Option<Tls<'a>>,
    protocol: Protocol,
    /// The application to request if the protocol is FastCGI.
    application: Option<&'a Arc<Application>>,
}

#[derive(Debug)]
struct Tls<'a> {
    config: Arc<Connector>,
    name: Option<&'a str>,
}

impl<'a> ConnectSpec<'a> {
    /// Combines the server line with a `connect` line and its port. Without `default` that line may address another
    /// service, to which `check-sni` and `check-proto` do not apply. Fails if the server has no address yet or its TLS
    /// settings are unusable.
    pub(super) fn new(
        subject: &'a Subject,
        line: Option<&'a Connect>,
        (port, http): (Option<u16>, bool),
    ) -> Result<Self, Verdict> {
        let server = &*subject.server.config;
        let check = &server.check;
        let default = line.is_none_or(|line| line.default);
        let known = subject.server.address_without_client();
        let own = line.and_then(|line| line.address);
        let port = port.or(own.map(|it| it.port()).filter(|port| *port > 0));
        let to = match (
            ConnectAddress::unix(&server.address.host),
            own.map(|it| it.ip()).or(check.address),
        ) {
            (Some(unix), None) => unix,
            (_, address) => {
                let ip = address.or(known.map(|it| it.ip())).ok_or_else(no_address)?;
                let port = port.or(check.port).or(known.map(|it| it.port()));
                let port = port.filter(|port| *port != 0).ok_or_else(no_address)?;
                ConnectAddress::Ip(SocketAddr::new(ip, port))
            }
        };
        let tls = line.is_some_and(|line| line.tls) || (default && server.checks_use_tls());
        let version = server.send_proxy.as_ref().map_or(1, |it| it.version);
        let proxy_version =
            line.is_some_and(|line| line.send_proxy) || (default && check.send_proxy);
        let proxy_tlvs =
            match server.send_proxy.as_ref().filter(|it| proxy_version && !it.values.is_empty()) {
                Some(protocol) => {
                    proxy_values(&super::script::transaction(subject, http), protocol)
                        .map_err(|error| Verdict::error(Status::SocketError, &error))?
                }
                None => Vec::new(),
            };
        let proxy_version = proxy_version.then_some(version);
        let through = line.is_some_and(|line| line.via_socks4) || (default && check.via_socks4);
        let socks4 = server.socks4.filter(|_| through);
        let own = line.and_then(|line| line.protocol.as_ref());
        let configured = check.protocol.as_ref().or(server.protocol.as_ref()).filter(|_| default);
        let application = subject.proxy.config.application.as_ref();
        let tune = &subject.generation.config.global.tune;
        let settings = mux::settings(tune, Role::Client);
        let protocol = match own.or(configured).map(String::as_str) {
            _ if !http => Protocol::Plain,
            Some("fcgi") if application.is_some() => Protocol::FastCgi(http::fcgi::Settings {
                head: fcgi::limits(tune),
                ..Default::default()
            }),
            None => Protocol::Negotiated(settings),
            Some("h2") => Protocol::Http2(settings),
            Some(_) => Protocol::Plain,
        };
        // A server may require the ALPN protocols of traffic. An HTTP/1 check offers only those that it can speak.
        let supports_traffic_alpn = match protocol {
            Protocol::Http2(_) => true,
            Protocol::Negotiated(_) => {
                subject.generation.config.global.version.has(haproxy_cfg::Change::CheckAlpn)
            }
            _ => !http,
        };
        let of_traffic =
            server.tls.iter().filter(|_| check.alpn.is_empty()).flat_map(|tls| &tls.alpn);
        let inherited: Vec<Vec<u8>> = of_traffic
            .filter(|name| supports_traffic_alpn || name.starts_with(b"http/1."))
            .cloned()
            .collect();
        let alpn = line.map(|line| line.alpn.as_slice()).filter(|it| !it.is_empty());
        let alpn = alpn.or(Some(inherited.as_slice()));
        let name = check.sni.as_deref().filter(|_| default);
        let tls = match tls {
            true => Some(Tls {
                config: subject.tls(alpn)?,
                name: line.and_then(|line| line.sni.as_deref()).or(name),
            }),
            false => None,
        };
        Ok(Self {
            socks4,
            proxy_version,
            proxy_tlvs,
            tls,
            protocol,
            application,
            ..Self::plain(subject, to)
        })
    }

    /// Sets the SNI, unless there is one already.
    pub(super) fn with_default_sni(self, name: Option<&'a str>) -> Self {
        let tls = self.tls.map(|tls| Tls { name: tls.name.or(name), ..tls });
        Self { tls, ..self }
    }

    /// The spec for connecting to the server's agent.
    pub(super) fn to_agent(subject: &'a Subject, agent: &Agent) -> Result<Self, Verdict> {
        let ip = agent
            .address
            .or(subject.server.address_without_client().map(|it| it.ip()))
            .ok_or_else(no_address)?;
        let server = &*subject.server.config;
        let socks4 = server.socks4.filter(|_| server.check.via_socks4);
        Ok(Self { socks4, ..Self::plain(subject, ConnectAddress::Ip((ip, agent.port).into())) })
    }

    /// A spec with the server's source settings, without TLS or PROXY header.
    fn plain(subject: &'a Subject, to: ConnectAddress) -> Self {
        let (options, global) = (&subject.proxy.config.options, &subject.generation.config.global);
        Self {
            to,
            source: subject.source(),
            user_timeout: subject.server.config.user_timeout,
            probes: options.keep_alive_server.then_some(options.probes_server),
            namespace: subject.namespace(),
            socks4: None,
            proxy_version: None,
            proxy_tlvs: Vec::new(),
            as_client: global.pp2_never_send_local,
            names_errno: global.version.has(haproxy_cfg::Change::ErrnoInChecks),
            tls: None,
            protocol: Protocol::Plain,
            application: None,
        }
    }
}

/// An established check connection.
#[derive(Debug)]
pub(super) struct CheckConnection {
    transport: Transport,
    /// The bytes received since [`Self::send`].
    pub(super) input: Buffer,
    /// The input has ended.
    pub(super) ended: bool,
    /// Whether it uses TLS.
    pub(super) secure: bool,
    /// The application to request if the protocol is FastCGI.
    application: Option<Arc<Application>>,
    /// The remote address.
    pub(super) server: Option<SocketAddr>,
    /// It uses a `source` port that the next step and traffic need. Only a reset frees that at once.
    must_reset: bool,
}

impl CheckConnection {
    /// Connects, sends the PROXY header and performs the TLS handshake. The connection ends with a reset unless
    /// `graceful_close` is set.
    pub(super) async fn open(
        spec: &ConnectSpec<'_>,
        graceful_close: bool,
        deadline: &mut Deadline,
    ) -> Result<Self, Verdict> {
        let mut attempt = Attempt::default();
        loop {
            let opened = Self::open_once(spec, graceful_close, deadline, &mut attempt).await;
            if !attempt.is_retry_due() {
                return opened;
            }
        }
    }

    async fn open_once(
        spec: &ConnectSpec<'_>,
        graceful_close: bool,
        deadline: &mut Deadline,
        attempt: &mut Attempt,
    ) -> Result<Self, Verdict> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::TimedOut => Verdict::new(Status::L4Timeout),
            _ if is_exhausted(&error) => postponed(Errno::of(&error).to_string()),
            _ => Verdict::error(Status::L4Connection, &error),
        };
        deadline.connecting();
        let socket = match &spec.to {
            ConnectAddress::Ip(to) => {
                let next = spec.socks4.unwrap_or(*to);
                let mut socket = connect(next, spec, deadline.left()).await?;
                if spec.socks4.is_some() {
                    let request = socks::connect(&mut socket, *to);
                    deadline.wait(Status::L4Timeout, request).await?.map_err(failed)?;
                }
                socket
            }
            ConnectAddress::Unix(path) => {
                let path = OsStr::from_bytes(path);
                deadline
                    .wait(Status::L4Timeout, Socket::connect_unix(path))
                    .await?
                    .map_err(failed)?
            }
        };
        deadline.connected();
        if !graceful_close && let Some(options) = socket.options() {
            // A reset frees the server's port and ours at once.
            sys::closing::set_abortive(&*options);
        }
        // Otherwise a segment would wait for the ACK of the previous one, and a reset would drop it.
        let _ = socket.options().map(|options| options.set_tcp_nodelay(true));
        let mut plain = Transport::Plain(socket);
        if let Some(version) = spec.proxy_version {
            let header = proxy_header(version, spec, &plain);
            let sent = deadline.wait(Status::L4Timeout, plain.send(&header)).await?;
            sent.map_err(|error| Verdict::error(Status::SocketError, &error))?;
        }
        let secure = spec.tls.is_some();
        let mut negotiated_h2 = false;
        let transport = match (&spec.tls, plain) {
            (Some(tls), Transport::Plain(socket)) => {
                let handshake = Transport::connect_tls(&tls.config, tls.name, socket, attempt);
                let failed = |error: std::io::Error| {
                    use std::io::ErrorKind::{ConnectionReset, UnexpectedEof};
                    Verdict::new(Status::L6Response).info(match error.kind() {
                        UnexpectedEof | ConnectionReset => {
                            "Connection closed during SSL handshake".to_owned()
                        }
                        _ => format!(
                            "SSL handshake failure ({})",
                            proxy_transport::tls::describe_server_error(&error)
                        ),
                    })
                };
                let made = deadline.wait(Status::L6Timeout, handshake).await?.map_err(failed)?;
                negotiated_h2 = made.1.alpn.as_deref() == Some(b"h2");
                made.0
            }
            (_, plain) => plain,
        };
        deadline.ready();
        let multiplex = |transport, codec| {
            let ending = multiplexed::ClosePolicy { timeout: 0, graceful: graceful_close };
            Transport::Multiplexed(Box::new(multiplexed::start(
                proxy_transport::driver::Driver::to_server(Side::new(transport), codec),
                None,
                ending,
            )))
        };
        let transport = match spec.protocol {
            Protocol::Http2(settings) => multiplex(transport, Codec::http2(settings)),
            Protocol::Negotiated(settings) if negotiated_h2 => {
                multiplex(transport, Codec::http2(settings))
            }
            Protocol::FastCgi(settings) => {
                multiplex(transport, Codec::FastCgi(http::fcgi::Connection::new(settings), None))
            }
            _ => transport,
        };
        let application = spec.application.cloned();
        let server = spec.to.ip();
        let from = spec.source.and_then(|source| source.address);
        let must_reset = !graceful_close && from.is_some_and(|from| from.port() != 0);
        let input = Buffer::default();
        Ok(Self { transport, input, ended: false, secure, application, server, must_reset })
    }

    /// Whether the protocol is HTTP/2 or FastCGI.
    pub(super) fn is_multiplexed(&self) -> bool {
        matches!(self.transport, Transport::Multiplexed(_))
    }

    /// Discards earlier input and sends `bytes`.
    pub(super) async fn send(&mut self, bytes: &[u8], deadline: &Deadline) -> Result<(), Verdict> {
        self.input.clear();
        let mut rest = bytes;
        if let Transport::Multiplexed(stream) = &mut self.transport {
            let greeted = poll_fn(|context| stream.poll_peer_settings(context));
            deadline.wait(Status::L7Timeout, greeted).await?;
            let mut head = Head::default();
            let limits = Limits { head: usize::MAX, headers: usize::MAX };
            // Only a valid request can be translated to HTTP/2.
            let Ok(Some(parsed)) = h1::parse_request(bytes, &mut head, &limits, true) else {
                return Err(
                    Verdict::new(Status::SocketError).info("the check's request is not valid HTTP")
                );
            };
            rest = &bytes[parsed.length..];
            match self.application.as_ref().filter(|_| stream.is_fastcgi()) {
                Some(application) => {
                    let request =
                        fcgi::check_parameters(application, self.server, &head, rest.len() as u64);
                    let failed = || {
                        Verdict::new(Status::SocketError).info("cannot build the FastCGI request")
                    };
                    let request = request.ok_or_else(failed)?;
                    stream.send_fastcgi_request(&request, head.method() == b"HEAD", parsed.framing);
                }
                None => stream.send_head(&head, parsed.framing),
            }
        }
        let sent = deadline.wait(Status::L7Timeout, self.transport.send(rest)).await?;
        sent.map_err(|error| Verdict::error(Status::SocketError, &error))
    }

    /// Waits for more bytes, or for the end.
    pub(super) async fn receive(
        &mut self,
        timeout_status: Status,
        deadline: &Deadline,
    ) -> Result<(), Verdict> {
        let before = self.input.bytes().len();
        // The server application sees the connection only after our next packet, and may have to send first.
        let _ = self.transport.options().map(|options| options.set_tcp_quickack(true));
        if let Transport::Multiplexed(stream) = &mut self.transport
            && (before == 0 || !stream.is_answered())
        {
            let _ =
                deadline.wait(timeout_status, poll_fn(|context| stream.poll_head(context))).await?;
            stream.head_to_http1();
        }
        match deadline.wait(timeout_status, self.input.fill(&mut self.transport)).await? {
            Ok(0) => self.ended = true,
            Ok(_) => {}
            // An error after some data counts as the end of the response.
            Err(_) if before > 0 => self.ended = true,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => self.ended = true,
            Err(error) => return Err(Verdict::error(Status::SocketError, &error)),
        }
        Ok(())
    }

    /// Closes gracefully, unless the source port must be freed by a reset.
    pub(super) async fn close(mut self) {
        if self.must_reset {
            return;
        }
        if let Some(options) = self.transport.options() {
            sys::closing::set_graceful(&*options);
        }
        let _ = timeout(Duration::from_millis(100), self.transport.close()).await;
    }
}

async fn connect(
    to: SocketAddr,
    spec: &ConnectSpec<'_>,
    time_limit: Duration,
) -> Result<Socket, Verdict> {
    if let Some(made) = simulation::connect(to) {
        return made.map_err(|_| connect_verdict(Cause::Refused, spec));
    }
    let source = spec.source;
    // A source address of the other family fails as it does for traffic, unless traffic uses the clients' addresses.
    let from = source.and_then(|source| {
        source.address.filter(|from| source.usesrc.is_none() || from.is_ipv4() == to.is_ipv4())
    });
    let mut target = Target {
        interface: source.and_then(|source| source.interface.as_deref()).map(Into::into),
        timeout: time_limit,
        ..Target::new(to)
    };
    let last_port = source.and_then(|source| source.last_port);
    let mut with_port = from.filter(|from| from.port() != 0);
    let mut tries = PortTries::new(with_port, last_port);
    let failure = loop {
        target.bind_address = from.filter(|_| with_port.is_none()).map(|from| from.ip());
        let prepare = move |socket: &SockRef<'_>| -> io::Result<()> {
            if spec.user_timeout.is_some() {
                let _ = socket.set_tcp_user_timeout(spec.user_timeout);
            }
            if let Some(probes) = &spec.probes {
                let _ = proxy_transport::sockopt::set_keepalive(socket, probes);
            }
            let Some(from) = with_port else { return Ok(()) };
            socket.set_reuse_address(true)?;
            bind(|from| socket.bind(&from.into()), from, last_port)
        };
        match probe::connect_tcp_from(&target, spec.namespace, AfterConnect::Close, prepare).await {
            Ok(stream) => return Ok(stream.into()),
            // Traffic also ignores a missing interface.
            Err(failure) if is_missing_interface(&failure.cause) => target.interface = None,
            Err(failure) if with_port.is_some() && is_port_taken(&failure.cause) => {
                // Traffic may be using all source ports, which says nothing about the server.
                if !tries.again() {
                    with_port = None;
                }
            }
            Err(failure) => break failure,
        }
    };
    Err(connect_verdict(failure.cause, spec))
}

fn connect_verdict(cause: Cause, spec: &ConnectSpec<'_>) -> Verdict {
    let problem = |info: &str| Verdict::new(Status::L4Connection).info(info);
    match cause {
        Cause::Timeout { .. } => Verdict::new(Status::L4Timeout),
        Cause::Refused if spec.names_errno => {
            problem("ECONNREFUSED returned by OS (Connection refused)")
        }
        Cause::Refused => Verdict::refused(),
        Cause::Reset => problem("Connection reset by peer"),
        Cause::Unreachable(errno) => {
            // A missing route is reported by the local system; the other errors come from the network.
            match errno.0 {
                nix::libc::ENETUNREACH => problem(&format!("General socket error ({errno})")),
                _ => problem(&errno.to_string()),
            }
        }
        cause @ Cause::Socket { error, .. }
            if is_exhausted(&io::Error::from_raw_os_error(error.0)) =>
        {
            postponed(cause.to_string())
        }
        cause => Verdict::new(Status::SocketError).info(cause.to_string()),
    }
}

fn is_port_taken(cause: &Cause) -> bool {
    let Cause::Socket { step: probe::Socket::Connect, error } = cause else { return false };
    error.0 == nix::libc::EADDRNOTAVAIL
}

fn is_missing_interface(cause: &Cause) -> bool {
    matches!(cause, Cause::Socket { step: probe::Socket::Interface, .. })
}

/// Builds the PROXY header. Version 1 carries our own address; version 2 marks the connection as LOCAL.
fn proxy_header(version: u8, spec: &ConnectSpec<'_>, stream: &Transport) -> Vec<u8> {
    let address = |found: io::Result<socket2::SockAddr>| found.ok()?.as_socket();
    let addresses = stream
        .options()
        .filter(|_| version == 1 || spec.as_client)
        .and_then(|options| address(options.local_addr()).zip(address(options.peer_addr())));
    let mut header = Vec::with_capacity(108);
    let write = if version == 2 { write_binary } else { write_text };
    write(
        &ClientInfo { addresses, values: &spec.proxy_tlvs, ..ClientInfo::default() },
        &mut header,
    );
    header
}
