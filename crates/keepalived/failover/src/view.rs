//! Read-only access to the configuration, the engine and the kernel state, for the role's parts.

use keepalived_conf::model::Model;
use sys::clock::unix_now;
use sys::event_loop::EventLoop;
use vrrp::{Engine, Now, RouterId, Time};

use crate::kernel::KernelState;
use crate::plan::{Plan, RouterPlan, Routers};

/// The state that every part may read, and that only the role changes.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) model: &'a Model,
    pub(crate) plan: &'a Plan,
    pub(crate) routers: &'a Routers,
    pub(crate) engine: &'a Engine,
    pub(crate) kernel: &'a KernelState,
    /// For the clock, for wakers, and to register sockets.
    pub(crate) events: &'a EventLoop,
}

impl<'a> View<'a> {
    pub(crate) fn now(self) -> Now {
        now(self.events)
    }

    /// All routers, in the order of the configuration.
    pub(crate) fn all_routers(self) -> impl Iterator<Item = (RouterId, &'a RouterPlan)> {
        self.routers.ids().zip(&self.plan.routers)
    }

    /// A router's part of the plan; `None` if a reload has removed the router.
    pub(crate) fn router(self, id: RouterId) -> Option<&'a RouterPlan> {
        self.plan.routers.get(self.routers.index(id)?)
    }

    /// The router that the plan has under this name.
    pub(crate) fn router_id(self, name: &str) -> Option<RouterId> {
        self.routers.id(*self.plan.indexes.get(name)?)
    }

    pub(crate) fn router_name(self, id: RouterId) -> String {
        self.engine.config(id).map_or_else(String::new, |config| config.name.clone())
    }

    /// The router that a client's request names. A sync group is represented by its first member.
    pub(crate) fn requested_router(self, name: &str) -> Result<RouterId, String> {
        let member = || {
            let groups = self.engine.snapshot(self.now()).groups;
            groups.iter().find(|group| group.name == name)?.members.first().copied()
        };
        let found = self.engine.find(name).or_else(member);
        found.ok_or_else(|| format!("there is no vrrp_instance {name}"))
    }
}

pub(crate) fn now(events: &EventLoop) -> Now {
    Now::new(Time(events.now()), unix_now())
}
