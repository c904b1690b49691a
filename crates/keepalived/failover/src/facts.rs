//! Batches simultaneous changes of tracked objects and source addresses into one input. Applied one by one, they
//! could pass through a state that never existed: for example, a router would briefly leave FAULT when only the
//! reason changes.

use vrrp::{Changes, Input, RouterId, Source, TrackerId, TrackerState};

use crate::role::Role;

impl Role {
    /// Decides once on all that `look` reports. Until it returns, the engine knows nothing of that.
    pub(crate) fn together<T>(&mut self, look: impl FnOnce(&mut Self) -> T) -> T {
        if self.gathered.is_some() {
            return look(self);
        }
        self.gathered = Some(Changes::default());
        let result = look(self);
        if let Some(facts) = self.gathered.take() {
            self.decide(facts);
        }
        result
    }

    /// A second state of one object belongs to a later moment, and must not hide the first: decides on that now.
    pub(crate) fn decide_earlier_state(&mut self, id: TrackerId) {
        let gathered = self.gathered.as_mut().filter(|it| it.trackers.contains_key(&id));
        if let Some(facts) = gathered.map(std::mem::take) {
            self.decide(facts);
        }
    }

    fn decide(&mut self, facts: Changes) {
        let has_trackers = !facts.trackers.is_empty();
        if has_trackers || !facts.sources.is_empty() {
            let now = self.now();
            self.engine.handle(Input::Changes(facts), now);
        }
        if has_trackers {
            self.follow_anycast();
        }
    }

    /// Reports the state of a tracked object.
    pub(crate) fn report_tracker(&mut self, id: TrackerId, state: TrackerState) {
        self.together(|role| role.gathered.get_or_insert_default().trackers.insert(id, state));
    }

    /// Reports the source addresses of routers.
    pub(crate) fn report_sources(&mut self, sources: Vec<(RouterId, Source)>) {
        self.together(|role| role.gathered.get_or_insert_default().sources.extend(sources));
    }
}
