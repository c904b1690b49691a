//! The engine's ids of the plan's routers.

use std::collections::HashMap;

use vrrp::{Engine, RouterId};

use crate::plan::{Plan, RouterPlan};

/// Maps between router ids and indexes in the plan.
#[derive(Debug)]
pub(crate) struct Routers {
    /// In the plan's order.
    pub(crate) ids: Vec<RouterId>,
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

    /// A router's part of the plan.
    pub(crate) fn plan<'p>(&self, plan: &'p Plan, id: RouterId) -> Option<&'p RouterPlan> {
        plan.routers.get(self.index(id)?)
    }
}
