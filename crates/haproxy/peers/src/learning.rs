//! Chooses the source of the full resync for a new process: first the local process that it replaces, then one
//! remote peer after another.

use std::time::Duration;

use proxy_select::Time;

/// How long it waits for the process before it, and then for a peer that knows all.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a section.
#[derive(Clone, Debug)]
pub struct Learning {
    state: State,
    peers: Vec<Peer>,
}

/// What is known of a peer.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// It knows no more than we do.
    is_useless: bool,
    /// It has asked us, so no process before it has told it all.
    has_asked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The process before us is to tell, until then.
    Predecessor { until: Time },
    /// A peer is to tell, until then.
    Peer { asked: Option<usize>, until: Time },
    /// Nobody could tell. The first peer that comes and is not new itself is asked.
    Alone { asked: Option<usize> },
    /// We know all.
    Done,
}

impl Learning {
    /// A new process among so many peers. `succeeds`: it takes the place of another one on this machine.
    pub fn new(peers: usize, succeeds: bool, now: Time) -> Self {
        let until = now + RESYNC_TIMEOUT;
        let state = match succeeds {
            true => State::Predecessor { until },
            false => State::Peer { asked: None, until },
        };
        Self { state, peers: vec![Peer::default(); peers] }
    }

    /// The same with other peers, after a reload. `places`: where each of them stood until now.
    #[must_use]
    pub fn among(mut self, places: impl Iterator<Item = Option<usize>>) -> Self {
        self.peers = places.map(|at| at.map(|at| self.peers[at]).unwrap_or_default()).collect();
        if let State::Peer { asked, .. } | State::Alone { asked } = &mut self.state {
            *asked = None;
        }
        self
    }

    /// What was changed here so far can no longer be told. Who was alone then asks nobody: older copies would replace it.
    pub fn lose_changes(&mut self) {
        if matches!(self.state, State::Alone { asked: None }) {
            self.state = State::Done;
        }
    }

    /// This process knows all that can be known, and says so when it teaches.
    pub fn is_complete(&self) -> bool {
        matches!(self.state, State::Alone { .. } | State::Done)
    }

    /// Somebody is telling what was before us, or will do so in a moment. Until then our own counts are none.
    pub fn is_taught(&self) -> bool {
        matches!(self.state, State::Predecessor { .. } | State::Peer { asked: Some(_), .. })
    }

    /// Whether to ask this peer for everything now. `is_settled`: it has said something in this session, and has been
    /// told our changes: what we did alone is newer than its copies.
    pub fn asks(&mut self, peer: usize, is_settled: bool) -> bool {
        let useful = self.peers.get(peer).is_some_and(|it| !it.is_useless);
        match &mut self.state {
            State::Peer { asked: asked @ None, .. } if useful => *asked = Some(peer),
            State::Alone { asked: asked @ None } if useful && is_settled => *asked = Some(peer),
            _ => return false,
        }
        true
    }

    /// A peer asks us: it is new itself.
    pub fn is_asked(&mut self, peer: usize) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.has_asked = true;
            peer.is_useless |= self.state == State::Alone { asked: None };
        }
    }

    /// The process before us has told what it knows.
    pub fn succeeded(&mut self, complete: bool, now: Time) {
        match (&mut self.state, complete) {
            (State::Predecessor { .. }, false) => self.ask_peers(now),
            (_, true) => self.state = State::Done,
            _ => {}
        }
    }

    /// A peer has told what it knows.
    pub fn taught(&mut self, peer: usize, complete: bool, now: Time) {
        let asked = match self.state {
            State::Peer { asked, .. } | State::Alone { asked } => asked,
            State::Predecessor { .. } | State::Done => None,
        };
        if asked != Some(peer) {
            return;
        }
        if complete {
            self.state = State::Done;
        } else {
            self.peers[peer].is_useless = true;
            self.lost(peer, now);
        }
    }

    /// The session with a peer has ended: somebody else may be asked.
    pub fn lost(&mut self, peer: usize, now: Time) {
        match &mut self.state {
            State::Peer { asked, until } if *asked == Some(peer) => {
                (*asked, *until) = (None, now + RESYNC_TIMEOUT);
            }
            State::Alone { asked } if *asked == Some(peer) => *asked = None,
            _ => {}
        }
    }

    /// When [`Self::handle_timeout`] has something to do.
    pub fn poll_timeout(&self) -> Option<Time> {
        match self.state {
            // Who is asked has all the time it needs: its session has time-outs of its own.
            State::Predecessor { until } | State::Peer { asked: None, until } => Some(until),
            _ => None,
        }
    }

    /// Goes on when nobody came.
    pub fn handle_timeout(&mut self, now: Time) {
        if self.poll_timeout().is_none_or(|until| now < until) {
            return;
        }
        if let State::Predecessor { .. } = self.state {
            return self.ask_peers(now);
        }
        self.state = State::Alone { asked: None };
        // Who knew only a part, and has not asked us, was getting the rest from the process before it.
        self.peers.iter_mut().for_each(|peer| peer.is_useless &= peer.has_asked);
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
    fn a_successor_waits_for_the_process_before_it() {
        let mut learning = Learning::new(2, true, at(0));
        assert!(!learning.asks(0, true) && !learning.is_complete());
        assert!(learning.is_taught());
        learning.succeeded(true, at(1));
        assert!(!learning.asks(0, true) && learning.is_complete());
        assert!(!learning.is_taught());

        let mut learning = Learning::new(2, true, at(0));
        learning.succeeded(false, at(1));
        assert!(learning.asks(1, false), "it did not know all itself");

        let mut learning = Learning::new(2, true, at(0));
        assert_eq!(learning.poll_timeout(), Some(at(5)));
        learning.handle_timeout(at(4));
        assert!(!learning.asks(0, true));
        learning.handle_timeout(at(5));
        assert!(learning.asks(0, false));
    }

    #[test]
    fn one_peer_after_the_other_is_asked() {
        let mut learning = Learning::new(3, false, at(0));
        assert!(!learning.is_taught(), "nobody may ever come");
        assert!(learning.asks(1, false) && !learning.asks(0, false) && learning.is_taught());
        learning.taught(0, true, at(1));
        assert!(!learning.is_complete(), "nobody asked that one");
        learning.taught(1, false, at(1));
        assert!(!learning.asks(1, true) && learning.asks(2, false));
        learning.lost(2, at(2));
        assert!(learning.asks(0, false));
        learning.taught(0, true, at(3));
        assert!(learning.is_complete() && !learning.asks(2, true));
    }

    #[test]
    fn who_was_in_the_middle_of_a_reload_is_asked_once_more() {
        let mut learning = Learning::new(2, false, at(0));
        learning.is_asked(1);
        for peer in [0, 1] {
            assert!(learning.asks(peer, true));
            learning.taught(peer, false, at(0));
        }
        assert!(!learning.asks(0, true));
        learning.handle_timeout(at(5));
        assert!(!learning.asks(1, true), "it is new itself");
        assert!(learning.asks(0, true));
        learning.taught(0, false, at(5));
        learning.handle_timeout(at(10));
        assert!(!learning.asks(0, true));
    }

    #[test]
    fn who_has_learnt_from_us_is_not_asked_after_a_reload() {
        let mut learning = Learning::new(1, false, at(0));
        learning.handle_timeout(at(5));
        learning.is_asked(0);
        let mut learning = learning.among([None, Some(0)].into_iter());
        assert!(!learning.asks(1, true) && learning.asks(0, true));
    }

    #[test]
    fn who_cannot_tell_what_it_did_alone_asks_nobody() {
        let mut learning = Learning::new(1, false, at(0));
        learning.lose_changes();
        assert!(learning.clone().asks(0, false), "it has only just started");
        learning.handle_timeout(at(5));
        learning.lose_changes();
        assert!(!learning.asks(0, true) && learning.is_complete());
    }

    #[test]
    fn who_was_alone_asks_the_first_that_is_not_new() {
        let mut learning = Learning::new(2, false, at(0));
        learning.handle_timeout(at(5));
        assert!(learning.is_complete() && learning.poll_timeout().is_none());
        assert!(!learning.asks(0, false));
        learning.is_asked(0);
        assert!(!learning.asks(0, true) && learning.asks(1, true));
        learning.taught(1, true, at(9));
        assert!(!learning.asks(0, true));
    }
}
