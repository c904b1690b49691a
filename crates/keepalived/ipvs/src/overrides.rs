//! Reads the operators' overrides from the node's store, and lists the servers that they apply to.

use std::collections::BTreeMap;
use std::sync::Arc;

use control::api::Reply;
use control::balancing::Connections;
use control::overrides::{Override, Target};
use control::supervisor::Launch;

use crate::balancer::{Balancer, now};
use crate::core::{Plan, SavedService, SideEffects, VsPlan};
use crate::store::PreviousData;

/// Maximum number of names in a message.
const MAX_NAMES: usize = 4;

/// Where the overrides come from.
pub(crate) struct Source {
    store: Option<overrides::Store>,
    /// Overrides of a process of release 0.1.0 that are not in the store yet.
    inherited: Vec<Override>,
}

impl Source {
    /// The source, and the overrides to start with. While the store cannot be read, those of the previous process stay.
    pub(crate) fn open(
        launch: &Launch,
        previous: &PreviousData,
        plan: &Plan,
        node: Option<&str>,
    ) -> (Self, Vec<Override>) {
        let store = launch.options.override_store.clone().filter(|_| !launch.release);
        let store = store.map(|(path, socket)| overrides::Store::new(path, socket));
        let node = node.map_or_else(sys::users::host_name, str::to_owned);
        let saved = || SavedService::overrides(&previous.services, plan, &node, now());
        let inherited = if previous.kept.overrides_stored { Vec::new() } else { saved() };
        let mut source = Self { store, inherited };
        let list = source.list().unwrap_or_else(|error| {
            log::error!("{error}");
            saved()
        });
        (source, list)
    }

    /// Whether the next process can take all overrides from the store.
    pub(crate) fn is_stored(&self) -> bool {
        self.inherited.is_empty()
    }

    fn list(&mut self) -> Result<Vec<Override>, overrides::store::Error> {
        let Some(store) = &self.store else { return Ok(self.inherited.clone()) };
        if !self.inherited.is_empty() {
            match store.add(&self.inherited) {
                Ok(()) => self.inherited.clear(),
                Err(error) => log::warn!("{error}; those from before the upgrade stay in memory"),
            }
        }
        Ok([store.list()?, self.inherited.clone()].concat())
    }
}

impl Balancer {
    /// Reads the store again.
    pub(crate) fn read_overrides(&mut self) -> Reply {
        let list = match self.overrides.list() {
            Ok(list) => list,
            Err(error) => return Reply::Error(error.to_string()),
        };
        let effects = self.core.set_overrides(&list, now());
        self.carry_out();
        self.maintenance.count_at = Some(now().mono);
        Reply::Done(effect_on_clients(&effects.draining).to_owned() + &lost_quorums(&effects))
    }

    /// The servers that a target matches.
    pub(crate) fn states(&mut self, target: Option<&Target>, with_connections: bool) -> Reply {
        let (kernel, mut known) = (&mut self.kernel, BTreeMap::new());
        let has_ipvs = kernel.is_open();
        let counts = with_connections && has_ipvs;
        let mut states = self.core.states(target, |destinations| {
            let mut sum = Connections::default();
            for (key, address) in destinations.iter().filter(|_| counts) {
                let states = known.entry(*key).or_insert_with(|| {
                    let states = kernel.connections(key).unwrap_or_default().into_iter();
                    states
                        .map(|it| (it.address, (it.active, it.inactive)))
                        .collect::<BTreeMap<_, _>>()
                });
                let (active, inactive) = states.get(address).copied().unwrap_or_default();
                sum.active += u64::from(active);
                sum.inactive += u64::from(inactive);
            }
            sum
        });
        // Without IPVS no server gets clients.
        for state in states.iter_mut().filter(|_| !has_ipvs) {
            (state.usable, state.usable_in_backend) = (false, 0);
        }
        Reply::Servers(states)
    }
}

/// Explains what happens to the clients of a draining server, where this depends on the scheduler.
fn effect_on_clients(draining: &[Arc<VsPlan>]) -> &'static str {
    let uses = |names: &[&str]| {
        draining.iter().any(|it| names.contains(&&*it.model.scheduler.to_string()))
    };
    if uses(&["dh"]) {
        "; the dh scheduler has no fallback: new connections to this server are refused until it \
         is removed (`server disable` removes it at once)"
    } else if uses(&["sh", "mh"]) {
        "; new connections from its clients go to the other servers"
    } else {
        ""
    }
}

/// Names the virtual servers that have lost their quorum: that also affects the clients of other servers.
fn lost_quorums(SideEffects { lost_quorum, .. }: &SideEffects) -> String {
    let name = |plan: &Arc<VsPlan>| match plan.sorry {
        Some(_) => format!("{} (its sorry server replaces all real servers)", plan.label),
        None => plan.label.to_string(),
    };
    let names = lost_quorum.iter().take(MAX_NAMES).map(name).collect::<Vec<_>>().join(", ");
    match lost_quorum.len() {
        0 => String::new(),
        1..=MAX_NAMES => format!("; this causes loss of quorum: {names}"),
        all => format!("; this causes loss of quorum: {names} and {} more", all - MAX_NAMES),
    }
}
