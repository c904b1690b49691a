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
mod announce;
mod anycast;
mod author;
mod barriers;
mod dumps;
mod duplicates;
mod extra;
mod facts;
mod firewall;
mod fitness;
mod ids;
mod inputs;
mod interfaces;
mod kernel;
mod leaving;
mod leftovers;
mod linkbeat;
mod load;
mod mail;
mod mishaps;
mod notifications;
mod outputs;
mod pacing;
mod plan;
mod reconcile;
mod records;
mod reload;
mod report;
mod role;
mod routers;
mod scripts;
mod sessions;
mod shutdown;
mod sockets;
mod startup;
mod store;
mod sync_daemon;
mod text;
mod trackers;
mod tuning;
mod vmac;
mod watch;
mod watching;

pub use self::leftovers::take_away;
pub use self::role::Role;
pub use self::vmac::with_kept_names;
