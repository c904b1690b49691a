//! SNMP notifications, with the same objects as Keepalived's. Its own MIB names the objects of a row without the
//! row's index.

use std::collections::HashMap;

use agentx::{Oid, Value, VarBind};
use control::Record;
use control::snapshot::State;
use keepalived_conf::model::{Model, Name};

use super::instances::{Router, initial_state, number};
use super::routers::{auth_error, protocol_error};
use super::table::ObjectValue;
use super::values::{int, text};
use super::{Mib, checkers, keepalived, rfc2787, rfc6527, routers_v2, routers_v3};

/// A notification: its name and its objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Trap {
    pub(crate) name: Oid,
    pub(crate) values: Vec<VarBind>,
}

impl Trap {
    /// Objects without a value are left out.
    pub(super) fn new(
        name: impl Into<Oid>,
        values: impl IntoIterator<Item = (Oid, ObjectValue)>,
    ) -> Self {
        let values =
            values.into_iter().filter_map(|(name, value)| Some(VarBind { name, value: value? }));
        Self { name: name.into(), values: values.collect() }
    }
}

/// A VrrpState: the daemon stops.
const SHUTDOWN: i32 = 5;

/// `router_id`, or the host's name.
pub(super) fn router_id(model: &Model) -> String {
    model.global.router_id.clone().unwrap_or_else(sys::users::host_name)
}

/// Creates the state-change traps of Keepalived's MIB. A sync group has the state that all its members have, or FAULT
/// if any member has it.
#[derive(Debug, Default)]
pub(crate) struct Transitions {
    /// The known states of virtual routers, and the last reported states of groups.
    states: HashMap<String, State>,
    groups: HashMap<String, State>,
}

impl Transitions {
    /// The traps for an event: `vrrpInstanceStateChange`, `vrrpSyncGroupStateChange`.
    pub(crate) fn traps(&mut self, event: &Record, model: &Model) -> Vec<Trap> {
        let (Some(name), Some(to)) = (event.subject.as_deref(), event.to.as_deref()) else {
            return Vec::new();
        };
        let states = [State::Backup, State::Master, State::Fault];
        let state = states.into_iter().find(|state| state.word() == to);
        // The shutdown is reported by [`Mib::shutdown_traps`] instead.
        let (Some(state), "transition") = (state, event.kind.as_str()) else { return Vec::new() };
        self.states.insert(name.to_owned(), state);
        let instance = instance_changed(model, name, number(Some(state)));
        instance.into_iter().chain(self.group_trap(name, state, model)).collect()
    }

    /// After a reload: forgets the states that are no longer followed. They would be stale when their
    /// routers and groups come back.
    pub(crate) fn prune(&mut self, model: &Model) {
        let is_wanted = model.global.snmp.traps && model.global.snmp.vrrp;
        let is_group = |name: &str| model.sync_groups.iter().any(|it| it.name.text == name);
        self.states.retain(|name, _| is_wanted && model.instance(name).is_some());
        self.groups.retain(|name, _| is_wanted && is_group(name.as_str()));
    }

    /// After a reload: the traps of groups whose state has changed because a member left. The other members' events may
    /// have arrived before the new configuration, while that member still counted.
    pub(crate) fn regroup(&mut self, model: &Model) -> Vec<Trap> {
        let mut traps = Vec::new();
        for group in &model.sync_groups {
            if self.groups.contains_key(&group.name.text)
                && let Some(first) = group.members.first()
                && let Some(&state) = self.states.get(&first.text)
                && group.members.iter().all(|it| self.states.get(&it.text) == Some(&state))
            {
                traps.extend(self.group_trap(&first.text, state, model));
            }
        }
        traps
    }

    fn group_trap(&mut self, member: &str, state: State, model: &Model) -> Option<Trap> {
        let group = model.sync_group_of(member)?;
        let follows = |member: &Name| self.states.get(&**member) == Some(&state);
        let is_settled = state == State::Fault || group.members.iter().all(follows);
        let before = self.groups.get(&*group.name);
        if !is_settled || before == Some(&state) {
            return None;
        }
        self.groups.insert(group.name.text.clone(), state);
        Some(group_changed(model, &group.name, number(Some(state))))
    }
}

fn instance_changed(model: &Model, name: &str, state: i32) -> Option<Trap> {
    let instance = model.instance(name)?;
    let values = [
        (keepalived![2, 3, 1, 2].into(), text(name)),
        (keepalived![2, 3, 1, 4].into(), int(state)),
        (keepalived![2, 3, 1, 5].into(), int(initial_state(instance))),
        (keepalived![1, 2, 0].into(), text(&router_id(model))),
    ];
    Some(Trap::new(keepalived![2, 10, 0, 2], values))
}

fn group_changed(model: &Model, name: &str, state: i32) -> Trap {
    let values = [
        (keepalived![2, 1, 1, 2].into(), text(name)),
        (keepalived![2, 1, 1, 3].into(), int(state)),
        (keepalived![1, 2, 0].into(), text(&router_id(model))),
    ];
    Trap::new(keepalived![2, 10, 0, 1], values)
}

/// Whether [`Mib::traps`] has traps for an event.
pub(crate) fn needs_snapshot(event: &Record, model: &Model) -> bool {
    let wanted = &model.global.snmp;
    match event.kind.as_str() {
        "transition" => (wanted.rfc_v2 || wanted.rfc_v3) && event.to.as_deref() == Some(MASTER),
        "rejected" => wanted.rfc_v2 || wanted.rfc_v3,
        "server-up" | "server-down" | "quorum-gained" | "quorum-lost" => wanted.checker,
        _ => false,
    }
}

const MASTER: &str = State::Master.word();

impl Mib {
    /// The shutdown trap of each virtual router, sync group and virtual server.
    pub(crate) fn shutdown_traps(&self) -> Vec<Trap> {
        let model = &self.data.model;
        let mut traps = Vec::new();
        if model.global.snmp.vrrp {
            traps.extend(
                model.vrrp.iter().filter_map(|it| instance_changed(model, &it.name, SHUTDOWN)),
            );
            traps.extend(
                model.sync_groups.iter().map(|it| group_changed(model, &it.name, SHUTDOWN)),
            );
        }
        if model.global.snmp.checker {
            traps.extend(checkers::shutdown_traps(&self.data));
        }
        traps
    }

    /// The traps for an event, with values from a snapshot taken after it.
    pub(crate) fn traps(&self, event: &Record) -> Vec<Trap> {
        let Some(subject) = event.subject.as_deref() else { return Vec::new() };
        if !needs_snapshot(event, &self.data.model) {
            return Vec::new();
        }
        if !matches!(event.kind.as_str(), "transition" | "rejected") {
            return checkers::trap(&self.data, event).into_iter().collect();
        }
        let at = self.data.model.vrrp.iter().position(|it| it.name == *subject);
        let Some(router) = at.and_then(|at| self.data.router(at)) else { return Vec::new() };
        let traps = match event.kind.as_str() {
            "transition" => self.new_master(&router),
            _ => self.rejected_advert(&router),
        };
        traps.into_iter().flatten().collect()
    }

    /// `vrrpTrapNewMaster`, `vrrpv3NewMaster`
    fn new_master(&self, router: &Router<'_>) -> [Option<Trap>; 2] {
        let wanted = &self.data.model.global.snmp;
        let old = routers_v2::index(router).filter(|_| wanted.rfc_v2).map(|index| {
            let objects = [Oid::from(rfc2787![1, 3, 1, 7]).with(&index)];
            self.trap(rfc2787![0, 1], objects)
        });
        let new = routers_v3::index(router).filter(|_| wanted.rfc_v3).map(|index| {
            let master = Oid::from(rfc6527![1, 1, 1, 1, 3]).with(&index);
            self.trap(rfc6527![0, 1], [master, Oid::from(rfc6527![1, 2, 5, 1, 2]).with(&index)])
        });
        [old, new]
    }

    /// `vrrpTrapAuthFailure`, `vrrpv3ProtoError`
    fn rejected_advert(&self, router: &Router<'_>) -> [Option<Trap>; 2] {
        let wanted = &self.data.model.global.snmp;
        let error = router.counters().last_error;
        let last = router.status.and_then(|status| {
            status.rejected.iter().min_by(|one, other| one.heard_ago.total_cmp(&other.heard_ago))
        });
        let old = routers_v2::index(router).filter(|_| wanted.rfc_v2).and_then(|index| {
            let source = routers_v2::ip_address(last?.address);
            let values = [
                (Oid::from(rfc2787![1, 5]).with(&index), source),
                (Oid::from(rfc2787![1, 6]).with(&index), int(auth_error(error)?)),
            ];
            Some(Trap::new(rfc2787![0, 2], values))
        });
        let is_protocol_error = wanted.rfc_v3 && protocol_error(error) != 0;
        let new = routers_v3::index(router).filter(|_| is_protocol_error).map(|index| {
            self.trap(rfc6527![0, 2], [Oid::from(rfc6527![1, 2, 5, 1, 6]).with(&index)])
        });
        [old, new]
    }

    /// A notification with the current values of these objects.
    fn trap(&self, name: impl Into<Oid>, objects: impl IntoIterator<Item = Oid>) -> Trap {
        let value = |name: Oid| {
            let value = Some(self.get(&name));
            (
                name,
                value.filter(|value| !matches!(value, Value::NoSuchInstance | Value::NoSuchObject)),
            )
        };
        Trap::new(name, objects.into_iter().map(value))
    }
}
