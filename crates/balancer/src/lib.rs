//! The balancer role: health checks, quorum, kernel IPVS and notifications.
//!
//! ```text
//!  supervisor ──channel──┐                                  ┌── IPVS table (netlink)
//!  results of checks ────┤     ┌─────────────────────┐      ├── checks: start, stop (checkers)
//!  answers of the DNS ───┼───► │ Balancer: one thread │ ───► ├── scripts, FIFOs, mail (notify)
//!  addresses (netlink) ──┤     │   core::Core         │      └── state store (memfd), records, clients
//!  clients' questions ───┘     └─────────────────────┘
//! ```
//!
//! | what happens | where |
//! |---|---|
//! | what a virtual server is, and becomes | [`core`] |
//! | the start, and the main loop | `balancer` |
//! | inputs: orders, results, requests | `inputs` |
//! | outputs of the core are carried out | `outputs` |
//! | reload, operators' overrides, shutdown | `reload` |
//! | a stop that no process of the role completes | `leftovers` |
//! | whether the kernel has IPVS | `ipvs` |
//! | our part of its table, and when it is looked at | `kernel`, `upkeep` |
//! | packets that nftables marks for services by mark | `marking` |
//! | the running health checks, and their tracked files | `checks`, `files` |
//! | the configuration from the supervisor | `decode` |
//! | DNS names, addresses of this host, scripts | `dns`, `addresses`, `scripts` |
//! | the state for clients and dump files | `report` |
//! | state that survives a restart of the role | `store`, `record` |
#![forbid(unsafe_code)]

mod addresses;
mod balancer;
mod checks;
pub mod core;
mod decode;
mod dns;
mod files;
mod inputs;
mod ipvs;
mod kernel;
mod leftovers;
mod marking;
mod outputs;
mod record;
mod reload;
mod report;
mod scripts;
mod store;
mod upkeep;

pub use balancer::{Replacements, run, run_with};
pub use dns::{NameServers, Scoped, Source};
pub use ipvs::{BoxedIpvs, Opener, Unavailable};
pub use leftovers::take_away;
