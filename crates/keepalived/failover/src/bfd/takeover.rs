//! Connects the engine to the BFD sessions that monitor masters ([`crate::bfd::watch`] selects them).

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bfd::{Change, Hops, Key, Saved, Stranger};
use vrrp::{
    Family, Input, InterfaceId, MasterPath, PathState, RouterConfig, RouterId, RouterSnapshot,
    Transport,
};

use crate::role::Role;

/// Real-time priority of the timing thread while BFD counts on it, unless the configuration says
/// something else: the lowest one comes before every normal process.
const REALTIME: u8 = 1;

impl Role {
    /// Carries out [`vrrp::Output::Watch`].
    pub(crate) fn watch_path(&mut self, router: RouterId, path: Option<MasterPath>) {
        if self.frame.launch.options.no_bfd {
            return;
        }
        let now = self.now().mono;
        let sessions = &mut self.sessions;
        let known = sessions.watch.request((router, path), &mut sessions.bfd, now);
        self.paths_are(known);
    }

    /// A session of any kind has another state.
    pub(crate) fn path_changed(&mut self, change: &Change) {
        let now = self.now().mono;
        let sessions = &mut self.sessions;
        let mut known = sessions.watch.handle_change(change, &mut sessions.bfd, now);
        if let Some((MasterPath { master, .. }, state @ PathState::Lost)) = &mut known
            && let Some(when) = sessions.hearing.local_cause(*master, now)
        {
            log::info!("BFD lost {master} {when}: using adverts only");
            *state = PathState::Unwatched;
        }
        self.paths_are(known);
        // The session need not be new: that by which we watched a master before we took over stays for a while.
        let is_heard = matches!(change.to, bfd::State::Init | bfd::State::Up);
        let is_followed =
            is_heard && change.from == bfd::State::Down && change.key.hops == Hops::Private;
        let is_missed = match change.key.hops {
            Hops::Private => matches!(change.cause, bfd::Cause::NeighborDown(_)),
            // A backup may watch us by a session of the configuration, which both sides lose at the same time.
            Hops::Single => change.to == bfd::State::Up,
            Hops::Multiple => false,
        };
        if is_followed || is_missed {
            let now = self.now();
            for router in self.mastered_for(&change.key) {
                let input =
                    if is_missed { Input::Missed { router } } else { Input::Followed { router } };
                self.engine.handle(input, now);
            }
        }
        if change.to == bfd::State::Up {
            self.tuning.request_realtime(REALTIME);
        }
    }

    /// Sessions that go on from an earlier process are up without a change of state.
    pub(crate) fn resume_punctuality(&mut self) {
        if self.sessions.bfd.iter().any(|session| session.state() == bfd::State::Up) {
            self.tuning.request_realtime(REALTIME);
        }
    }

    /// Nobody is to take over because this process is replaced, or will be silent for a moment.
    pub(crate) fn dismiss_watchers(&mut self) {
        let now = self.now().mono;
        let sessions = &mut self.sessions;
        sessions.watch.end_incoming(&mut sessions.bfd, now);
    }

    /// A neighbour would like to watch us.
    pub(crate) fn path_wanted(&mut self, stranger: &Stranger) {
        let shares_router = !self.mastered_for(&stranger.key).is_empty();
        let now = self.now().mono;
        let sessions = &mut self.sessions;
        sessions.watch.accept(stranger, shares_router, &mut sessions.bfd, now);
    }

    /// Our MASTERs of which the neighbour in this session may be a backup.
    fn mastered_for(&self, key: &Key) -> Vec<RouterId> {
        let is_shared = |&router: &RouterId| {
            let source = self.engine.source(router);
            let config = self.engine.config(router);
            let is_any =
                |it| key.local.is_unspecified() && Family::of(&it) == Family::of(&key.local);
            source.is_some_and(|source| source == key.local || is_any(source))
                && self.engine.holds(router)
                && config.is_some_and(|config| is_neighbour(config, key))
        };
        self.engine.routers().filter(is_shared).collect()
    }

    pub(crate) fn path_timers(&mut self) {
        let now = self.now().mono;
        let sessions = &mut self.sessions;
        if sessions.watch.poll_timeout().is_some_and(|at| at <= now) {
            let known = sessions.watch.handle_timeout(&mut sessions.bfd, now);
            for (path, _) in &known {
                sessions.hearing.calibrate(path.master, now);
            }
            self.paths_are(known);
            self.tuning.request_realtime(REALTIME);
        }
    }

    /// The sessions of the configuration are set up. `earlier` are others of the process before us.
    pub(crate) fn reconsider_paths(&mut self, earlier: Vec<Saved>) {
        let now = self.now().mono;
        let sessions = &mut self.sessions;
        for saved in &earlier {
            sessions.watch.resume(saved, &mut sessions.bfd, now);
        }
        let configured = &self.plan.sessions;
        let is_configured = |path: &MasterPath| {
            configured.iter().any(|it| it.neighbor == path.master && !it.multihop)
        };
        sessions.watch.reconcile(is_configured, &mut sessions.bfd, now);
    }

    /// Where neighbours may want to watch us: the port, and any address of the family.
    pub(crate) fn watched_ports(&self) -> Vec<(Hops, IpAddr)> {
        let configs = self.engine.routers().filter_map(|router| self.engine.config(router));
        let watched = configs.filter(|it| it.fast_takeover && !self.frame.launch.options.no_bfd);
        let any = |config: &RouterConfig| match config.family {
            Family::V4 => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            Family::V6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        let families: BTreeSet<IpAddr> = watched.map(any).collect();
        families.into_iter().map(|any| (Hops::Private, any)).collect()
    }

    /// The neighbours that watch a MASTER.
    pub(crate) fn watchers(&self, router: &RouterSnapshot) -> Vec<IpAddr> {
        let config = self.engine.config(router.id);
        let interface = config.and_then(|config| config.interface.as_ref());
        let place = interface.map(|interface| interface.id).zip(router.source);
        let sessions = &self.sessions;
        place.map(|place| sessions.watch.watchers(place, &sessions.bfd)).unwrap_or_default()
    }

    fn paths_are(&mut self, known: impl IntoIterator<Item = (MasterPath, PathState)>) {
        let now = self.now();
        for (path, state) in known {
            self.engine.handle(Input::Path { path, state }, now);
        }
    }
}

/// Whether somebody on this interface may be a backup of the router.
fn is_neighbour(config: &RouterConfig, key: &Key) -> bool {
    let interface: Option<InterfaceId> = config.interface.as_ref().map(|interface| interface.id);
    let is_peer = match &config.transport {
        Transport::Multicast { .. } => true,
        Transport::Unicast { peers } => peers.iter().any(|peer| peer.address == key.remote),
    };
    config.fast_takeover && key.interface.is_none_or(|it| interface == Some(it)) && is_peer
}
