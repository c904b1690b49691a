//! The outage meter: pings an address every millisecond and reports the gaps between replies.

use std::io::IoSliceMut;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, UNIX_EPOCH};

use nix::cmsg_space;
use nix::errno::Errno;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use nix::sys::time::TimeSpec;

use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use crate::journal::Journal;
use crate::{Clock, LabError, Namespace};

/// Distinguishes a meter's pings from those of other meters on the same machine.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// A running meter; stops when dropped.
#[derive(Debug)]
pub struct Meter {
    clock: Clock,
    interval: Duration,
    stop: Arc<AtomicBool>,
    sends: Journal<Duration>,
    replies: Journal<Reply>,
    threads: Vec<JoinHandle<()>>,
}

/// An echo reply.
#[derive(Debug, Clone, Copy)]
struct Reply {
    sequence: u64,
    at: Duration,
}

impl Reply {
    /// The gap between this reply and the one to ping `next` at `until`, minus the meter's own longest delay in
    /// sending.
    ///
    /// On a busy machine the meter is not always scheduled in time, which is not an outage of the target.
    fn gap(self, until: Duration, next: u64, sends: &[Duration], interval: Duration) -> Duration {
        let index = |sequence: u64| usize::try_from(sequence).unwrap_or(usize::MAX);
        let sent = sends.get(index(self.sequence)..=index(next).min(sends.len().saturating_sub(1)));
        let pauses =
            sent.unwrap_or_default().windows(2).map(|pair| pair[1].saturating_sub(pair[0]));
        let late = pauses.max().unwrap_or_default().saturating_sub(interval);
        until.saturating_sub(self.at).saturating_sub(late)
    }
}

/// What a meter measured in a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    /// The longest time without a reply while pings were being sent.
    pub longest: Duration,
    /// The start of that time, on the lab's clock.
    pub started: Duration,
    /// The number of replies in the period.
    pub replies: usize,
}

impl Meter {
    /// Starts pinging `target` from `namespace`, once per `interval`.
    pub(crate) fn start(
        namespace: &Namespace,
        target: IpAddr,
        interval: Duration,
        clock: Clock,
    ) -> Result<Self, LabError> {
        let stop = Arc::new(AtomicBool::new(false));
        let sends = Journal::default();
        let replies = Journal::default();
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let (sender_stop, log, journal) = (Arc::clone(&stop), sends.clone(), replies.clone());
        let threads = namespace
            .run(move || {
                let socket = Arc::new(open(target)?);
                let (listener, receiver_stop) = (Arc::clone(&socket), Arc::clone(&sender_stop));
                Ok(vec![
                    thread::spawn(move || {
                        send_pings(&socket, target, id, interval, clock, &sender_stop, &log);
                    }),
                    thread::spawn(move || {
                        receive_replies(&listener, target, id, clock, &receiver_stop, &journal);
                    }),
                ])
            })
            .map_err(|source: std::io::Error| LabError::Io {
                what: "open an ICMP socket".into(),
                source,
            })?;
        Ok(Self { clock, interval, stop, sends, replies, threads })
    }

    /// Waits at most `limit` for a reply after `since`, and returns its time.
    #[must_use]
    pub fn wait_reply(&self, since: Duration, limit: Duration) -> Option<Duration> {
        self.replies.wait(limit, |list| list.iter().map(|reply| reply.at).find(|at| *at >= since))
    }

    /// The longest gap since `since`, which should be a time when the target was replying.
    ///
    /// A gap that has not ended counts up to now.
    #[must_use]
    pub fn outage_since(&self, since: Duration) -> Outage {
        let now = self.clock.now();
        let sends = self.sends.entries();
        self.replies.with_entries(|list| {
            // A gap at the start of the period begins with the last reply before it.
            let first = list.partition_point(|reply| reply.at < since);
            let start = Reply { sequence: u64::MAX, at: since };
            let mut previous = first.checked_sub(1).map_or(start, |index| list[index]);
            let mut outage =
                Outage { longest: Duration::ZERO, started: since, replies: list.len() - first };
            let end = Reply { sequence: u64::MAX, at: now };
            for reply in list[first..].iter().chain([&end]) {
                let gap = previous.gap(reply.at, reply.sequence, &sends, self.interval);
                if gap > outage.longest {
                    (outage.longest, outage.started) = (gap, previous.at);
                }
                previous = *reply;
            }
            outage
        })
    }

    /// The number of pings sent so far, which is the next sequence number.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sends.with_entries(<[Duration]>::len) as u64
    }

    /// How many pings with a sequence number in `range` have no reply yet.
    ///
    /// A ping that waited for address resolution and got a late reply is not lost.
    #[must_use]
    pub fn unanswered(&self, range: Range<u64>) -> u64 {
        let replied = self
            .replies
            .with_entries(|list| list.iter().filter(|it| range.contains(&it.sequence)).count());
        (range.end - range.start).saturating_sub(replied as u64)
    }

    /// The time between two pings, which is the meter's resolution.
    #[must_use]
    pub fn interval(&self) -> Duration {
        self.interval
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn open(target: IpAddr) -> std::io::Result<Socket> {
    let (domain, protocol) = match target {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
    };
    let socket = Socket::new(domain, Type::RAW, Some(protocol))?;
    socket.set_read_timeout(Some(Duration::from_millis(50)))?;
    socket.set_recv_buffer_size(4 << 20)?;
    setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
    Ok(socket)
}

fn send_pings(
    socket: &Socket,
    target: IpAddr,
    id: u64,
    interval: Duration,
    clock: Clock,
    stop: &AtomicBool,
    sends: &Journal<Duration>,
) {
    let to = SockAddr::from(SocketAddr::new(target, 0));
    let start = Instant::now();
    let mut sequence: u32 = 0;
    while !stop.load(Ordering::Relaxed) {
        let packet = echo(target, id, sequence.into());
        sends.push(clock.now());
        // A send error is part of the outage that is being measured.
        let _ = socket.send_to(&packet, &to);
        sequence = sequence.saturating_add(1);
        thread::sleep(interval.saturating_mul(sequence).saturating_sub(start.elapsed()));
    }
}

/// An echo request with the meter's id and a sequence number.
fn echo(target: IpAddr, id: u64, sequence: u64) -> [u8; 24] {
    let mut packet = [0_u8; 24];
    packet[0] = if target.is_ipv4() { 8 } else { 128 };
    packet[8..16].copy_from_slice(&id.to_be_bytes());
    packet[16..24].copy_from_slice(&sequence.to_be_bytes());
    if target.is_ipv4() {
        // For ICMPv6 the kernel computes the checksum.
        let mut sum: u32 =
            packet.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        packet[2..4].copy_from_slice(&(!(sum as u16)).to_be_bytes());
    }
    packet
}

fn receive_replies(
    socket: &Socket,
    target: IpAddr,
    id: u64,
    clock: Clock,
    stop: &AtomicBool,
    replies: &Journal<Reply>,
) {
    let mut buffer = [0_u8; 256];
    let mut control = cmsg_space!(TimeSpec);
    while !stop.load(Ordering::Relaxed) {
        let mut parts = [IoSliceMut::new(&mut buffer)];
        let received =
            recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty());
        let (length, stamp) = match received {
            Ok(message) => {
                (message.bytes, message.cmsgs().ok().and_then(|mut all| all.find_map(stamp)))
            }
            Err(Errno::EAGAIN | Errno::EINTR) => continue,
            Err(_) => return,
        };
        let at = stamp.map_or_else(|| clock.now(), |since| clock.at(UNIX_EPOCH + since));
        if let Some(sequence) = parse_reply(&buffer[..length], target, id) {
            replies.push(Reply { sequence, at });
        }
    }
}

/// The kernel's receive timestamp, which excludes our own scheduling delay.
fn stamp(message: ControlMessageOwned) -> Option<Duration> {
    match message {
        ControlMessageOwned::ScmTimestampns(time) => Some(Duration::from(time)),
        _ => None,
    }
}

/// The sequence number in `packet`, if it is a reply to one of this meter's pings.
fn parse_reply(packet: &[u8], target: IpAddr, id: u64) -> Option<u64> {
    // A raw IPv4 socket gives the IP header too, a raw ICMPv6 socket does not.
    let header = if target.is_ipv4() { usize::from(packet.first()? & 0xf) * 4 } else { 0 };
    let reply = if target.is_ipv4() { 0 } else { 129 };
    let message = packet.get(header..header + 24)?;
    let number = |from: usize| message.get(from..from + 8)?.try_into().ok().map(u64::from_be_bytes);
    (message[0] == reply && number(8)? == id).then(|| number(16)).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn sends(times: &[u32]) -> Vec<Duration> {
        times.iter().map(|time| MS * *time).collect()
    }

    #[test]
    fn unanswered_echoes_are_an_outage() {
        // One ping per millisecond; 1 to 4 got no reply.
        let sends = sends(&[0, 1, 2, 3, 4, 5]);
        let last = Reply { sequence: 0, at: Duration::ZERO };
        assert_eq!(last.gap(MS * 5, 5, &sends, MS), MS * 5);
    }

    #[test]
    fn meter_delay_is_not_an_outage() {
        // No ping was sent for 9 ms.
        let sends = sends(&[0, 1, 10, 11]);
        let last = Reply { sequence: 1, at: MS };
        assert_eq!(last.gap(MS * 10, 2, &sends, MS), MS);
        // A late reply to a ping that was sent in time is still an outage.
        let last = Reply { sequence: 0, at: Duration::ZERO };
        assert_eq!(last.gap(MS * 10, 1, &sends, MS), MS * 10);
    }

    #[test]
    fn time_before_first_reply_is_an_outage() {
        let never = Reply { sequence: u64::MAX, at: Duration::ZERO };
        assert_eq!(never.gap(MS * 7, u64::MAX, &[], MS), MS * 7);
        assert_eq!(never.gap(MS * 7, 3, &sends(&[0, 1, 2, 3]), MS), MS * 7);
    }

    #[test]
    fn replies_are_matched_to_requests() {
        let target = IpAddr::from([198, 51, 100, 1]);
        let mut packet = vec![0x45; 20];
        packet.extend(echo(target, 7, 42));
        // Requests and replies for other meters are ignored.
        assert_eq!(parse_reply(&packet, target, 7), None);
        packet[20] = 0;
        assert_eq!(parse_reply(&packet, target, 7), Some(42));
        assert_eq!(parse_reply(&packet, target, 8), None);
        packet.truncate(30);
        assert_eq!(parse_reply(&packet, target, 7), None);
    }
}
