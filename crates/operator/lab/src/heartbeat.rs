//! Detects stalls of the machine, during which sub-second protocol timers cannot be judged. Two
//! threads wake every 10 ms and record any delay.
//!
//! The first needs only a CPU. The second queries an interface, which takes the kernel lock that
//! all network namespaces share. Adding an address waits for that lock too, even when the CPUs are
//! idle.

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

/// Stalls extend a time limit by at most this multiple of it, so that every wait ends.
const MAX_EXTENSION: u32 = 4;

const BEAT: Duration = Duration::from_millis(10);

/// Shorter delays are not recorded.
const MIN_DELAY: Duration = Duration::from_millis(20);

/// The start and the delay of each late beat, per thread.
static LATE: Mutex<[Vec<(Instant, Duration)>; 2]> = Mutex::new([Vec::new(), Vec::new()]);

/// The start of each thread's current beat, because a stall may outlast the scenario.
static IN_PROGRESS: Mutex<[Option<Instant>; 2]> = Mutex::new([None; 2]);

/// Starts the heartbeat, which runs until the process exits.
pub fn start() {
    thread::spawn(|| {
        loop {
            beat(0, || thread::sleep(BEAT));
        }
    });
    thread::spawn(|| {
        let Ok(route) = socket(
            AddressFamily::Netlink,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::NetlinkRoute,
        ) else {
            return;
        };
        loop {
            thread::sleep(BEAT);
            beat(1, || query_link(&route));
        }
    });
}

/// The total delay of the beats since `since`, including unfinished ones.
///
/// A thread's delays add up, because a daemon that does ten things waits ten times. Both threads see the same CPU
/// stall, so only the larger sum counts.
#[must_use]
pub fn stalled(since: Instant) -> Duration {
    let open = *IN_PROGRESS.lock().unwrap_or_else(PoisonError::into_inner);
    let late = LATE.lock().unwrap_or_else(PoisonError::into_inner);
    let sums = late.iter().zip(open).map(|(beats, open)| {
        let ended = beats.iter().filter(|(start, late)| *start + *late >= since);
        let open = open.map(|start| start.elapsed()).filter(|late| *late > MIN_DELAY);
        ended.map(|(_, late)| *late).chain(open).sum()
    });
    sums.max().unwrap_or_default()
}

/// What is left of a time limit that started at `since`. Time for which the machine stalled does not count.
///
/// Without [`start`] no stall is measured, and this is the plain remainder.
#[must_use]
pub fn remaining(since: Instant, limit: Duration) -> Duration {
    let elapsed = since.elapsed();
    if elapsed < limit {
        return limit - elapsed;
    }
    let extension = stalled(since).min(limit.saturating_mul(MAX_EXTENSION));
    (limit + extension).saturating_sub(elapsed)
}

fn beat(number: usize, work: impl FnOnce()) {
    let start = Instant::now();
    IN_PROGRESS.lock().unwrap_or_else(PoisonError::into_inner)[number] = Some(start);
    work();
    IN_PROGRESS.lock().unwrap_or_else(PoisonError::into_inner)[number] = None;
    let late = start.elapsed().saturating_sub(BEAT);
    if late > MIN_DELAY {
        LATE.lock().unwrap_or_else(PoisonError::into_inner)[number].push((start, late));
    }
}

/// Sends RTM_GETLINK for the first interface and reads the response.
fn query_link(route: &OwnedFd) {
    const RTM_GETLINK: u16 = 18;
    const NLM_F_REQUEST: u16 = 1;
    let mut request = Vec::with_capacity(32);
    request.extend(32_u32.to_ne_bytes());
    request.extend(RTM_GETLINK.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    request.extend([0; 8]);
    // struct ifinfomsg, with interface index 1.
    request.extend([0; 4]);
    request.extend(1_i32.to_ne_bytes());
    request.extend([0; 8]);
    if send(route.as_raw_fd(), &request, MsgFlags::empty()).is_ok() {
        let _ = recv(route.as_raw_fd(), &mut [0; 8192], MsgFlags::empty());
    }
}
