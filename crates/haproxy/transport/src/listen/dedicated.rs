//! A UDP socket for one client, on the address of a listener that closes. The kernel prefers it for that client's
//! datagrams, so the client is served to the end while another process listens there.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::OnceLock;

use nix::sys::stat::fstat;
use nix::unistd::geteuid;
use socket2::{Domain, Protocol, Socket, Type};

/// The namespace and address of a listener, the client, and the local address to which the client sends.
pub type Request = (Option<String>, SocketAddr, SocketAddr, Option<IpAddr>);

type Delegate = Box<dyn Fn(&Request) -> io::Result<UdpSocket> + Send + Sync>;

static DELEGATE: OnceLock<Delegate> = OnceLock::new();

/// Sets the function that asks another process to [`bind`] for this one. Only the user who has bound an address can
/// share it, and the port may be privileged.
pub fn delegate(to: Delegate) {
    let _ = DELEGATE.set(to);
}

/// Binds such a socket, or has it bound if this process has changed its user.
pub(crate) fn open(
    listener: &UdpSocket,
    namespace: Option<&str>,
    client: SocketAddr,
    local_ip: Option<IpAddr>,
) -> io::Result<UdpSocket> {
    let request = (namespace.map(str::to_owned), listener.local_addr()?, client, local_ip);
    match DELEGATE.get() {
        Some(delegate) if fstat(listener)?.st_uid != geteuid().as_raw() => delegate(&request),
        _ => bind(&request),
    }
}

/// Binds such a socket in this process.
///
/// # Errors
/// The address cannot be shared, or the client cannot be reached.
pub fn bind((namespace, listener, client, local_ip): &Request) -> io::Result<UdpSocket> {
    let mut local = *listener;
    if let Some(local_ip) = local_ip.filter(|_| local.ip().is_unspecified()) {
        local.set_ip(local_ip);
    }
    sys::netns::within(namespace.as_deref(), || {
        let own = Socket::new(Domain::for_address(local), Type::DGRAM, Some(Protocol::UDP))?;
        own.set_reuse_port(true)?;
        own.set_nonblocking(true)?;
        super::allow_draining_source(&own, local)?;
        own.bind(&local.into())?;
        own.connect(&(*client).into())?;
        Ok(own.into())
    })
}
