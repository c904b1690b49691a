//! The interface through which the control plane inspects and changes the running proxy.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};

use haproxy_cfg::model::{Config, Global};
use proxy_core::state::Generation;
use proxy_io::clock::Millis;
use proxy_transport::listen::Listeners;
use tokio::sync::mpsc;

/// A completion token. Its creator waits until all clones are dropped.
pub type Token = mpsc::Sender<()>;

/// The running proxy, as the runtime API uses it.
pub trait Running: Send + Sync + 'static {
    /// The active configuration and its state.
    fn generation(&self) -> Arc<Generation>;
    /// All listening sockets.
    fn listeners(&self) -> Listeners;
    /// Activates a configuration with different backends or servers. Returns `false` if generation `from` is no
    /// longer active.
    fn try_apply(&self, config: Config, from: u64) -> bool;
    /// Activates the backends and servers that `change` derives from the active generation, if it returns any. Never
    /// waits: returns `false` without calling it while another change is in progress, or the process is stopping.
    fn try_derive(&self, change: &mut dyn FnMut(&Generation) -> Option<Config>) -> bool {
        let generation = self.generation();
        change(&generation).is_none_or(|config| self.try_apply(config, generation.id))
    }
    /// How many connections each thread serves.
    fn connections_per_thread(&self) -> Vec<u32>;
    /// Sends a clone of `token` to each thread, if there are any. A thread drops it once its pending work is done.
    fn sync_threads(&self, token: Token);
    /// Modifies the active configuration, including its listeners. `change` sees the latest one, because a reload may
    /// have been in progress when the command arrived.
    ///
    /// # Errors
    /// The modified configuration cannot be used.
    fn modify_config(&self, change: &mut dyn FnMut(&mut Config)) -> Result<(), String>;
}

/// The running proxy, once it has started. An extension of the process.
#[derive(Default)]
pub(crate) struct Started(pub(crate) OnceLock<Arc<dyn Running>>);

/// Past problems that operators can query. An extension of the process.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// The startup messages (`show startup-logs`).
    pub(crate) startup: Mutex<String>,
    /// How long the process took to start.
    pub(crate) boot_millis: AtomicU64,
    /// Why the last reload was refused.
    pub(crate) reload_error: Mutex<Option<String>>,
    /// When a connection last could not be accepted for lack of descriptors or memory.
    pub(crate) exhausted_at: Mutex<Option<Millis>>,
}

/// The number of warnings since the start. The program counts them, because some precede the proxy.
pub static WARNINGS: AtomicU64 = AtomicU64::new(0);

/// `node`, or the host's name.
pub(crate) fn node(global: &Global) -> String {
    global.node.clone().unwrap_or_else(sys::users::host_name)
}
