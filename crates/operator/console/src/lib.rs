//! The console role: the daemon's API. JSON over HTTP/1.1, on a unix socket and, if
//! `api_listen` is set, on TCP.
//!
//! ```text
//!  client ─► server ─► access ─► routes ─┬─► daemon ─► supervisor ─► a connection to a role
//!            limits    rights            ├─► metrics
//!                                        ├─► events, requests, recent
//!                                        ├─► servers ─► replica (the store), peers (other nodes)
//!                                        ├─► history ─► journals, here and on other nodes
//!                                        └─► overview ─► page
//! ```
//!
//! The role is unprivileged: it runs as user nobody, opens no files, and reaches the other roles only through
//! connections from the supervisor. The supervisor holds the listening sockets and starts this process for the first
//! client. The process exits after an idle period. In a group it starts with the daemon and stays.
//!
//! `docs/openapi.json` describes every path; a test compares it with real responses.
#![forbid(unsafe_code)]

mod access;
mod api;
mod daemon;
mod drift;
mod group;
mod history;
mod neighbours;
mod node_client;
mod node_tls;
mod nodes;
mod overview;
mod page;
pub mod problems;
mod request;
mod role;
mod settings;
mod state;
mod traffic;
mod transport;

pub use crate::page::html::plain;
pub use crate::role::run;
