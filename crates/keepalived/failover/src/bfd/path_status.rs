//! Derives the path state that trackers see from a session's state. A session that is not up is not a failure
//! before the neighbour has had time to respond, or after an administrative shutdown. No I/O.

use std::time::Duration;

use bfd::{Session, State};
use vrrp::Time;

/// A neighbour gets this many idle intervals (`idle_tx`) to bring a session up.
const GRACE_INTERVALS: u32 = 3;

/// The reported state of a session's path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PathStatus {
    /// Whether the path works; `None`: not known yet.
    pub(super) works: Option<bool>,
    /// The end of the grace period, in which a session that is not up changes nothing.
    until: Option<Time>,
}

impl PathStatus {
    /// For a session that starts or resumes on a running node: the known state stays until the neighbour has had time
    /// to respond.
    pub(super) fn with_grace(known: Option<bool>, session: &Session, now: Time) -> Self {
        Self { works: known, until: Some(now + grace_period(session)) }
    }

    /// Applies the session's state. `ended`: the neighbour shut it down administratively. Returns whether
    /// [`PathStatus::works`] has changed.
    pub(super) fn update(
        &mut self,
        state: State,
        ended: bool,
        session: &Session,
        now: Time,
    ) -> bool {
        let before = self.works;
        match (state, self.until) {
            (State::Up, until) => {
                // A resumed session keeps its grace period until it has received a packet.
                let is_proven = session.counters().received > 0;
                self.works = Some(true);
                self.until = until.filter(|at| !is_proven && *at > now);
            }
            _ if ended => self.until = None,
            (_, Some(until)) if until > now => {}
            // The neighbour is sending again after its shutdown.
            (State::Init, None) if before != Some(false) => {
                self.until = Some(now + grace_period(session));
            }
            _ => (self.works, self.until) = (Some(false), None),
        }
        self.works != before
    }

    /// When to call [`Self::update`] again.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.until
    }

    /// Why a session that is not up changes nothing; `None`: it is up, or counts as down.
    pub(super) fn wait_reason(&self, session: &Session) -> Option<String> {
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
                grace_period(session)
            )
        })
    }
}

fn grace_period(session: &Session) -> Duration {
    GRACE_INTERVALS * session.settings().idle_tx.duration()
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
        status: PathStatus,
        /// The reported states, each with its time in milliseconds.
        reported: Vec<(Option<bool>, u64)>,
    }

    fn address(node: u8) -> IpAddr {
        [198, 51, 100, node + 1].into()
    }

    fn key(node: u8) -> Key {
        let (local, remote) = (address(node), address(1 - node));
        Key { hops: Hops::Single, interface: Some(InterfaceId(0)), local, remote }
    }

    impl Link {
        /// Creates this node's session, with a known previous state.
        fn new(known: Option<bool>) -> Self {
            let (now, mut nodes) = (Time::from_millis(0), [Sessions::new(1), Sessions::new(2)]);
            let id = nodes[0].add(key(0), SETTINGS, now);
            let status = PathStatus::with_grace(known, nodes[0].session(id).unwrap(), now);
            Self { now, nodes, id, status, reported: Vec::new() }
        }

        fn start_neighbor(&mut self) {
            self.nodes[1].add(key(1), SETTINGS, self.now);
        }

        fn stop_neighbor(&mut self) {
            let id = self.nodes[1].iter().next().unwrap().id();
            self.nodes[1].remove(id, self.now);
        }

        /// Kills this node's process, and resumes in a new one after the given time.
        fn crash(&mut self, away: Duration) {
            let saved = self.nodes[0].session(self.id).unwrap().save();
            self.nodes[0] = Sessions::new(3);
            self.run(away);
            self.nodes[0].resume(&saved, SETTINGS, self.now);
            let session = self.nodes[0].session(self.id).unwrap();
            self.status = PathStatus::with_grace(self.status.works, session, self.now);
            self.update(None);
        }

        fn update(&mut self, change: Option<(State, bool)>) {
            let Some(session) = self.nodes[0].session(self.id) else { return };
            let (state, ended) = change.unwrap_or((session.state(), session.neighbor_ended()));
            if self.status.update(state, ended, session, self.now) {
                let at = self.now.since(Time::from_millis(0)).as_millis() as u64;
                self.reported.push((self.status.works, at));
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
                                self.update(Some((it.to, ended)));
                            }
                            _ => {}
                        }
                    }
                }
                if self.status.poll_timeout().is_some_and(|at| at <= self.now) {
                    self.update(None);
                    let next = self.status.poll_timeout();
                    assert!(next.is_none_or(|at| at > self.now), "the timer did not advance");
                }
                self.now += MS;
            }
        }

        fn state(&self) -> State {
            self.nodes[0].session(self.id).unwrap().state()
        }
    }

    #[test]
    fn new_session_keeps_the_known_state_during_the_grace_period() {
        // Its path was up, with another source address.
        let mut link = Link::new(Some(true));
        link.update(None);
        link.run(1500 * MS);
        link.start_neighbor();
        link.run(5000 * MS);
        assert_eq!((link.state(), &*link.reported), (State::Up, &[][..]));
        // From then on a failure counts at once.
        link.nodes[1] = Sessions::new(4);
        link.run(100 * MS);
        assert!(matches!(*link.reported, [(Some(false), 6500..6600)]), "{:?}", link.reported);
        // A neighbour that never responds is down after the grace period.
        let mut link = Link::new(None);
        link.run(5000 * MS);
        assert_eq!(link.reported, [(Some(false), 3000)]);
    }

    #[test]
    fn process_crash_is_not_a_path_failure() {
        let mut link = Link::new(None);
        link.start_neighbor();
        link.run(5000 * MS);
        let reported = link.reported.clone();
        assert!(matches!(*reported, [(Some(true), _)]), "{reported:?}");
        // The neighbour's session times out, and needs a second to recover.
        link.crash(200 * MS);
        link.run(5000 * MS);
        assert_eq!((link.state(), &link.reported), (State::Up, &reported));
        assert!(link.nodes[0].session(link.id).unwrap().counters().failures > 0, "no timeout");
        // A path that was cut meanwhile is down after the grace period.
        link.nodes[1] = Sessions::new(4);
        link.crash(20 * MS);
        link.run(5000 * MS);
        assert_eq!(link.reported[1..], [(Some(false), 10_200 + 20 + 3000)]);
    }

    #[test]
    fn administrative_shutdown_keeps_the_state() {
        let mut link = Link::new(None);
        link.start_neighbor();
        link.run(5000 * MS);
        link.stop_neighbor();
        link.run(10_000 * MS);
        assert_eq!((link.state(), link.reported.len()), (State::Down, 1), "{:?}", link.reported);
        // The shutdown survives a restart.
        link.crash(100 * MS);
        link.run(10_000 * MS);
        assert_eq!((link.state(), link.reported.len()), (State::Down, 1), "{:?}", link.reported);
        link.start_neighbor();
        link.run(5000 * MS);
        assert_eq!((link.state(), link.reported.len()), (State::Up, 1), "{:?}", link.reported);
    }
}
