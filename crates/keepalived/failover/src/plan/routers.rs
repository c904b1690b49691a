//! The engine's ids of the plan's routers.

use std::collections::HashMap;

use vrrp::{Engine, RouterId};

/// Maps between router ids and indexes in the plan.
#[derive(Debug)]
pub(crate) struct Routers {
    ids: Vec<RouterId>,
    indexes: HashMap<RouterId, usize>,
}

impl Routers {
    /// The routers that the engine has after it was started or reloaded with a plan.
    pub(crate) fn of(engine: &Engine) -> Self {
        let ids: Vec<_> = engine.routers().collect();
        let indexes = ids.iter().enumerate().map(|(index, id)| (*id, index)).collect();
        Self { ids, indexes }
    }

    /// A router's index in the plan; `None` if a reload has removed it.
    pub(crate) fn index(&self, id: RouterId) -> Option<usize> {
        self.indexes.get(&id).copied()
    }

    pub(crate) fn id(&self, index: usize) -> Option<RouterId> {
        self.ids.get(index).copied()
    }

    /// All ids, in the plan's order.
    pub(crate) fn ids(&self) -> impl ExactSizeIterator<Item = RouterId> {
        self.ids.iter().copied()
    }
}
