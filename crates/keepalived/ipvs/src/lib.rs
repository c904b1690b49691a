//! The balancer role: health checks, quorum, kernel IPVS and notifications.
//!
//! ```text
//!  supervisor ──channel──┐                                  ┌── IPVS table (netlink)
//!  check results ────────┤     ┌─────────────────────┐      ├── checks: start, stop (checkers)
//!  DNS responses ────────┼───► │ Balancer: one thread │ ───► ├── scripts, FIFOs, mail (notify)
//!  addresses (netlink) ──┤     │   core::Core         │      └── state store (memfd), records, clients
//!  client requests ──────┘     └─────────────────────┘
//! ```
//!
//! | topic | module |
//! |---|---|
//! | the state machine of virtual servers | [`core`] |
//! | startup and the main loop | `balancer` |
//! | inputs: commands, results, requests | `inputs` |
//! | applying the core's outputs | `outputs` |
//! | reload, shutdown | `reload` |
//! | the stored overrides of operators | `overrides` |
//! | cleanup when no balancer process is running | `cleanup` |
//! | whether the kernel has IPVS | `ipvs` |
//! | our part of its table, and its periodic check | `kernel`, `maintenance` |
//! | packets that nftables marks for fwmark services | `marking` |
//! | the running health checks, and their tracked files | `checks`, `files` |
//! | the configuration from the supervisor | `decode` |
//! | DNS names, addresses of this host, scripts | `dns`, `addresses`, `scripts` |
//! | the state for clients and dump files | `report` |
//! | state that survives a restart of the role | `store`, `record` |
#![forbid(unsafe_code)]

mod addresses;
mod balancer;
mod checks;
mod cleanup;
pub mod core;
mod decode;
mod dns;
mod files;
mod inputs;
mod ipvs;
mod kernel;
mod maintenance;
mod marking;
mod outputs;
mod overrides;
mod record;
mod reload;
mod report;
mod scripts;
mod store;

pub use balancer::{Replacements, run, run_with};
pub use cleanup::remove_virtual_servers;
pub use dns::{NameServers, Scoped, Source};
pub use ipvs::{BoxedIpvs, Opener, Unavailable};
