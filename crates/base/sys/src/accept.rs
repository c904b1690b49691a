//! Accepts connections with one system call: the standard library needs another one to make them
//! non-blocking.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd as _, FromRawFd as _};

use socket2::{Domain, SockAddr, Socket, Type};

use crate::ffi;

/// The listen backlog, the same as in the standard library.
const BACKLOG: i32 = 128;

/// Listens at an address that this machine does not have yet.
///
/// # Errors
/// The port is in use.
pub fn listen_nonlocal(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Frees the port of a listening socket, also if other processes hold the socket.
///
/// # Errors
/// The socket is not listening.
pub fn stop_listening(listener: impl AsFd) -> io::Result<()> {
    socket2::SockRef::from(&listener).shutdown(std::net::Shutdown::Read)
}

/// Listens on a socket that may have listened before.
///
/// A socket that was destroyed externally (`ss -K -a`) is marked as shut down, and each accepted connection would
/// inherit that mark. The kernel clears it only when the socket stops listening.
pub fn listen_again(socket: &Socket, backlog: i32) -> io::Result<()> {
    if is_shut_down(socket) {
        socket.listen(backlog)?;
        stop_listening(socket)?;
    }
    socket.listen(backlog)
}

fn is_shut_down(socket: &Socket) -> bool {
    let mut polled = libc::pollfd { fd: socket.as_raw_fd(), events: libc::POLLRDHUP, revents: 0 };
    // SAFETY: the pointer is to one live local.
    let ready = unsafe { libc::poll(&raw mut polled, 1, 0) };
    ready > 0 && polled.revents & libc::POLLRDHUP != 0
}

/// Sets the size of the send buffer. With `CAP_NET_ADMIN` it may be beyond `net.core.wmem_max`.
pub fn set_send_buffer(socket: impl AsFd, bytes: usize) -> io::Result<()> {
    ffi::set_buffer(socket.as_fd(), libc::SO_SNDBUFFORCE, libc::SO_SNDBUF, bytes)
}

/// Allows fragmentation of datagrams on a path with a small MTU. Otherwise a router's "Packet Too Big" becomes an error
/// on a connected socket.
pub fn allow_fragments(socket: impl AsFd, is_ipv6: bool) -> io::Result<()> {
    let socket = socket.as_fd();
    if is_ipv6 {
        ffi::set_option(
            socket,
            libc::IPPROTO_IPV6,
            libc::IPV6_MTU_DISCOVER,
            libc::IPV6_PMTUDISC_DONT,
        )?;
    }
    // An IPv6 socket may be connected to an IPv4-mapped address.
    ffi::set_option(socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_DONT)
}

/// TCP socket options that the standard library does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TcpOption {
    /// Accept connections only when their first data has arrived, or after this many seconds.
    DeferAccept(i32),
    /// Accept data in SYN packets, for at most this many pending connections.
    FastOpen(i32),
    /// Send the first data with the SYN packet.
    FastConnect,
}

/// Sets an option of a TCP socket.
///
/// # Errors
/// The system does not support it.
pub fn set(socket: impl AsFd, choice: TcpOption) -> io::Result<()> {
    let (name, value) = match choice {
        TcpOption::DeferAccept(seconds) => (libc::TCP_DEFER_ACCEPT, seconds),
        TcpOption::FastOpen(clients) => (libc::TCP_FASTOPEN, clients),
        TcpOption::FastConnect => (libc::TCP_FASTOPEN_CONNECT, 1),
    };
    ffi::set_option(socket.as_fd(), libc::IPPROTO_TCP, name, value)
}

/// A unique number of the socket, which is never reused.
///
/// # Errors
/// The kernel is older than 4.12.
pub fn cookie(socket: impl AsFd) -> io::Result<u64> {
    cookie_of(socket.as_fd().as_raw_fd())
}

fn cookie_of(descriptor: i32) -> io::Result<u64> {
    let mut cookie = 0_u64;
    let mut length = size_of::<u64>() as libc::socklen_t;
    // SAFETY: both pointers are to live locals, `length` says how large `cookie` is.
    ffi::check(unsafe {
        libc::getsockopt(
            descriptor,
            libc::SOL_SOCKET,
            libc::SO_COOKIE,
            (&raw mut cookie).cast(),
            &raw mut length,
        )
    })?;
    Ok(cookie)
}

/// The system's information about a TCP connection (`TCP_INFO`), by descriptor and cookie. `None`:
/// the connection does not exist any more.
#[must_use]
pub fn tcp_state(descriptor: i32, cookie: u64) -> Option<libc::tcp_info> {
    if cookie_of(descriptor).ok()? != cookie {
        return None;
    }
    // SAFETY: a struct of integers.
    let mut state: libc::tcp_info = unsafe { ffi::zeroed() };
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: both pointers are to live locals, `length` says how large `state` is.
    ffi::check(unsafe {
        libc::getsockopt(
            descriptor,
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut state).cast(),
            &raw mut length,
        )
    })
    .ok()?;
    Some(state)
}

/// Makes a listening socket keep the SYN packet of each connection (`TCP_SAVE_SYN`). `mode` 1 keeps it from the IP
/// header on, 2 from the link-layer header on, and 0 not at all.
pub fn save_syn(socket: impl AsFd, mode: u8) -> io::Result<()> {
    ffi::set_option(socket.as_fd(), libc::IPPROTO_TCP, libc::TCP_SAVE_SYN, libc::c_int::from(mode))
}

/// The headers of a connection's SYN packet, by descriptor and cookie. The kernel returns them only once.
#[must_use]
pub fn saved_syn(descriptor: i32, cookie: u64) -> Option<Vec<u8>> {
    if cookie_of(descriptor).ok()? != cookie {
        return None;
    }
    let mut headers = [0_u8; 1024];
    let mut length = headers.len() as libc::socklen_t;
    // SAFETY: both pointers are to live locals, and `length` is the size of `headers`.
    ffi::check(unsafe {
        libc::getsockopt(
            descriptor,
            libc::IPPROTO_TCP,
            libc::TCP_SAVED_SYN,
            headers.as_mut_ptr().cast(),
            &raw mut length,
        )
    })
    .ok()?;
    headers.get(..length as usize).filter(|it| !it.is_empty()).map(<[u8]>::to_vec)
}

/// How many bytes were written to a connection and have not been acknowledged yet.
pub fn unacknowledged(socket: impl AsFd) -> io::Result<u32> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: this request writes one `int`, and the pointer is to a live local.
    ffi::check(unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) })?;
    Ok(bytes.unsigned_abs())
}

/// Accepts a connection as a non-blocking socket that is closed at exec; also returns the peer's
/// address.
///
/// # Errors
/// `WouldBlock`: no connection is waiting. Other errors are those of accept(2).
pub fn accept(listener: impl AsFd) -> io::Result<(Socket, SockAddr)> {
    let listener = listener.as_fd().as_raw_fd();
    let flags = libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
    // SAFETY: accept4 writes an address with its family into `storage`, at most `length` bytes, and
    // its real length into `length`, as `try_init` requires.
    let (socket, address) = unsafe {
        SockAddr::try_init(|storage, length| {
            match libc::accept4(listener, storage.cast(), length, flags) {
                ..0 => Err(io::Error::last_os_error()),
                socket => Ok(socket),
            }
        })
    }?;
    // SAFETY: the descriptor is new and has no other owner.
    Ok((unsafe { Socket::from_raw_fd(socket) }, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shut_down_socket_accepts_working_connections_after_listen_again() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        // It fails, but leaves the same mark as `ss -K`.
        socket.shutdown(std::net::Shutdown::Both).unwrap_err();
        listen_again(&socket, 1).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        let _client = std::net::TcpStream::connect(address).unwrap();
        let (connection, _) = accept(&socket).unwrap();
        assert_eq!(connection.send(b"x").unwrap(), 1);
    }

    #[test]
    fn datagrams_may_be_fragmented() {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
        allow_fragments(&socket, false).unwrap();
        let mut value: libc::c_int = -1;
        let mut length = size_of::<libc::c_int>() as libc::socklen_t;
        // SAFETY: both pointers are to live locals, `length` says how large `value` is.
        let result = unsafe {
            libc::getsockopt(
                socket.as_raw_fd(),
                libc::IPPROTO_IP,
                libc::IP_MTU_DISCOVER,
                (&raw mut value).cast(),
                &raw mut length,
            )
        };
        assert_eq!((result, value), (0, libc::IP_PMTUDISC_DONT));
    }
}
