//! The proxy's sockets, buffers, timers and event loop. This crate knows no configuration. On the request path, it is the
//! only one that names tokio's socket types.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | job |
//! |---|---|
//! | `lock` | locking that ignores poisoning |
//! | `clock` | the time, read once per turn of an event loop |
//! | `thread` | the number of a worker thread |
//! | `profile` | the CPU time of sessions |
//! | `memory` | the memory budget |
//! | `buffer` | input buffers and short texts, lent by the thread |
//! | `timer` | timeouts, and their cancellation |
//! | `tcp` | TCP connections, whose short reads and writes are batched |
//! | `udp` | UDP flows and sockets |
//! | `socket` | a byte stream of any kind |
//! | `guarded` | contains a panic to its connection |
//! | `runtime` | the event loop of a thread |
//! | `background` | threads beside the workers |
//! | `reserve` | descriptors that are kept for operators |
//! | `hosts` | name lookups through the C library |
//! | `simulation` | an event loop without sockets and without a clock, for tests |
#![forbid(unsafe_code)]

pub mod background;
pub mod buffer;
pub mod clock;
pub mod guarded;
pub mod hosts;
pub mod lock;
pub mod memory;
pub mod profile;
pub mod reserve;
pub mod runtime;
pub mod simulation;
pub mod socket;
pub mod tcp;
pub mod thread;
pub mod timer;
pub mod udp;
