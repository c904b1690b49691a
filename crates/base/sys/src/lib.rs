//! Kernel adapters other than netlink: raw sockets, timers, processes, limits, logging.
//!
//! Each module is a safe wrapper for one kernel interface, without policy, and returns
//! [`std::io::Error`] unless more is known. `unsafe` is limited to calls that nix does not provide
//! as needed, each block with its reason; most of it is in `ffi`, `mmsg` and `process::spawn`.
//!
//! | to | see |
//! |---|---|
//! | wait for descriptors, a deadline, other threads | [`event_loop`], [`clock`], [`signals`], [`queue`] |
//! | accept connections, and close them | [`accept`], [`closing`] |
//! | speak VRRP, BFD, ARP and ND | [`vrrp_socket`], [`bfd_socket`], [`arp`], [`who_has`](mod@who_has) |
//! | start programs, and ourselves again | [`process`], [`script`], [`inherited`], [`users`], [`acl`], [`daemon`] |
//! | be the first process of a container | [`init`] |
//! | exit on any panic | [`panics`] |
//! | talk and share memory between our processes | [`channel`], [`memfd`] |
//! | change privileges, limits and scheduling | [`caps`], [`sched`], [`limits`], [`memory`], [`netns`] |
//! | know how much memory is left | [`memory_limits`], [`heap`] |
//! | read and write kernel settings | [`sysctl`] |
//! | create interfaces that are removed at exit | [`tun`] |
//! | query a driver's link state | [`link_state`] |
//! | wait for descriptors, or for calls that block, in a tokio runtime | [`readiness`], [`blocking`] |
//! | receive process events | [`proc_events`] |
//! | draw on a terminal | [`terminal`] |
//! | write files and logs safely | [`pidfile`], [`fsafe`], [`logging`], [`disk`], [`null`] |

pub mod accept;
pub mod acl;
pub mod arp;
pub mod bfd_socket;
pub mod blocking;
pub mod caps;
pub mod channel;
pub mod clock;
pub mod closing;
pub mod crypt;
pub mod daemon;
pub mod disk;
pub mod event_loop;
mod ffi;
pub mod fsafe;
pub mod heap;
pub mod inherited;
pub mod init;
pub mod limits;
pub mod link_probe;
pub mod link_state;
pub mod logging;
pub mod memberships;
pub mod memfd;
pub mod memory;
pub mod memory_limits;
mod mmsg;
pub mod netns;
pub mod null;
pub mod panics;
pub mod pidfile;
pub mod proc_events;
pub mod process;
pub mod queue;
pub mod readiness;
pub mod sched;
pub mod script;
pub mod signals;
pub mod sysctl;
pub mod terminal;
pub mod tun;
pub mod users;
pub mod vrrp_socket;
pub mod who_has;
