//! The journal: a node's events, in files that outlive the daemon, and their delivery to webhooks.
//!
//! Each role has its own journal, so events of thousands of servers cannot push out the failovers. The format is JSON
//! with one [`control::journal::Entry`] per line, readable with `jq` and `grep`. A full file is rotated to
//! `….journal.1`.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | job |
//! |---|---|
//! | `paths` | names and locations of the files |
//! | `reader` | reads whole files, and checks their format version |
//! | `excerpt` | the latest events of several journals, and new events as they are written |
//! | `file` | appends to a file: locking, rotation, write errors |
//! | `limits` | rate limits for events |
//! | `outages` | which backends the journal shows as down |
//! | `retry` | retry timing, which e-mail uses too |
//! | `webhook` | webhook settings, and the thread that sends the requests |
//! | `delivery` | passes the events of one journal to the webhooks |
//! | `relay` | delivers journals that commands write |
//! | `writer` | [`Journal`], and the thread that writes the entries |
#![forbid(unsafe_code)]

mod delivery;
mod excerpt;
mod file;
mod limits;
mod outages;
mod paths;
mod reader;
mod relay;
pub mod retry;
pub mod webhook;
mod writer;

pub use excerpt::{Tail, read_excerpt};
pub use paths::{DIRECTORY, all, directory, of_proxies, path};
pub use reader::Contents;
pub use writer::{Journal, Origin, Routers, event};
