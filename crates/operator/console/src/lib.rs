//! The console role: the daemon's API. JSON over HTTP/1.1, on a unix socket and, if
//! `api_listen` is set, on TCP.
//!
//! The role is unprivileged: it runs as user nobody, opens no files, and reaches the other roles only through
//! connections from the supervisor. The supervisor holds the listening sockets and starts this process for the first
//! client. The process exits after an idle period. In a group it starts with the daemon and stays.
//!
//! `docs/openapi.json` describes every path; a test compares it with real responses.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | job |
//! |---|---|
//! | `request` | requests, responses and errors, and the scope of a token |
//! | `node_tls` | TLS between nodes, authenticated with their tokens |
//! | `node_client` | requests to other nodes |
//! | `transport` | plain or TLS streams of clients and nodes |
//! | `settings` | the TLS mode and the query settings, from the configuration |
//! | `access` | the rights of clients |
//! | `daemon` | requests to the supervisor, the other roles and the proxies |
//! | `server_name` | the names of IPVS servers for display |
//! | `nodes` | names, clocks and virtual routers of several nodes, side by side |
//! | `drift` | differences between the nodes of a group |
//! | `problems` | the problems of a node and of a group |
//! | `summary` | the summary of this node |
//! | `traffic` | rates from counters |
//! | `neighbours` | the cached summaries and the journals of other nodes |
//! | `history` | events from the journals |
//! | `page` | renders the status page |
//! | `state` | `Console`, which all connections and tasks share |
//! | `group` | overrides and drains across nodes, and server commands |
//! | `overview` | collects and compares all nodes, and their recent requests |
//! | `api` | the HTTP server, its routes and their handlers |
//! | `role` | the main loop |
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
mod server_name;
mod settings;
mod state;
mod summary;
mod traffic;
mod transport;

pub use crate::role::run;
pub use crate::server_name::plain;
