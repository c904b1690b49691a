//! What the control plane knows of the running proxy, and how it changes that.

use std::sync::{Arc, Mutex, OnceLock};

use haproxy_cfg::model::{Config, Global};
use proxy_core::state::World;
use proxy_io::clock::Millis;
use proxy_transport::listen::Listeners;
use tokio::sync::mpsc;

/// Somebody waits until all copies of it are dropped.
pub type Token = mpsc::Sender<()>;

/// What the API needs of the running proxy.
pub trait Running: Send + Sync + 'static {
    /// Its present configuration and state.
    fn world(&self) -> Arc<World>;
    /// Everything that it listens on.
    fn listeners(&self) -> Listeners;
    /// Goes over to a configuration with other servers or other settings of them, if the one with this
    /// number is still in force.
    fn change(&self, config: Config, from: u64) -> bool;
    /// How many connections each thread serves.
    fn threads(&self) -> Vec<u32>;
    /// Gives each thread, if there are any, a copy of this, which it drops when it has done what was to be done now.
    fn catch_up(&self, token: Token);
    /// Changes the configuration that is in force at that moment, also its listeners: a reload may have been
    /// under way when the order came.
    ///
    /// # Errors
    /// It cannot be used with the change.
    fn amend(&self, change: &mut dyn FnMut(&mut Config)) -> Result<(), String>;
}

/// The running proxy, once it has started. An extension of the process.
#[derive(Default)]
pub(crate) struct Started(pub(crate) OnceLock<Arc<dyn Running>>);

/// What operators can ask about past problems. An extension of the process.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// The messages of the start (`show startup-logs`).
    pub(crate) startup: Mutex<String>,
    /// Why the last reload was refused.
    pub(crate) refusal: Mutex<Option<String>>,
    /// When a connection last could not be accepted for lack of descriptors or memory.
    pub(crate) exhausted: Mutex<Option<Millis>>,
}

/// `node`, or the host's name.
pub(crate) fn node(global: &Global) -> String {
    global.node.clone().unwrap_or_else(sys::users::host_name)
}
