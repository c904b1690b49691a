//! Whether this machine's packet filter lets anything in. While ufw or a script loads a firewall, the policy is to drop
//! and no rule is there yet: a master seems dead, and its answers are lost too.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

/// How long a packet to ourselves may take. Unless the kernel is busy, it is there when it has been sent.
const WAY: Duration = Duration::from_millis(5);

/// For IPv4 and IPv6: whether a packet to ourselves arrived when a neighbour was heard. Some filters never let one pass.
#[derive(Debug, Default)]
pub(crate) struct Hearing([bool; 2]);

impl Hearing {
    /// This neighbour is heard: notes what passes while all is well.
    pub(crate) fn note(&mut self, neighbour: IpAddr) {
        self.0[usize::from(neighbour.is_ipv6())] = echo(neighbour).is_ok();
    }

    /// Whether the filter has closed since, so that this neighbour cannot be heard.
    pub(crate) fn is_lost(&self, neighbour: IpAddr) -> bool {
        let is_dropped = |error: io::Error| {
            matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::PermissionDenied)
        };
        self.0[usize::from(neighbour.is_ipv6())] && echo(neighbour).is_err_and(is_dropped)
    }
}

/// Sends a packet to ourselves, in the family of this address, and receives it.
fn echo(like: IpAddr) -> io::Result<()> {
    let own: IpAddr = match like {
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    let socket = UdpSocket::bind((own, 0))?;
    socket.set_read_timeout(Some(WAY))?;
    socket.send_to(&[0], socket.local_addr()?)?;
    socket.recv(&mut [0]).map(drop)
}
