//! Streams that we reset before the peer finished them. Frames that were already in flight are ignored (RFC 9113,
//! section 5.1). Frames for any other closed stream are an error.

use std::collections::VecDeque;

/// The number of stream IDs that are remembered individually.
const CAPACITY: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Abandoned {
    ids: VecDeque<u32>,
    /// Any stream up to this ID may have been reset: its entry was evicted.
    forgotten: u32,
}

impl Abandoned {
    pub(super) fn add(&mut self, id: u32) {
        if self.ids.len() == CAPACITY {
            let oldest = self.ids.pop_front().unwrap_or_default();
            self.forgotten = self.forgotten.max(oldest);
        }
        self.ids.push_back(id);
    }

    /// Whether frames may still arrive for this stream. `ends`: this frame is the last one.
    pub(super) fn expects(&mut self, id: u32, ends: bool) -> bool {
        let Some(index) = self.ids.iter().position(|known| *known == id) else {
            return id <= self.forgotten;
        };
        if ends {
            self.ids.remove(index);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_frames_are_expected_until_the_stream_ends() {
        let mut abandoned = Abandoned::default();
        abandoned.add(5);
        assert!(abandoned.expects(5, false) && abandoned.expects(5, true));
        assert!(!abandoned.expects(5, false) && !abandoned.expects(3, false));
    }

    #[test]
    fn evicted_streams_always_expect_frames() {
        let mut abandoned = Abandoned::default();
        (0..=CAPACITY as u32).for_each(|at| abandoned.add(at * 2 + 1));
        assert!(abandoned.expects(1, true) && abandoned.expects(1, true));
        assert!(abandoned.expects(3, true) && !abandoned.expects(3, true));
    }
}
