//! Connects the engine to the BFD sessions that monitor masters ([`super::watch`] selects them).

use std::net::IpAddr;
use std::time::Duration;

use bfd::{Cause, Change, Hops, Key, SessionRequest, State};
use vrrp::{
    Engine, Family, Input, MasterPath, PathState, RouterConfig, RouterId, RouterSnapshot, Time,
    Transport,
};

use super::{Bfd, SavedSession, unspecified};
use crate::plan::{Ids, Plan};
use crate::view::View;

impl Bfd {
    /// Handles [`vrrp::Output::Watch`]. Returns the state of the path, for the engine.
    pub(crate) fn watch(
        &mut self,
        router: RouterId,
        path: Option<MasterPath>,
        now: Time,
    ) -> Option<Input<'static>> {
        if self.is_disabled {
            return None;
        }
        self.watch.request((router, path), &mut self.sessions, now).map(path_input)
    }

    /// Handles a session's state change. Returns the new state of its path, if we monitor a master with it.
    pub(crate) fn path_changed(&mut self, change: &Change, now: Time) -> Option<Input<'static>> {
        let (path @ MasterPath { master, .. }, mut state) =
            self.watch.handle_change(change, &mut self.sessions, now)?;
        if state == PathState::Lost
            && let Some(when) = self.reception.local_cause(master, now)
        {
            log::info!("BFD lost {master} {when}: using adverts only");
            state = PathState::Unwatched;
        }
        Some(Input::Path { path, state })
    }

    /// Runs the timers of fast takeover; `None` if none is due. Returns the states of newly established paths.
    pub(crate) fn handle_watch_timeout(&mut self, now: Time) -> Option<Vec<Input<'static>>> {
        self.watch.poll_timeout().filter(|at| *at <= now)?;
        let established = self.watch.handle_timeout(&mut self.sessions, now);
        for (path, _) in &established {
            self.reception.calibrate(path.master, now);
        }
        Some(established.into_iter().map(path_input).collect())
    }

    /// Records that the event loop woke up `late` after its deadline.
    pub(crate) fn record_wakeup(&mut self, late: Duration, now: Time) {
        self.reception.record_wakeup(late, now);
    }

    /// Ends the sessions that monitor us, so that no backup takes over while this process cannot send.
    pub(crate) fn end_incoming(&mut self, now: Time) {
        self.watch.end_incoming(&mut self.sessions, now);
    }

    /// The neighbours that monitor a MASTER.
    pub(crate) fn watchers(&self, router: &RouterSnapshot, engine: &Engine) -> Vec<IpAddr> {
        let interface = engine.config(router.id).and_then(|config| config.interface.as_ref());
        let local = interface.map(|interface| interface.id).zip(router.source);
        local.map(|local| self.watch.watchers(local, &self.sessions)).unwrap_or_default()
    }

    /// Handles a neighbour's request to monitor us.
    pub(super) fn accept(&mut self, stranger: &SessionRequest, view: View<'_>) {
        let shares_router = masters_for(&stranger.key, view.engine).next().is_some();
        self.watch.accept(stranger, shares_router, &mut self.sessions, view.now().mono);
    }

    /// Resumes the `previous` process's sessions for fast takeover, after the configured sessions are set up.
    pub(super) fn configure_watch(
        &mut self,
        previous: Vec<SavedSession>,
        plan: &Plan,
        ids: &mut Ids,
        now: Time,
    ) {
        for (mut saved, interface) in previous {
            let Some(interface) = interface else { continue };
            saved.key.interface = Some(ids.interface(&interface));
            self.watch.resume(&saved, &mut self.sessions, now);
        }
        let is_configured = |path: &MasterPath| {
            plan.sessions.iter().any(|it| it.neighbor == path.master && !it.multihop)
        };
        self.watch.reconcile(is_configured, &mut self.sessions, now);
    }

    /// The ports on which neighbours may want to monitor us, each with the unspecified address of its family.
    pub(super) fn takeover_ports(&self, engine: &Engine) -> Vec<(Hops, IpAddr)> {
        let configs = engine.routers().filter_map(|router| engine.config(router));
        let watched = configs.filter(|it| it.fast_takeover && !self.is_disabled);
        watched.map(|it| (Hops::Private, unspecified(it.family))).collect()
    }
}

/// The inputs for our MASTERs, if a session's change shows that a backup has started to monitor them, or has lost them.
pub(crate) fn inputs_for_masters(change: &Change, engine: &Engine) -> Vec<Input<'static>> {
    // The session need not be new: the one that monitored the master before we took over stays for a while.
    let is_followed = matches!((change.from, change.to), (State::Down, State::Init | State::Up));
    let input = match change.key.hops {
        Hops::Private if matches!(change.cause, Cause::NeighborDown(_)) => {
            |router| Input::Missed { router }
        }
        Hops::Private if is_followed => |router| Input::Followed { router },
        // A backup may monitor us with a configured session, which both sides lose at the same time.
        Hops::Single if change.to == State::Up => |router| Input::Missed { router },
        _ => return Vec::new(),
    };
    masters_for(&change.key, engine).map(input).collect()
}

fn path_input((path, state): (MasterPath, PathState)) -> Input<'static> {
    Input::Path { path, state }
}

/// Our MASTERs for which the neighbour of this session may be a backup.
fn masters_for(key: &Key, engine: &Engine) -> impl Iterator<Item = RouterId> {
    let is_local = |source| source == key.local || key.local == unspecified(Family::of(&source));
    engine.routers().filter(move |&router| {
        engine.source(router).is_some_and(is_local)
            && engine.holds(router)
            && engine.config(router).is_some_and(|config| is_neighbour(config, key))
    })
}

/// Whether the remote end of a session may be a backup of the router.
fn is_neighbour(config: &RouterConfig, key: &Key) -> bool {
    let interface = config.interface.as_ref().map(|interface| interface.id);
    let is_peer = match &config.transport {
        Transport::Multicast { .. } => true,
        Transport::Unicast { peers } => peers.iter().any(|peer| peer.address == key.remote),
    };
    config.fast_takeover && key.interface.is_none_or(|it| interface == Some(it)) && is_peer
}
