//! Derives the path state that trackers see from a session's state. A session that is not up is not a failure
//! before the neighbour has had time to respond, or after an administrative shutdown. No I/O.

use std::time::Duration;

use bfd::{Session, State};
use vrrp::Time;

/// A neighbour has the time of so many slow packets (`idle_tx`) to bring a session up.
const PACKETS: u32 = 3;

/// What was told of a session's path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Standing {
    /// Whether it works; `None`: not known yet.
    pub(super) works: Option<bool>,
    /// Until then a session that is not up changes nothing.
    until: Option<Time>,
}

impl Standing {
    /// For a session that begins, or goes on from an earlier process, while the node is at work: what was
    /// known stays until the neighbour had time to answer.
    pub(super) fn patient(known: Option<bool>, session: &Session, now: Time) -> Self {
        Self { works: known, until: Some(now + patience(session)) }
    }

    /// Takes note of the session's state. `ended`: the neighbour ended it on purpose. Returns whether
    /// [`Standing::works`] has changed.
    pub(super) fn look(&mut self, state: State, ended: bool, session: &Session, now: Time) -> bool {
        let before = self.works;
        match (state, self.until) {
            (State::Up, until) => {
                // One that goes on from an earlier process is up only until it proves otherwise.
                let is_proven = session.counters().received > 0;
                self.works = Some(true);
                self.until = until.filter(|at| !is_proven && *at > now);
            }
            _ if ended => self.until = None,
            (_, Some(until)) if until > now => {}
            // The neighbour speaks again after it had ended the session.
            (State::Init, None) if before != Some(false) => {
                self.until = Some(now + patience(session));
            }
            _ => (self.works, self.until) = (Some(false), None),
        }
        self.works != before
    }

    /// When to look again.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.until
    }

    /// Why a session that is not up changes nothing; `None`: it is up, or counts as down.
    pub(super) fn waits(&self, session: &Session) -> Option<String> {
        let neighbor = session.key().remote;
        if session.state() == State::Up || self.works == Some(false) {
            return None;
        }
        Some(if session.neighbor_ended() {
            format!(
                "{neighbor} shut the session down administratively, which is not a path failure"
            )
        } else {
            format!(
                "waiting up to {:?} for {neighbor}; the state is unchanged until then",
                patience(session)
            )
        })
    }
}

fn patience(session: &Session) -> Duration {
    PACKETS * session.settings().idle_tx.duration()
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use bfd::{Arrival, Hops, Interval, Key, Output, SessionId, Sessions, Settings};
    use vrrp::InterfaceId;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SETTINGS: Settings =
        Settings::on_link(Interval::from_millis(10), std::num::NonZeroU8::new(5).unwrap());

    /// This node (0), which follows its session, and the neighbour (1).
    struct Link {
        now: Time,
        nodes: [Sessions; 2],
        id: SessionId,
        standing: Standing,
        /// What was told, and after how many milliseconds.
        told: Vec<(Option<bool>, u64)>,
    }

    fn address(node: u8) -> IpAddr {
        [198, 51, 100, node + 1].into()
    }

    fn key(node: u8) -> Key {
        let (local, remote) = (address(node), address(1 - node));
        Key { hops: Hops::Single, interface: Some(InterfaceId(0)), local, remote }
    }

    impl Link {
        /// Both have a session, and this node begins to follow it.
        fn new(known: Option<bool>) -> Self {
            let (now, mut nodes) = (Time::from_millis(0), [Sessions::new(1), Sessions::new(2)]);
            let id = nodes[0].add(key(0), SETTINGS, now);
            let standing = Standing::patient(known, nodes[0].session(id).unwrap(), now);
            Self { now, nodes, id, standing, told: Vec::new() }
        }

        fn neighbor_begins(&mut self) {
            self.nodes[1].add(key(1), SETTINGS, self.now);
        }

        fn neighbor_ends(&mut self) {
            let id = self.nodes[1].iter().next().unwrap().id();
            self.nodes[1].remove(id, self.now);
        }

        /// The process of this node dies, and another one goes on after that time.
        fn crash(&mut self, away: Duration) {
            let saved = self.nodes[0].session(self.id).unwrap().save();
            self.nodes[0] = Sessions::new(3);
            self.run(away);
            self.nodes[0].resume(&saved, SETTINGS, self.now);
            let session = self.nodes[0].session(self.id).unwrap();
            self.standing = Standing::patient(self.standing.works, session, self.now);
            self.look(None);
        }

        fn look(&mut self, change: Option<(State, bool)>) {
            let Some(session) = self.nodes[0].session(self.id) else { return };
            let (state, ended) = change.unwrap_or((session.state(), session.neighbor_ended()));
            if self.standing.look(state, ended, session, self.now) {
                let at = self.now.since(Time::from_millis(0)).as_millis() as u64;
                self.told.push((self.standing.works, at));
            }
        }

        fn run(&mut self, time: Duration) {
            let end = self.now + time;
            while self.now < end {
                for node in [0, 1] {
                    self.nodes[node].handle_timeout(self.now);
                    while let Some(output) = self.nodes[node].poll_output() {
                        match output {
                            Output::Transmit(packet) => {
                                let arrival = Arrival {
                                    hops: Hops::Single,
                                    interface: InterfaceId(0),
                                    from: packet.key.local,
                                    to: packet.key.remote,
                                    ttl: packet.ttl,
                                    at: self.now,
                                    payload: &packet.payload,
                                };
                                let _ = self.nodes[1 - node].handle(&arrival, self.now);
                            }
                            Output::Change(it) if node == 0 => {
                                let ended = it.cause == bfd::Cause::NeighborAdminDown;
                                self.look(Some((it.to, ended)));
                            }
                            _ => {}
                        }
                    }
                }
                if self.standing.poll_timeout().is_some_and(|at| at <= self.now) {
                    self.look(None);
                    let next = self.standing.poll_timeout();
                    assert!(next.is_none_or(|at| at > self.now), "it would look for ever");
                }
                self.now += MS;
            }
        }

        fn state(&self) -> State {
            self.nodes[0].session(self.id).unwrap().state()
        }
    }

    #[test]
    fn a_new_session_changes_nothing_before_its_neighbour_could_answer() {
        // Its path was up, with another source address.
        let mut link = Link::new(Some(true));
        link.look(None);
        link.run(1500 * MS);
        link.neighbor_begins();
        link.run(5000 * MS);
        assert_eq!((link.state(), &*link.told), (State::Up, &[][..]));
        // From then on a failure counts at once.
        link.nodes[1] = Sessions::new(4);
        link.run(100 * MS);
        assert!(matches!(*link.told, [(Some(false), 6500..6600)]), "{:?}", link.told);
        // Who never answers is down at last.
        let mut link = Link::new(None);
        link.run(5000 * MS);
        assert_eq!(link.told, [(Some(false), 3000)]);
    }

    #[test]
    fn a_crash_of_this_process_is_no_failure_of_the_path() {
        let mut link = Link::new(None);
        link.neighbor_begins();
        link.run(5000 * MS);
        let told = link.told.clone();
        assert!(matches!(*told, [(Some(true), _)]), "{told:?}");
        // The neighbour misses it, and needs a second to come back.
        link.crash(200 * MS);
        link.run(5000 * MS);
        assert_eq!((link.state(), &link.told), (State::Up, &told));
        assert!(link.nodes[0].session(link.id).unwrap().counters().failures > 0, "it was missed");
        // A path that was cut meanwhile is down after the patience.
        link.nodes[1] = Sessions::new(4);
        link.crash(20 * MS);
        link.run(5000 * MS);
        assert_eq!(link.told[1..], [(Some(false), 10_200 + 20 + 3000)]);
    }

    #[test]
    fn a_neighbour_that_ends_on_purpose_changes_nothing() {
        let mut link = Link::new(None);
        link.neighbor_begins();
        link.run(5000 * MS);
        link.neighbor_ends();
        link.run(10_000 * MS);
        assert_eq!((link.state(), link.told.len()), (State::Down, 1), "{:?}", link.told);
        // The next process knows it too.
        link.crash(100 * MS);
        link.run(10_000 * MS);
        assert_eq!((link.state(), link.told.len()), (State::Down, 1), "{:?}", link.told);
        link.neighbor_begins();
        link.run(5000 * MS);
        assert_eq!((link.state(), link.told.len()), (State::Up, 1), "{:?}", link.told);
    }
}
