//! Options and source addresses of sockets, as the configuration sets them.

use std::io;
use std::net::SocketAddr;
use std::sync::Once;
use std::sync::atomic::{AtomicU16, Ordering};

use haproxy_cfg::model::proxy::TcpProbes;
use haproxy_cfg::model::server::Source;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

/// The next port to use in a `source` range.
static NEXT_PORT: AtomicU16 = AtomicU16::new(0);
/// How many other ports of a range are tried, spread over all of it.
const PORT_TRIES: u16 = 256;

/// A non-blocking TCP socket with `TCP_NODELAY`. Where the kernel does not provide MPTCP, a multipath socket falls back to
/// plain TCP, as the protocol does with a peer that lacks it.
///
/// # Errors
/// Those of socket(2).
pub fn tcp_socket(address: SocketAddr, is_multipath: bool) -> io::Result<Socket> {
    static LOGGED: Once = Once::new();
    let new = |protocol| {
        let socket =
            Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), protocol)?;
        socket.set_tcp_nodelay(true).map(|()| socket)
    };
    if !is_multipath {
        return new(None);
    }
    new(Some(Protocol::MPTCP)).or_else(|error: io::Error| {
        let plain = new(None)?;
        LOGGED.call_once(|| {
            log::warn!("MPTCP is not available ({error}): using TCP. Check net.mptcp.enabled");
        });
        Ok(plain)
    })
}

/// Applies `cc`. As in HAProxy, an algorithm that the kernel refuses is not fatal.
pub fn set_congestion(socket: &SockRef<'_>, algorithm: &[u8]) -> Result<(), String> {
    socket.set_tcp_congestion(algorithm).map_err(|error| {
        let name = String::from_utf8_lossy(algorithm);
        format!("cannot use TCP congestion control '{name}' ({error}): see net.ipv4.tcp_allowed_congestion_control")
    })
}

/// Sets the TOS and the mark of a socket's packets. What the kernel refuses is ignored.
pub fn mark(socket: &socket2::SockRef<'_>, (tos, mark): (Option<u8>, Option<u32>)) {
    if let Some(tos) = tos {
        let _ = socket.set_tos_v4(tos.into());
        let _ = socket.set_tclass_v6(tos.into());
    }
    if let Some(mark) = mark {
        let _ = socket.set_mark(mark);
    }
}

/// Applies the TCP keepalive settings `clitcpka-…` and `srvtcpka-…`.
pub fn set_keepalive(socket: &socket2::SockRef<'_>, probes: &TcpProbes) -> io::Result<()> {
    let mut wanted = TcpKeepalive::new();
    if !probes.idle.is_zero() {
        wanted = wanted.with_time(probes.idle);
    }
    if !probes.interval.is_zero() {
        wanted = wanted.with_interval(probes.interval);
    }
    if probes.count > 0 {
        wanted = wanted.with_retries(probes.count);
    }
    socket.set_tcp_keepalive(&wanted)
}

/// Applies `source` to a connection that has no client. An address of another family than `to` is ignored.
pub fn bind_source(socket: &SockRef<'_>, source: &Source, to: SocketAddr) -> io::Result<()> {
    bind_device(socket, source.interface.as_deref());
    let Some(from) = source.address.filter(|from| from.is_ipv4() == to.is_ipv4()) else {
        return Ok(());
    };
    socket.set_reuse_address(true)?;
    bind(|from| socket.bind(&from.into()), from, source.last_port)
}

/// How many more ports of a range a connection may try.
pub struct PortTries {
    left: u16,
    step: u16,
}

impl PortTries {
    /// The tries for the range from the port of `from` to `last_port`.
    pub fn new(from: Option<SocketAddr>, last_port: Option<u16>) -> Self {
        let ports = from.zip(last_port).map_or(0, |(from, last)| last.saturating_sub(from.port()));
        // A stride that shares a divisor with the size of the range reaches only part of it, such as the even ports.
        // Round-robin over servers fills just such a part first.
        let all = ports.saturating_add(1);
        let reaches_all = |stride: u16| {
            !(2..=stride).any(|it| stride.is_multiple_of(it) && all.is_multiple_of(it))
        };
        // `bind` advances by one more.
        let step = (ports / PORT_TRIES..ports).find(|step| reaches_all(step + 1)).unwrap_or(0);
        Self { left: ports.min(PORT_TRIES), step }
    }

    /// Skips ahead after a port was in use. `false`: that was the last try.
    pub fn again(&mut self) -> bool {
        let Some(left) = self.left.checked_sub(1) else { return false };
        self.left = left;
        // Long-lived connections have neighbouring ports.
        NEXT_PORT.fetch_add(self.step, Ordering::Relaxed);
        true
    }
}

/// Binds a socket to its source address, with a port from the range if there is one.
pub fn bind(
    socket: impl Fn(SocketAddr) -> io::Result<()>,
    from: SocketAddr,
    last_port: Option<u16>,
) -> io::Result<()> {
    let Some(last) = last_port.filter(|last| *last > from.port()) else { return socket(from) };
    let ports = last - from.port() + 1;
    let mut bound = Ok(());
    for _ in 0..ports {
        let port = from.port() + NEXT_PORT.fetch_add(1, Ordering::Relaxed) % ports;
        bound = socket(SocketAddr::new(from.ip(), port));
        if !matches!(&bound, Err(error) if error.kind() == io::ErrorKind::AddrInUse) {
            break;
        }
    }
    bound
}

/// Applies `source … interface`. As in HAProxy, a missing interface is not fatal: the routing table is used.
pub fn bind_device(socket: &SockRef<'_>, interface: Option<&str>) {
    static LOGGED: Once = Once::new();
    let Some(interface) = interface else { return };
    if let Err(error) = socket.bind_device(Some(interface.as_bytes())) {
        LOGGED.call_once(|| {
            log::warn!(
                "cannot bind to interface '{interface}' of 'source' ({error}): using the routing table instead"
            );
        });
    }
}

/// How a rule ends a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disconnect {
    /// With a reset.
    Reset,
    /// Without a packet, so the peer keeps waiting.
    Silent,
    /// With a reset that has this TTL.
    ResetWithin(u8),
}
