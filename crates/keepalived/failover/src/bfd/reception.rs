//! Detects periods in which this machine cannot receive packets, so that a BFD timeout does not prove that the master
//! has failed. While ufw or a script loads a firewall, the policy is drop and no rule exists yet. A migrated virtual
//! machine also resumes before its network does.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use vrrp::Time;

/// Timeout of a loopback probe. Unless the kernel is busy, it arrives before the send call returns.
const PROBE_TIMEOUT: Duration = Duration::from_millis(5);
/// How long the result of a dropped probe is reused. Sessions fail together, and a probe for each would delay the
/// packets by which other nodes monitor us.
const DROP_VALIDITY: Duration = Duration::from_millis(100);
/// A wake-up this late counts as a stall.
const MIN_STALL: Duration = Duration::from_millis(100);
/// How long after a stall a timeout is attributed to it: well above the detection time.
const STALL_AFTERMATH: Duration = Duration::from_millis(500);

/// Whether this machine can receive packets.
#[derive(Debug, Default)]
pub(super) struct Reception {
    /// For IPv4 and IPv6.
    loopbacks: [Loopback; 2],
    /// When the last stall ended.
    woke_at: Option<Time>,
}

#[derive(Debug, Default)]
struct Loopback {
    /// A probe arrived while a neighbour was reachable. Some firewalls always drop them.
    has_passed: bool,
    dropped_at: Option<Time>,
}

impl Reception {
    /// Records whether probes pass while this neighbour is known to be reachable.
    pub(super) fn calibrate(&mut self, neighbour: IpAddr, now: Time) {
        let loopback = &mut self.loopbacks[usize::from(neighbour.is_ipv6())];
        loopback.has_passed = loopback.passes(neighbour, now) == Some(true);
    }

    /// Records that this process woke up `late` after its deadline.
    pub(super) fn record_wakeup(&mut self, late: Duration, now: Time) {
        if late >= MIN_STALL {
            self.woke_at = Some(now);
        }
    }

    /// The local cause that may explain a timeout of this neighbour, for the log.
    pub(super) fn local_cause(&mut self, neighbour: IpAddr, now: Time) -> Option<&'static str> {
        if self.woke_at.is_some_and(|at| now.since(at) < STALL_AFTERMATH) {
            return Some("after this node stalled");
        }
        self.is_lost(neighbour, now).then_some("while the local firewall drops all input")
    }

    /// Whether the firewall has started to drop input since the neighbour was reachable.
    fn is_lost(&mut self, neighbour: IpAddr, now: Time) -> bool {
        // The firewall may have opened during the other family's probe, too late for the neighbour's packet.
        let was_closed = self.loopbacks.iter().any(|it| it.has_passed && it.has_just_dropped(now));
        let loopback = &mut self.loopbacks[usize::from(neighbour.is_ipv6())];
        loopback.has_passed && (was_closed || loopback.passes(neighbour, now) == Some(false))
    }
}

impl Loopback {
    fn has_just_dropped(&self, now: Time) -> bool {
        self.dropped_at.is_some_and(|at| now.since(at) < DROP_VALIDITY)
    }

    /// Whether the firewall lets a probe pass; `None` if none can be sent.
    fn passes(&mut self, neighbour: IpAddr, now: Time) -> Option<bool> {
        if self.has_just_dropped(now) {
            return Some(false);
        }
        match echo(neighbour).map_err(|error| error.kind()) {
            Ok(()) => Some(true),
            Err(ErrorKind::WouldBlock | ErrorKind::PermissionDenied) => {
                self.dropped_at = Some(now);
                Some(false)
            }
            Err(_) => None,
        }
    }
}

/// Sends and receives a loopback packet in the family of this address.
fn echo(neighbour: IpAddr) -> io::Result<()> {
    let own: IpAddr = match neighbour {
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    let socket = UdpSocket::bind((own, 0))?;
    socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
    socket.send_to(&[0], socket.local_addr()?)?;
    socket.recv(&mut [0]).map(drop)
}
