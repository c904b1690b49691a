//! Collects the state of this host for `standfast doctor`: programs, network, firewall, certificates.

mod expired;
mod snapshot;
mod system;
mod variables;

pub use self::snapshot::collect_snapshot;
pub use self::system::{
    full_folders, idle_proxy_service, runs_only_original, runs_original_proxy, runs_own_proxy,
};
pub use self::variables::unloaded_variables;
