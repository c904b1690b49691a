//! The threads for the sockets of the runtime API and of `log-forward`.

use std::sync::Arc;

use proxy_core::state::World;
use proxy_io::background::Succession;
use proxy_io::lock::lock;
use tokio::sync::watch;

use super::{Handle, Shared};
use crate::admin::api;
use crate::running::Running;
use crate::runtime::log_forward;

/// Those of the configuration in force. They accept nobody when this is dropped, and end with their last clients.
#[derive(Debug, Default)]
pub(super) struct Talkers {
    stop: Option<watch::Sender<()>>,
    api: Succession,
    forward: Succession,
}

impl Shared {
    /// Serves all `stats socket`s on one thread, and `log-forward` on another: datagrams would be lost while a long
    /// answer is made.
    pub(super) fn talk(self: &Arc<Self>, world: &Arc<World>) {
        let mut left = lock(&self.listeners).clone();
        let binds =
            world.config.global.api.iter().flat_map(|bind| {
                bind.endpoints.iter().map(move |endpoint| (bind.clone(), endpoint))
            });
        let sockets: Vec<_> = binds
            .filter_map(|(bind, endpoint)| Some((left.take(endpoint, &bind.network)?, bind)))
            .collect();
        let mut forwards = Vec::new();
        for section in &world.config.forwards {
            let section = Arc::new(section.clone());
            for bind in &section.binds {
                let taken = bind.endpoints.iter().filter_map(|endpoint| {
                    Some((left.take(endpoint, &bind.network)?, Arc::clone(&section), bind.clone()))
                });
                forwards.extend(taken);
            }
        }
        let (stop, stopped) = watch::channel(());
        let mut talkers = lock(&self.talkers);
        drop(talkers.stop.replace(stop));
        let running: Arc<dyn Running> = Arc::new(Handle(Arc::clone(self)));
        if sockets.is_empty() {
            talkers.api = Succession::default();
        } else {
            let clients = api::Clients::new(world.config.global.api_clients);
            let (running, stopped) = (Arc::clone(&running), stopped.clone());
            let talking = || api::serve_all(sockets, running, clients, stopped);
            if let Err(error) = talkers.api.run("api", talking) {
                log::error!("cannot start the runtime API: {error}");
            }
        }
        if forwards.is_empty() {
            talkers.forward = Succession::default();
        } else {
            let forwarding = || log_forward::serve_all(forwards, running, stopped);
            if let Err(error) = talkers.forward.run("log-forward", forwarding) {
                log::error!("cannot start log-forward: {error}");
            }
        }
    }
}
