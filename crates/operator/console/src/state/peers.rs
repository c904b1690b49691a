//! The results of the latest exchanges with other nodes, and the tasks that run them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;

use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The other nodes.
pub(crate) struct Peers {
    /// Identifies this process: a node may be listed with several addresses.
    id: String,
    pub(crate) known: RefCell<BTreeMap<IpAddr, Peer>>,
    /// Wakes the tasks. `true`: they exchange even if the last fingerprint of their node equals ours.
    pub(crate) wake: watch::Sender<bool>,
    pub(crate) tasks: RefCell<Vec<JoinHandle<()>>>,
}

/// The result of the last exchange with an address.
#[derive(Clone, Default)]
pub(crate) struct Peer {
    pub(crate) id: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) fingerprint: Option<String>,
    pub(crate) is_unreachable: bool,
}

impl Default for Peers {
    fn default() -> Self {
        Self {
            id: format!("{:016x}", RandomState::new().hash_one(std::process::id())),
            known: RefCell::default(),
            wake: watch::Sender::new(false),
            tasks: RefCell::default(),
        }
    }
}

impl Peers {
    /// Whether this node exchanges overrides with others.
    pub(crate) fn is_group(&self) -> bool {
        !self.tasks.borrow().is_empty()
    }

    /// Wakes the tasks after the records of this node have changed.
    pub(crate) fn sync_soon(&self) {
        self.wake.send_replace(false);
    }

    /// Identifies this process.
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// The id and the name that the node at this address last reported.
    pub(crate) fn identity(&self, address: IpAddr) -> (Option<String>, Option<String>) {
        let Peer { id, name, .. } = self.peer(address);
        (id, name)
    }

    pub(crate) fn peer(&self, address: IpAddr) -> Peer {
        self.known.borrow().get(&address).cloned().unwrap_or_default()
    }
}
