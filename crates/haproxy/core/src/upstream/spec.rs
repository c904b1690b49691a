//! Builds the parameters of a server connection. An idle connection may serve a request only if its parameters match
//! the request's.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::bind::Verify;
use haproxy_cfg::model::proxy::{Dispatch, Mode};
use haproxy_cfg::model::server::{
    Address, Host, Port, ProxyProtocol, Server, UseSource, WebSocket,
};
use http::h2::Role;
use proxy_transport::mux;
use proxy_transport::proxy_protocol::{self, ClientInfo, TlsInfo};
use sample::{Found, Needs};
use x509::Certificate;

use super::fcgi::{self, StderrLogger};
use crate::pool::spec::{ConnectAddress, ConnectSpec, Protocol};
use crate::state::{ProxyState, ServerState};
use crate::txn::Transaction;

impl ConnectSpec {
    /// The parameters for this request. Without a server, the destination is the `dispatch` address, or the address
    /// that the client connected to.
    ///
    /// # Errors
    /// The server has no address yet, or its TLS settings are unusable.
    pub(crate) fn new(
        txn: &Transaction,
        back: &ProxyState,
        server: Option<&ServerState>,
    ) -> io::Result<Self> {
        let address = match (server, &back.config.dispatch) {
            (Some(server), _) => Some(&server.config.address),
            (None, Some(Dispatch::Address(address))) => Some(address),
            (None, _) => None,
        };
        let to = match address.and_then(|address| ConnectAddress::unix(&address.host)) {
            Some(unix) => unix,
            None => ConnectAddress::Ip(server_address(txn, server, address)?),
        };
        let tune = &txn.generation.config.global.tune;
        let options = &back.config.options;
        let mut spec = Self {
            owner: server.map_or_else(|| Arc::as_ptr(&back.back).addr(), owner),
            to,
            via: server.and_then(|server| server.config.socks4),
            from: None,
            last_port: None,
            buffers: (tune.server_receive, tune.server_send),
            timeout: txn.overrides.connect_timeout.map(Duration::from_millis),
            user_timeout: server.and_then(|server| server.config.user_timeout),
            probes: options.keep_alive_server.then_some(options.probes_server),
            transparent: false,
            interface: None,
            namespace: server.and_then(|server| namespace(txn, server)),
            tls: None,
            name: None,
            pool_name: None,
            marks: txn.overrides.server_marks,
            header: Vec::new(),
            hello: None,
            protocol: Protocol::Plain,
            stderr: None,
            captures_handshake: txn.generation.config.needs.contains(Needs::KEYS),
            records_source: txn.generation.config.needs.contains(Needs::SERVER_SOURCE),
            speaks_first: txn.record.http,
            generation_id: txn.generation.id,
        };
        let own = server.and_then(|server| server.config.source.as_ref());
        if let Some(source) = own.or(back.config.source.as_ref()) {
            let is_ipv6 = matches!(spec.to, ConnectAddress::Ip(SocketAddr::V6(_)));
            // The fallback for a client without an address.
            let ours = source.address.map(|ours| match is_ipv6 {
                _ if ours.is_ipv6() == is_ipv6 => SocketAddr::new(ours.ip(), 0),
                true => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
                false => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            });
            spec.interface.clone_from(&source.interface);
            spec.last_port = source.last_port.filter(|_| source.usesrc.is_none());
            spec.transparent = source.usesrc.is_some();
            spec.from = match &source.usesrc {
                None => source.address,
                Some(how) => from_client(txn, how, is_ipv6).or(ours),
            };
        }
        let Some(server) = server else { return Ok(spec) };
        if let Some(tls) = &server.tls {
            spec.tls = Some(tls.clone().map_err(io::Error::other)?);
            let settings = server.config.tls.as_ref();
            let is_named = back.config.mode == Mode::Http && !txn.is_subrequest;
            let host = server.config.auto_sni.as_ref().filter(|_| is_named);
            let sni = settings.and_then(|tls| tls.sni.as_ref()).or(host);
            spec.name = sni.and_then(|sni| match sni.eval(&txn.plain_inputs()) {
                Found::Value(value) => {
                    // Invalid UTF-8 still yields a name, but one that matches no server.
                    let mut name = String::from_utf8_lossy(&value.into_bytes()).into_owned();
                    // `Host` may include a port, with which the TLS library would send no SNI at all. Servers use only
                    // the host.
                    if let Some((host, port)) = name.split_once(':')
                        && port.parse::<u16>().is_ok()
                        && settings.is_some_and(|tls| tls.verify == Verify::None)
                    {
                        name.truncate(host.len());
                    }
                    Some(name).filter(|name| !name.is_empty())
                }
                _ => None,
            });
        }
        if let Some(name) = &server.config.pool_name {
            spec.pool_name =
                name.eval(&txn.plain_inputs()).value().map(|it| it.into_bytes().into_owned());
        }
        if let Some(protocol) = &server.config.send_proxy {
            spec.header = proxy_header(txn, protocol)?;
        }
        if server.config.protocol.as_deref() == Some("fcgi") {
            let missing = || io::Error::other("the backend has no FastCGI application");
            let application = back.config.application.as_ref().ok_or_else(missing)?;
            spec.protocol = Protocol::FastCgi(fcgi::settings(application, tune));
            spec.stderr =
                StderrLogger::new(application, &txn.generation).map(|it| Arc::new(it) as _);
        } else if txn.record.http {
            spec.choose_protocol(txn, &server.config);
        }
        Ok(spec)
    }

    /// Chooses the HTTP version by `proto`, `alpn` and `ws`. A WebSocket upgrade may use another version.
    fn choose_protocol(&mut self, txn: &Transaction, server: &Server) {
        if server.protocol.is_none() && server.tls.is_none() && server.websocket.is_none() {
            return;
        }
        let settings = mux::settings(&txn.generation.config.global.tune, Role::Client);
        let alpn = server.tls.as_ref().map_or(&[][..], |tls| &tls.alpn);
        let knows = |name: &[u8]| alpn.iter().any(|known| known == name);
        self.protocol = match server.protocol.as_deref() {
            Some("h2") => Protocol::Http2(settings),
            None if knows(b"h2") => Protocol::Negotiated(settings),
            _ => Protocol::Plain,
        };
        let websocket = |value: &[u8]| value.eq_ignore_ascii_case(b"websocket");
        if !txn.request.get(b"upgrade").is_some_and(websocket) {
            return;
        }
        let only: &[u8] = match server.websocket {
            Some(WebSocket::Http1) => b"http/1.1",
            Some(WebSocket::Http2) => b"h2",
            None if matches!(self.protocol, Protocol::Negotiated(_)) && knows(b"http/1.1") => {
                b"http/1.1"
            }
            None => return,
        };
        self.protocol = if only == b"h2" { Protocol::Http2(settings) } else { Protocol::Plain };
        if let Some(tls) = self.tls.as_mut().filter(|_| !alpn.is_empty()) {
            *tls = tls.offering(vec![only.to_vec()]);
        }
    }

    /// Whether the connection goes to this server.
    pub(crate) fn is_of(&self, server: &ServerState) -> bool {
        self.owner == owner(server)
    }
}

/// `namespace`. `*` means the one in the client's PROXY header, but only if the configuration names it too: the sender
/// must not choose an arbitrary file.
fn namespace(txn: &Transaction, server: &ServerState) -> Option<String> {
    match server.config.namespace.as_deref()? {
        "*" => {
            let named = txn.client.origin.as_ref()?.namespace.clone();
            named.filter(|name| sys::netns::is_kept(name))
        }
        name => Some(name.to_owned()),
    }
}

/// The identity of a server for its connections. It survives a reload if the idle connections do.
fn owner(server: &ServerState) -> usize {
    Arc::as_ptr(&server.idle).addr()
}

/// The address of the server for this client.
fn server_address(
    txn: &Transaction,
    server: Option<&ServerState>,
    address: Option<&Address>,
) -> io::Result<SocketAddr> {
    let destination = txn.client.destination;
    let missing =
        || io::Error::new(io::ErrorKind::AddrNotAvailable, "the server has no address yet");
    let now = server.and_then(ServerState::address);
    let Some(address) = address else { return now.or(destination).ok_or_else(missing) };
    let ip = match (&address.host, now) {
        (Host::OriginalDestination, None) => destination.ok_or_else(missing)?.ip(),
        (_, Some(now)) if now.ip().is_unspecified() => destination.ok_or_else(missing)?.ip(),
        (_, Some(now)) => now.ip(),
        (Host::Ip(ip), None) => *ip,
        // Only for `dispatch`. A server's address from startup may belong to another machine by now.
        (Host::Name(_, Some(ip)), None) if server.is_none() => *ip,
        _ => return Err(missing()),
    };
    let port = match address.port {
        Port::Fixed(port) => now.map_or(port, |now| now.port()),
        // DNS records may provide a port.
        Port::Offset(_) => now.map_or(0, |now| now.port()),
    };
    let offset = if let Port::Offset(offset) = address.port { offset } else { 0 };
    let port = match port {
        // The port that the client connected to, plus the offset.
        0 => u16::try_from(i32::from(destination.ok_or_else(missing)?.port()) + offset)
            .map_err(|_| missing())?,
        port => port,
    };
    Ok(SocketAddr::new(ip, port))
}

/// The source address for `usesrc`. `is_ipv6`: the server has an IPv6 address.
fn from_client(txn: &Transaction, how: &UseSource, is_ipv6: bool) -> Option<SocketAddr> {
    match how {
        UseSource::Client => txn.client.source,
        UseSource::ClientIp => txn.client.source.map(|from| SocketAddr::new(from.ip(), 0)),
        UseSource::Address(address) => Some(*address),
        UseSource::Header(name, occurrence) => {
            header_address(txn, name, *occurrence).filter(|it| it.is_ipv6() == is_ipv6)
        }
    }
}

/// `usesrc hdr_ip(name, occurrence)`: counted from the first (1) or the last (−1) value.
fn header_address(txn: &Transaction, name: &str, occurrence: i32) -> Option<SocketAddr> {
    let values: Vec<_> = txn
        .request
        .all(name.as_bytes())
        .flat_map(|value| value.split(|&byte| byte == b','))
        .map(<[u8]>::trim_ascii)
        .collect();
    let at = if occurrence < 0 {
        values.len().checked_sub(occurrence.unsigned_abs() as usize)?
    } else {
        (occurrence as usize).saturating_sub(1)
    };
    let ip = sample::whole_address(values.get(at)?)?;
    Some(SocketAddr::new(ip.to_canonical(), 0))
}

/// `set-proxy-v2-tlv-fmt`: kinds and values.
///
/// # Errors
/// They do not fit into a header.
pub fn proxy_values(txn: &Transaction, protocol: &ProxyProtocol) -> io::Result<Vec<(u8, Vec<u8>)>> {
    let values = protocol.values.iter().map(|(kind, format)| {
        let mut value = Vec::new();
        format.render(&txn.plain_inputs(), &mut value);
        (*kind, value)
    });
    let values: Vec<_> = values.collect();
    if values.iter().map(|(_, value)| 3 + value.len()).sum::<usize>()
        > proxy_protocol::MAX_TLV_BYTES
    {
        return Err(io::Error::other("the values of set-proxy-v2-tlv-fmt are too long"));
    }
    Ok(values)
}

/// The PROXY header that describes this client to a server.
fn proxy_header(txn: &Transaction, protocol: &ProxyProtocol) -> io::Result<Vec<u8>> {
    let values = proxy_values(txn, protocol)?;
    let wants = |option: &str| protocol.options.iter().any(|it| it == option);
    let tls = txn.client.tls.as_ref();
    let id = if wants("unique-id") { txn.plain_inputs().unique_id() } else { None };
    let wants_tls = ["ssl", "cert-cn", "cert-key", "cert-sig", "ssl-cipher"].into_iter().any(wants);
    let theirs = tls.and_then(|tls| Certificate::parse(tls.peer.first()?));
    let ours = tls.filter(|_| wants("cert-key") || wants("cert-sig"));
    let ours = ours.and_then(|tls| Certificate::parse(&tls.own));
    let key = ours.as_ref().filter(|_| wants("cert-key")).and_then(Certificate::key_size);
    let tls_info = TlsInfo {
        version: tls.map(|tls| tls.version),
        certified: theirs.is_some(),
        resumed: tls.is_some_and(|tls| tls.resumed),
        verify_result: tls.map_or(0, |tls| tls.verified.last),
        name: theirs
            .as_ref()
            .filter(|_| wants("cert-cn"))
            .and_then(|it| it.subject.entry(b"CN", 1)),
        key: key.as_deref(),
        signature: ours.as_ref().filter(|_| wants("cert-sig")).map(|it| it.signature),
        cipher: tls.filter(|_| wants("ssl-cipher")).map(|tls| &*tls.cipher),
    };
    // The name from an incoming PROXY header takes precedence over SNI.
    let forwarded = txn.client.origin.as_ref().and_then(|origin| origin.authority.as_deref());
    let authority = forwarded.or_else(|| Some(tls?.sni.as_ref()?.as_bytes()));
    let info = ClientInfo {
        addresses: txn.client.source.zip(txn.client.destination),
        tls: wants_tls.then_some(tls_info),
        checksum: wants("crc32c"),
        namespace: txn.client.origin.as_ref().and_then(|origin| origin.namespace.as_deref()),
        alpn: tls.and_then(|tls| tls.alpn.as_deref()),
        authority: authority.filter(|_| wants("authority")),
        unique_id: id.as_deref(),
        values: &values,
    };
    Ok(encode_header(&info, protocol))
}

/// The PROXY header of a connection that serves all clients, and so names none.
pub fn header_without_client(protocol: &ProxyProtocol) -> Vec<u8> {
    encode_header(&ClientInfo::default(), protocol)
}

fn encode_header(info: &ClientInfo<'_>, protocol: &ProxyProtocol) -> Vec<u8> {
    let mut header = Vec::new();
    match protocol.version {
        1 => proxy_protocol::write_text(info, &mut header),
        _ => proxy_protocol::write_binary(info, &mut header),
    }
    header
}
