//! Schedules gratuitous ARPs and neighbour advertisements: `garp_interval`, `gna_interval` and
//! `garp_group`. No I/O, no clock.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use vrrp::Time;

use crate::plan::{Intervals, Lane};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// Gratuitous ARP.
    Garp,
    /// Unsolicited neighbour advertisement.
    Na,
}

/// A frame ready for a packet socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    /// Index of the interface to send it on.
    pub(super) ifindex: u32,
    pub(super) address: IpAddr,
    /// The whole frame, link header included; shared by the repetitions.
    pub(super) bytes: Rc<[u8]>,
    /// The remaining number of [retries](Pacer::put_back); set by [`Pacer::push`].
    pub(super) retries: u8,
}

/// The frames of one kind on one lane. Addresses take turns, so that none waits for the repetitions of others.
#[derive(Debug, Default)]
struct Queue {
    interval: Duration,
    turns: VecDeque<(u32, IpAddr)>,
    /// For each key in `turns`: its frame, and the remaining repetitions.
    waiting: HashMap<(u32, IpAddr), (Frame, u32)>,
    next: Time,
}

#[derive(Debug, Default)]
pub(super) struct Pacer {
    queues: HashMap<(Lane, Kind), Queue>,
    /// Frames for which the kernel had no room.
    refused: Queue,
}

/// Maximum number of pending repetitions of a frame.
const MAX_REPETITIONS: u32 = 1000;

/// Maximum number of frames per call, so that timers are not delayed.
pub(super) const MAX_BATCH: usize = 1024;

/// Time for the full queue of an interface to drain.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Limited, because an interface that drops everything gives the same error.
const RETRIES: u8 = 20;

impl Pacer {
    /// Queues a frame to be sent `repeat` times, and sets the queue's interval.
    pub(super) fn push(
        &mut self,
        lane: Lane,
        intervals: Intervals,
        kind: Kind,
        frame: Frame,
        repeat: u32,
    ) {
        if repeat == 0 {
            return;
        }
        let queue = self.queues.entry((lane, kind)).or_default();
        queue.interval = match kind {
            Kind::Garp => intervals.garp,
            Kind::Na => intervals.na,
        };
        // Retries would not keep the gap.
        let frame = Frame { retries: if queue.interval.is_zero() { RETRIES } else { 0 }, ..frame };
        let key = (frame.ifindex, frame.address);
        // The hardware address may have changed.
        if let Some((older, _)) = self.refused.waiting.get_mut(&key) {
            older.clone_from(&frame);
        }
        let left = match queue.waiting.get(&key) {
            Some((_, left)) if queue.interval.is_zero() => repeat.saturating_add(*left),
            // Requests may arrive faster than the rate limit allows, and must not accumulate.
            Some((_, left)) => repeat.max(*left),
            None => {
                queue.turns.push_back(key);
                repeat
            }
        };
        queue.waiting.insert(key, (frame, left.min(MAX_REPETITIONS)));
    }

    /// Queues a retry of a frame that the kernel had no room for: one, however many repetitions were refused.
    pub(super) fn put_back(&mut self, frame: &Frame, now: Time) {
        let Some(retries) = frame.retries.checked_sub(1) else { return };
        let (queue, key) = (&mut self.refused, (frame.ifindex, frame.address));
        if queue.waiting.insert(key, (Frame { retries, ..frame.clone() }, 1)).is_none() {
            queue.turns.push_back(key);
        }
        if queue.next <= now {
            queue.next = now + RETRY_AFTER;
        }
    }

    /// Drops the queued frames that match, because their address was removed.
    pub(super) fn retract(&mut self, mut is_outdated: impl FnMut(&Frame) -> bool) {
        for Queue { turns, waiting, .. } in self.queues.values_mut().chain([&mut self.refused]) {
            waiting.retain(|_, (frame, _)| !is_outdated(frame));
            turns.retain(|key| waiting.contains_key(key));
        }
    }

    /// Moves due frames to `out`, in order, at most [`MAX_BATCH`].
    pub(super) fn take_due(&mut self, now: Time, out: &mut Vec<Frame>) {
        for queue in self.queues.values_mut().chain([&mut self.refused]) {
            while out.len() < MAX_BATCH
                && queue.next <= now
                && let Some(key) = queue.turns.pop_front()
                && let Some((frame, left)) = queue.waiting.remove(&key)
            {
                if !queue.interval.is_zero() {
                    queue.next = now + queue.interval;
                }
                if left > 1 {
                    queue.turns.push_back(key);
                    queue.waiting.insert(key, (frame.clone(), left - 1));
                }
                out.push(frame);
            }
        }
        self.queues.retain(|_, queue| !queue.turns.is_empty() || queue.next > now);
    }

    /// When the next frame is due; `None` if the queues are empty.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let queues = self.queues.values().chain([&self.refused]);
        queues.filter(|queue| !queue.turns.is_empty()).map(|queue| queue.next).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(ifindex: u32, mark: u8) -> Frame {
        Frame { ifindex, address: [198, 51, 100, mark].into(), bytes: Rc::new([mark]), retries: 0 }
    }

    fn due(pacer: &mut Pacer, millis: u64) -> Vec<u8> {
        let mut out = Vec::new();
        pacer.take_due(Time::from_millis(millis), &mut out);
        out.iter().map(|f| f.bytes[0]).collect()
    }

    const EVERY_10_MS: Intervals =
        Intervals { garp: Duration::from_millis(10), na: Duration::from_millis(10) };

    #[test]
    fn without_an_interval_frames_are_sent_immediately_in_order() {
        let mut pacer = Pacer::default();
        for mark in 0..5 {
            pacer.push(Lane::Interface(1), Intervals::default(), Kind::Garp, frame(1, mark), 1);
        }
        assert_eq!(pacer.poll_timeout(), Some(Time::ZERO));
        assert_eq!(due(&mut pacer, 0), [0, 1, 2, 3, 4]);
        assert_eq!(pacer.poll_timeout(), None);
    }

    #[test]
    fn interval_delays_frames_even_after_the_queue_was_empty() {
        let mut pacer = Pacer::default();
        for mark in 0..2 {
            pacer.push(Lane::Interface(1), EVERY_10_MS, Kind::Garp, frame(1, mark), 1);
        }
        assert_eq!(due(&mut pacer, 100), [0]);
        assert_eq!(pacer.poll_timeout(), Some(Time::from_millis(110)));
        assert_eq!(due(&mut pacer, 109), [0_u8; 0]);
        assert_eq!(due(&mut pacer, 110), [1]);
        pacer.push(Lane::Interface(1), EVERY_10_MS, Kind::Garp, frame(1, 2), 1);
        assert_eq!(due(&mut pacer, 111), [0_u8; 0]);
        assert_eq!(due(&mut pacer, 120), [2]);
    }

    #[test]
    fn group_shares_one_rate_limit_that_spares_other_interfaces() {
        let mut pacer = Pacer::default();
        pacer.push(Lane::Group(0), EVERY_10_MS, Kind::Garp, frame(1, 1), 1);
        pacer.push(Lane::Group(0), EVERY_10_MS, Kind::Garp, frame(2, 2), 1);
        pacer.push(Lane::Interface(3), EVERY_10_MS, Kind::Garp, frame(3, 3), 1);
        let mut first = due(&mut pacer, 100);
        first.sort_unstable();
        assert_eq!(first, [1, 3]);
        assert_eq!(due(&mut pacer, 110), [2]);
    }

    #[test]
    fn repetitions_are_interleaved_and_do_not_accumulate() {
        let mut pacer = Pacer::default();
        for mark in [1, 1, 1, 2] {
            pacer.push(Lane::Interface(1), EVERY_10_MS, Kind::Garp, frame(1, mark), 2);
        }
        let sent: Vec<u8> = (0..9).flat_map(|turn| due(&mut pacer, turn * 10)).collect();
        assert_eq!(sent, [1, 2, 1, 2]);
    }

    /// Puts back all due frames, and returns their number.
    fn refuse(pacer: &mut Pacer, millis: u64) -> usize {
        let (mut out, now) = (Vec::new(), Time::from_millis(millis));
        pacer.take_due(now, &mut out);
        for frame in &out {
            pacer.put_back(frame, now);
        }
        out.len()
    }

    #[test]
    fn refused_frames_are_retried_unless_outdated() {
        let mut pacer = Pacer::default();
        for mark in 0..3 {
            pacer.push(Lane::Interface(1), Intervals::default(), Kind::Garp, frame(1, mark), 5);
        }
        assert_eq!(refuse(&mut pacer, 0), 15);
        assert_eq!(pacer.poll_timeout(), Some(Time::from_millis(50)));
        pacer.retract(|frame| frame.bytes[0] == 1);
        let newer = Frame { bytes: Rc::new([9]), ..frame(1, 2) };
        pacer.push(Lane::Interface(1), Intervals::default(), Kind::Garp, newer, 1);
        assert_eq!(due(&mut pacer, 49), [9]);
        assert_eq!(due(&mut pacer, 50), [0, 9]);
        assert_eq!(pacer.poll_timeout(), None);
    }

    #[test]
    fn retries_are_limited_and_respect_the_interval() {
        for (intervals, retries) in [(Intervals::default(), RETRIES), (EVERY_10_MS, 0)] {
            let mut pacer = Pacer::default();
            pacer.push(Lane::Interface(1), intervals, Kind::Garp, frame(1, 1), 1);
            let tries: usize = (0..100).map(|turn| refuse(&mut pacer, turn * 50)).sum();
            assert_eq!(tries, 1 + usize::from(retries));
        }
    }

    #[test]
    fn retracted_frames_are_not_sent() {
        let mut pacer = Pacer::default();
        for mark in 0..3 {
            pacer.push(Lane::Interface(1), Intervals::default(), Kind::Na, frame(1, mark), 1);
        }
        pacer.retract(|frame| frame.bytes[0] == 1);
        assert_eq!(due(&mut pacer, 0), [0, 2]);
    }
}
