//! The failover role: joins the VRRP engine, trackers, the kernel and notifications.
//!
//! ```text
//!  supervisor ──channel──┐                                ┌── VRRP sockets (sys)
//!  netlink monitor ──────┤     ┌──────────────────┐       ├── addresses, routes, rules (netlink)
//!  VRRP packets ─────────┼───► │ Role: one thread │ ◄───► ├── gratuitous ARP, ND (sys)
//!  worker's reports ─────┤     │   vrrp::Engine   │       ├── worker thread: scripts, FIFOs (notify)
//!  clients' requests ────┘     └──────────────────┘       └── state store (memfd), journal, clients
//! ```
//!
//! | what happens | where |
//! |---|---|
//! | the model becomes settings of each part | `plan`, `scripts` |
//! | the main loop, start, reload and shutdown | `role`, `startup`, `reload`, `shutdown` |
//! | commands, events, reports, requests | `inputs` |
//! | carrying out the engine's outputs | `outputs` |
//! | adverts, and frames to the neighbours | `adverts`, `sockets`, `announce`, `pacing`, `extra` |
//! | desired and actual kernel state | `kernel`, `vmac`, `firewall`, `reconcile` |
//! | BFD sessions | `sessions` |
//! | tracked interfaces, scripts, files, processes and proxies | `interfaces`, `linkbeat`, `trackers`, `facts` |
//! | why the node is unfit | `fitness` |
//! | diagnosing lost adverts and stalls | `barriers`, `mishaps` |
//! | a second MASTER that sends no adverts | `duplicates` |
//! | monitoring masters with BFD | `watch` decides, `watching` joins |
//! | addresses that leave: handovers, drains and resets | the crate `handover` decides, `leaving` joins |
//! | addresses of many nodes, announced to routers | `anycast` |
//! | connections that the kernel's IPVS shares with other nodes | `sync_daemon` |
//! | notifications for scripts, FIFOs and mail | `notifications`, `mail` |
//! | logs, status and dump files | `records`, `report`, `text`, `dumps` |
//! | saved state for the next process | `store` |
//! | cleanup after a process that is not restarted | `leftovers` |
#![forbid(unsafe_code)]

mod adverts;
mod anycast;
mod bfd;
mod diagnosis;
mod facts;
mod firewall;
mod garp;
mod kernel;
mod leaving;
mod leftovers;
mod load;
mod notifications;
mod plan;
mod reload;
mod report;
mod role;
mod scheduling;
mod shutdown;
mod store;
mod sync_daemon;
mod tracking;
mod vmac;

pub use self::leftovers::take_away;
pub use self::role::Role;
pub use self::vmac::with_kept_names;
