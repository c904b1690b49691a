//! The failover role: connects the VRRP engine, trackers, the kernel and notifications.
//!
//! ```text
//!  supervisor ──channel──┐                                ┌── VRRP sockets (sys)
//!  netlink monitor ──────┤     ┌──────────────────┐       ├── addresses, routes, rules (netlink)
//!  VRRP packets ─────────┼───► │ Role: one thread │ ◄───► ├── gratuitous ARP, ND (sys)
//!  worker's reports ─────┤     │   vrrp::Engine   │       ├── worker thread: scripts, FIFOs (notify)
//!  clients' requests ────┘     └──────────────────┘       └── state store (memfd), journal, clients
//! ```
//!
//! Start with `role`. It owns the event loop, passes each part what that needs, and executes what the part returns.
//! A module imports only the modules above it in this table.
//!
//! | module | purpose |
//! |---|---|
//! | `kernel` | the desired and the actual addresses, routes and rules |
//! | `vmac` | VMACs and ipvlans, and the kernel settings that they need |
//! | `firewall` | our nftables rules |
//! | `plan` | converts the model to the settings of each part |
//! | `view` | read-only access to the plan, the engine and the kernel state |
//! | `monitor` | reads netlink events |
//! | `scheduling` | the priority of the timing thread |
//! | `sync_daemon` | `lvs_sync_daemon`: shares IPVS connections with other nodes |
//! | `adverts` | sends and receives adverts |
//! | `garp` | gratuitous ARP and unsolicited neighbour advertisements |
//! | `tracking` | tracked objects, interfaces, source addresses and fitness |
//! | `bfd` | configured BFD sessions, and those that monitor masters |
//! | `anycast` | `announce_instance`: addresses that many nodes announce to routers |
//! | `leaving` | handovers, drains and resets, as the crate `handover` decides them |
//! | `notifications` | notifications for scripts, FIFOs and mail |
//! | `diagnosis` | detects stalls, firewalls that drop adverts, and silent second masters |
//! | `report` | the status, log lines and dump files |
//! | `store` | the saved state for the next process |
//! | `leftovers` | cleanup after a process that is not restarted |
//! | `role` | the event loop, start, reload and stop |
#![forbid(unsafe_code)]

mod adverts;
mod anycast;
mod bfd;
mod diagnosis;
mod firewall;
mod garp;
mod kernel;
mod leaving;
mod leftovers;
mod monitor;
mod notifications;
mod plan;
mod report;
mod role;
mod scheduling;
mod store;
mod sync_daemon;
mod tracking;
mod view;
mod vmac;

pub use self::leftovers::remove_leftovers;
pub use self::role::Role;
pub use self::vmac::with_kept_names;
