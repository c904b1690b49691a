//! Creates the sockets of probes: bound to an address, port or interface, marked, with a timeout.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Protocol, SockRef, Type};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::Instant;

use crate::deadline::within;
use crate::outcome::{Cause, Errno, Failure, Socket};
use crate::target::Target;

/// Connects within the target's timeout.
///
/// # Errors
/// Refused, reset, unreachable, timed out, or a local socket error.
pub async fn connect_tcp(target: &Target) -> Result<TcpStream, Failure> {
    connect_tcp_from(target, None, AfterConnect::Exchange, |_| Ok(())).await
}

/// Like [`connect_tcp`], from a network namespace. `bind` gets the socket just before it connects.
///
/// # Errors
/// As [`connect_tcp`], or the namespace does not exist.
pub async fn connect_tcp_from(
    target: &Target,
    namespace: Option<&str>,
    after_connect: AfterConnect,
    bind: impl FnOnce(&SockRef<'_>) -> io::Result<()>,
) -> Result<TcpStream, Failure> {
    let started = Instant::now();
    let fail = |cause: Cause| Failure::new(cause, target.to, started.elapsed());
    let socket = sys::netns::within(namespace, || Ok(begin_tcp(target, after_connect, bind)));
    let socket = socket.map_err(failed(Socket::Create)).and_then(|result| result).map_err(fail)?;
    let stream =
        TcpStream::from_std(socket.into()).map_err(|error| fail(failed(Socket::Create)(error)))?;
    // A socket becomes writable when the connection succeeds or fails.
    match within(target.timeout, stream.writable()).await {
        None => return Err(fail(Cause::Timeout { within: target.timeout })),
        Some(Err(error)) => return Err(fail(cause(&error, target.timeout))),
        Some(Ok(())) => {}
    }
    match stream.take_error() {
        Ok(None) => Ok(stream),
        Ok(Some(error)) | Err(error) => Err(fail(cause(&error, target.timeout))),
    }
}

/// What happens after connecting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterConnect {
    /// Data is exchanged.
    Exchange,
    /// It may be closed at once. After a reset the server program does not see the connection.
    Close,
}

/// Starts a non-blocking connect.
///
/// # Errors
/// An immediate network error, or the socket call that failed.
pub(crate) fn begin_tcp(
    target: &Target,
    after_connect: AfterConnect,
    bind: impl FnOnce(&SockRef<'_>) -> io::Result<()>,
) -> Result<socket2::Socket, Cause> {
    let kind = Type::STREAM.nonblocking().cloexec();
    let socket = socket2::Socket::new(Domain::for_address(target.to), kind, Some(Protocol::TCP))
        .map_err(failed(Socket::Create))?;
    if target.bind_address.is_some() {
        // Share source ports with connections to other servers: traffic may have used up all of them.
        let _ = setsockopt(&socket, sockopt::IpBindAddressNoPort, &true);
    }
    prepare(&SockRef::from(&socket), target)?;
    if target.bind_port.is_some() {
        // The port must be free for the next probe. A regular close would block it for a minute
        // (TIME_WAIT); a reset does not.
        sys::closing::set_abortive(&socket);
    } else if after_connect == AfterConnect::Close {
        // Delays the last ACK of the handshake, so that it is sent together with our FIN and saves
        // a packet. (A reset instead would abort the connection before the server accepts it.)
        // Failure does no harm.
        let _ = socket.set_tcp_quickack(false);
    }
    bind(&SockRef::from(&socket)).map_err(failed(Socket::Bind))?;
    match socket.connect(&target.to.into()) {
        Ok(()) => Ok(socket),
        Err(error) if error.raw_os_error() == Some(nix::errno::Errno::EINPROGRESS as i32) => {
            Ok(socket)
        }
        Err(error) => Err(cause(&error, target.timeout)),
    }
}

/// A connected UDP socket, which receives ICMP errors.
///
/// # Errors
/// No route, or a local socket error.
pub fn connect_udp(target: &Target) -> Result<UdpSocket, Failure> {
    let fail = |cause: Cause| Failure::new(cause, target.to, Duration::ZERO);
    let socket = datagram_socket(target, Type::DGRAM, Protocol::UDP).map_err(fail)?;
    socket.connect(&target.to.into()).map_err(|error| fail(Cause::of(&error)))?;
    UdpSocket::from_std(socket.into())
        .map_err(|error| fail(Cause::Socket { step: Socket::Create, error: Errno::of(&error) }))
}

/// The kernel gave up before our timeout (after fewer SYN retries): that is a timeout too.
pub(crate) fn cause(error: &io::Error, within: Duration) -> Cause {
    match error.kind() {
        io::ErrorKind::TimedOut => Cause::Timeout { within },
        _ => Cause::of(error),
    }
}

/// A non-blocking, unconnected datagram socket, prepared for the target.
pub(crate) fn datagram_socket(
    target: &Target,
    kind: Type,
    protocol: Protocol,
) -> Result<socket2::Socket, Cause> {
    let domain = Domain::for_address(target.to);
    let socket = socket2::Socket::new(domain, kind.nonblocking().cloexec(), Some(protocol))
        .map_err(failed(Socket::Create))?;
    // Without this option the kernel hides most ICMP errors, such as an unresolved neighbour.
    match target.to {
        SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4RecvErr, &true),
        SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvErr, &true),
    }
    .map_err(|errno| failed(Socket::Create)(errno.into()))?;
    prepare(&SockRef::from(&socket), target)?;
    Ok(socket)
}

/// Binds and marks the socket. The interface comes first, because the address is looked up on it.
fn prepare(socket: &SockRef<'_>, target: &Target) -> Result<(), Cause> {
    if let Some(interface) = &target.interface {
        socket.bind_device(Some(interface.as_bytes())).map_err(failed(Socket::Interface))?;
    }
    if let Some(mark) = target.mark {
        socket.set_mark(mark).map_err(failed(Socket::Mark))?;
    }
    if let Some(from) = bound(target) {
        if target.bind_port.is_some() {
            // The previous connection from this port may be in TIME_WAIT.
            socket.set_reuse_address(true).map_err(failed(Socket::Bind))?;
        }
        socket.bind(&from.into()).map_err(failed(Socket::Bind))?;
    }
    Ok(())
}

fn failed(step: Socket) -> impl FnOnce(io::Error) -> Cause {
    move |error| Cause::Socket { step, error: Errno::of(&error) }
}

/// The local address and port, if either is configured.
fn bound(target: &Target) -> Option<SocketAddr> {
    let any = match target.to {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    match (target.bind_address, target.bind_port) {
        (None, None) => None,
        (address, port) => Some(SocketAddr::new(address.unwrap_or(any), port.unwrap_or(0))),
    }
}
