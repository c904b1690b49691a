//! Assigns ids to interfaces and trackers that stay the same over reloads, as the engine requires.

use std::collections::HashMap;

use vrrp::{InterfaceId, TrackKind, TrackerId};

#[derive(Debug, Default)]
pub(crate) struct Ids {
    interfaces: HashMap<String, InterfaceId>,
    interface_names: Vec<String>,
    trackers: HashMap<(TrackKind, String), TrackerId>,
}

impl Ids {
    pub(crate) fn interface(&mut self, name: &str) -> InterfaceId {
        if let Some(id) = self.interfaces.get(name) {
            return *id;
        }
        let id = InterfaceId(self.interface_names.len() as u32);
        self.interface_names.push(name.to_owned());
        self.interfaces.insert(name.to_owned(), id);
        id
    }

    pub(crate) fn interface_name(&self, id: InterfaceId) -> Option<&str> {
        self.interface_names.get(id.0 as usize).map(String::as_str)
    }

    pub(crate) fn tracker(&mut self, kind: TrackKind, name: &str) -> TrackerId {
        let key = (kind, name.to_owned());
        if let Some(id) = self.trackers.get(&key) {
            return *id;
        }
        let id = TrackerId(self.trackers.len() as u32);
        self.trackers.insert(key, id);
        id
    }
}
