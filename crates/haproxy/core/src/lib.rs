//! The proxy's request path. Start with `session`, which has the order of the phases.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | job |
//! |---|---|
//! | `extension` | state that optional features keep to themselves |
//! | `cache` | the store of the HTTP cache |
//! | `pool` | server connections, and the idle ones of a server |
//! | `logger` | formats log lines, and sends them to their targets |
//! | `state` | what threads share: generations, proxies, servers, counters |
//! | `txn` | one request: what expressions see, conditions, termination states, the access log, its span |
//! | `upstream` | server selection, retries and connecting |
//! | `body` | moves bodies and tunnels, with compression and bandwidth limits |
//! | `filters` | optional features: cache, SPOE, Lua, `auth-request`, `do-resolve`, password hashes, statistics |
//! | `rules` | evaluates rules and applies their actions |
//! | `session` | the phases of connections and requests |
//! | `build` | builds a generation from a configuration and from the previous one |
//! | `dry_run` | `standfast try` |
#![forbid(unsafe_code)]

pub mod body;
pub mod build;
mod cache;
pub mod dry_run;
mod extension;
pub mod filters;
pub mod logger;
pub mod pool;
pub mod rules;
pub mod session;
pub mod state;
pub mod txn;
pub mod upstream;
