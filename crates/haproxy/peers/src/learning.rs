//! Chooses the source of the full resync for a new process: first the local process that it replaces, then one
//! remote peer after another.

use std::time::Duration;

use proxy_select::Time;

/// How long to wait for the previous process, and then for a fully synchronized peer.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The resync state of a `peers` section.
#[derive(Clone, Debug)]
pub struct Learning {
    state: State,
    peers: Vec<Peer>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// The peer has no more data than we do.
    is_exhausted: bool,
    /// The peer has requested a resync from us, so it got no full resync from its previous process.
    has_requested: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Waiting for a resync from the previous process.
    Predecessor { until: Time },
    /// Waiting for a resync from a remote peer.
    Peer { asked: Option<usize>, until: Time },
    /// No peer provided a resync in time. It is requested from the first peer that connects and is not new itself.
    Isolated { asked: Option<usize> },
    /// Fully synchronized.
    Done,
}

impl Learning {
    /// The state of a new process with this many peers. `has_predecessor`: it replaces another local process.
    pub fn new(peers: usize, has_predecessor: bool, now: Time) -> Self {
        let until = now + RESYNC_TIMEOUT;
        let state = match has_predecessor {
            true => State::Predecessor { until },
            false => State::Peer { asked: None, until },
        };
        Self { state, peers: vec![Peer::default(); peers] }
    }

    /// Replaces the list of peers after a reload. `indexes` has each peer's previous index.
    #[must_use]
    pub fn with_peers(mut self, indexes: impl Iterator<Item = Option<usize>>) -> Self {
        self.peers = indexes.map(|at| at.map(|at| self.peers[at]).unwrap_or_default()).collect();
        if let State::Peer { asked, .. } | State::Isolated { asked } = &mut self.state {
            *asked = None;
        }
        self
    }

    /// Notes that local changes can no longer be sent. An isolated node then requests no resync, which would overwrite
    /// them with older copies.
    pub fn note_unsendable_changes(&mut self) {
        if matches!(self.state, State::Isolated { asked: None }) {
            self.state = State::Done;
        }
    }

    /// Whether the tables are as complete as they can be. The end of each resync that we send reports this.
    pub fn is_complete(&self) -> bool {
        matches!(self.state, State::Isolated { .. } | State::Done)
    }

    /// Whether a resync is in progress or imminent. Local counts are not valid until it ends.
    pub fn is_learning(&self) -> bool {
        matches!(self.state, State::Predecessor { .. } | State::Peer { asked: Some(_), .. })
    }

    /// Whether to request a resync from this peer now. `is_settled`: it has sent something in this session and has
    /// received our changes, which are newer than its copies.
    pub fn should_request(&mut self, peer: usize, is_settled: bool) -> bool {
        let useful = self.peers.get(peer).is_some_and(|it| !it.is_exhausted);
        match &mut self.state {
            State::Peer { asked: asked @ None, .. } if useful => *asked = Some(peer),
            State::Isolated { asked: asked @ None } if useful && is_settled => *asked = Some(peer),
            _ => return false,
        }
        true
    }

    /// Notes that a peer has requested a resync, and so is new itself.
    pub fn peer_requested(&mut self, peer: usize) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.has_requested = true;
            peer.is_exhausted |= self.state == State::Isolated { asked: None };
        }
    }

    /// Notes the end of the resync from the previous process.
    pub fn predecessor_finished(&mut self, complete: bool, now: Time) {
        match (&mut self.state, complete) {
            (State::Predecessor { .. }, false) => self.ask_peers(now),
            (_, true) => self.state = State::Done,
            _ => {}
        }
    }

    /// Notes the end of the resync from a remote peer.
    pub fn peer_finished(&mut self, peer: usize, complete: bool, now: Time) {
        let asked = match self.state {
            State::Peer { asked, .. } | State::Isolated { asked } => asked,
            State::Predecessor { .. } | State::Done => None,
        };
        if asked != Some(peer) {
            return;
        }
        if complete {
            self.state = State::Done;
        } else {
            self.peers[peer].is_exhausted = true;
            self.peer_disconnected(peer, now);
        }
    }

    /// Notes that the session with a peer has ended, so that another peer may be asked.
    pub fn peer_disconnected(&mut self, peer: usize, now: Time) {
        match &mut self.state {
            State::Peer { asked, until } if *asked == Some(peer) => {
                (*asked, *until) = (None, now + RESYNC_TIMEOUT);
            }
            State::Isolated { asked } if *asked == Some(peer) => *asked = None,
            _ => {}
        }
    }

    /// The next deadline for [`Self::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Time> {
        match self.state {
            // A requested resync has no deadline here: its session has its own timeouts.
            State::Predecessor { until } | State::Peer { asked: None, until } => Some(until),
            _ => None,
        }
    }

    /// Moves to the next state if no resync has started in time.
    pub fn handle_timeout(&mut self, now: Time) {
        if self.poll_timeout().is_none_or(|until| now < until) {
            return;
        }
        if let State::Predecessor { .. } = self.state {
            return self.ask_peers(now);
        }
        self.state = State::Isolated { asked: None };
        // A peer that sent a partial resync without requesting one was still learning from its previous process.
        self.peers.iter_mut().for_each(|peer| peer.is_exhausted &= peer.has_requested);
    }

    fn ask_peers(&mut self, now: Time) {
        self.state = State::Peer { asked: None, until: now + RESYNC_TIMEOUT };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_millis(1000 * seconds)
    }

    #[test]
    fn new_process_waits_for_its_predecessor() {
        let mut learning = Learning::new(2, true, at(0));
        assert!(!learning.should_request(0, true) && !learning.is_complete());
        assert!(learning.is_learning());
        learning.predecessor_finished(true, at(1));
        assert!(!learning.should_request(0, true) && learning.is_complete());
        assert!(!learning.is_learning());

        let mut learning = Learning::new(2, true, at(0));
        learning.predecessor_finished(false, at(1));
        assert!(learning.should_request(1, false), "the predecessor's resync was partial");

        let mut learning = Learning::new(2, true, at(0));
        assert_eq!(learning.poll_timeout(), Some(at(5)));
        learning.handle_timeout(at(4));
        assert!(!learning.should_request(0, true));
        learning.handle_timeout(at(5));
        assert!(learning.should_request(0, false));
    }

    #[test]
    fn peers_are_asked_one_at_a_time() {
        let mut learning = Learning::new(3, false, at(0));
        assert!(!learning.is_learning(), "no peer may ever connect");
        assert!(
            learning.should_request(1, false)
                && !learning.should_request(0, false)
                && learning.is_learning()
        );
        learning.peer_finished(0, true, at(1));
        assert!(!learning.is_complete(), "that peer was not asked");
        learning.peer_finished(1, false, at(1));
        assert!(!learning.should_request(1, true) && learning.should_request(2, false));
        learning.peer_disconnected(2, at(2));
        assert!(learning.should_request(0, false));
        learning.peer_finished(0, true, at(3));
        assert!(learning.is_complete() && !learning.should_request(2, true));
    }

    #[test]
    fn peer_that_was_reloading_is_asked_again() {
        let mut learning = Learning::new(2, false, at(0));
        learning.peer_requested(1);
        for peer in [0, 1] {
            assert!(learning.should_request(peer, true));
            learning.peer_finished(peer, false, at(0));
        }
        assert!(!learning.should_request(0, true));
        learning.handle_timeout(at(5));
        assert!(!learning.should_request(1, true), "it is new itself");
        assert!(learning.should_request(0, true));
        learning.peer_finished(0, false, at(5));
        learning.handle_timeout(at(10));
        assert!(!learning.should_request(0, true));
    }

    #[test]
    fn peer_that_learned_from_us_is_not_asked_after_a_reload() {
        let mut learning = Learning::new(1, false, at(0));
        learning.handle_timeout(at(5));
        learning.peer_requested(0);
        let mut learning = learning.with_peers([None, Some(0)].into_iter());
        assert!(!learning.should_request(1, true) && learning.should_request(0, true));
    }

    #[test]
    fn isolated_node_with_unsendable_changes_requests_no_resync() {
        let mut learning = Learning::new(1, false, at(0));
        learning.note_unsendable_changes();
        assert!(learning.clone().should_request(0, false), "it has only just started");
        learning.handle_timeout(at(5));
        learning.note_unsendable_changes();
        assert!(!learning.should_request(0, true) && learning.is_complete());
    }

    #[test]
    fn isolated_node_asks_the_first_peer_that_is_not_new() {
        let mut learning = Learning::new(2, false, at(0));
        learning.handle_timeout(at(5));
        assert!(learning.is_complete() && learning.poll_timeout().is_none());
        assert!(!learning.should_request(0, false));
        learning.peer_requested(0);
        assert!(!learning.should_request(0, true) && learning.should_request(1, true));
        learning.peer_finished(1, true, at(9));
        assert!(!learning.should_request(0, true));
    }
}
