//! Detects periods in which this machine cannot receive packets, so that a BFD failure says nothing about the
//! master. While ufw or a script loads a firewall, the policy is drop and no rule exists yet. Likewise, a migrated
//! virtual machine resumes before its network does.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use vrrp::Time;

/// How long a packet to ourselves may take. Unless the kernel is busy, it is there when it has been sent.
const WAY: Duration = Duration::from_millis(5);
/// How long a dropped packet stands for further ones. Sessions come and go together, and a wait for each would hold up
/// the packets by which others watch us.
const DROPPED_FOR: Duration = Duration::from_millis(100);
/// Who is woken so late has stood still.
const STILL: Duration = Duration::from_millis(100);
/// How long after that a silence that began with it may be noticed: well more than the detection time.
const AFTER_STILL: Duration = Duration::from_millis(500);

/// What is known of this machine's own hearing.
#[derive(Debug, Default)]
pub(crate) struct Hearing {
    /// For IPv4 and IPv6.
    loopbacks: [Loopback; 2],
    /// When the last standstill ended.
    woke_at: Option<Time>,
}

/// What became of packets to ourselves.
#[derive(Debug, Default)]
struct Loopback {
    /// One arrived when a neighbour was heard. Some filters never let one pass.
    has_passed: bool,
    /// When one was dropped last.
    dropped_at: Option<Time>,
}

impl Hearing {
    /// This neighbour is heard: notes what passes while all is well.
    pub(crate) fn note(&mut self, neighbour: IpAddr, now: Time) {
        let loopback = &mut self.loopbacks[usize::from(neighbour.is_ipv6())];
        loopback.has_passed = loopback.passes(neighbour, now) == Some(true);
    }

    /// This process runs again, `late` after it was due.
    pub(crate) fn note_waking(&mut self, late: Duration, now: Time) {
        if late >= STILL {
            self.woke_at = Some(now);
        }
    }

    /// Why the silence of this neighbour says nothing about it, for the log.
    pub(crate) fn excuse(&mut self, neighbour: IpAddr, now: Time) -> Option<&'static str> {
        if self.woke_at.is_some_and(|at| now.since(at) < AFTER_STILL) {
            return Some("after this node stalled");
        }
        self.is_lost(neighbour, now).then_some("while the local firewall drops all input")
    }

    /// Whether the filter has closed since, so that this neighbour cannot be heard.
    fn is_lost(&mut self, neighbour: IpAddr, now: Time) -> bool {
        // The filter may have opened while we waited for a packet of the other family, too late for the neighbour's.
        let was_closed = self.loopbacks.iter().any(|it| it.has_passed && it.has_just_dropped(now));
        let loopback = &mut self.loopbacks[usize::from(neighbour.is_ipv6())];
        loopback.has_passed && (was_closed || loopback.passes(neighbour, now) == Some(false))
    }
}

impl Loopback {
    fn has_just_dropped(&self, now: Time) -> bool {
        self.dropped_at.is_some_and(|at| now.since(at) < DROPPED_FOR)
    }

    /// Whether the filter lets a packet pass; `None` if that cannot be tried.
    fn passes(&mut self, like: IpAddr, now: Time) -> Option<bool> {
        if self.has_just_dropped(now) {
            return Some(false);
        }
        match echo(like).map_err(|error| error.kind()) {
            Ok(()) => Some(true),
            Err(ErrorKind::WouldBlock | ErrorKind::PermissionDenied) => {
                self.dropped_at = Some(now);
                Some(false)
            }
            Err(_) => None,
        }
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
