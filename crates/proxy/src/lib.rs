//! The proxy: TCP and HTTP in HAProxy's place.
//!
//! | part | files |
//! |---|---|
//! | what threads share | `state`, made by `build`, seen by expressions through `view` |
//! | what a reload keeps | `reload`, `restore`, `retired`, `former` |
//! | threads and listeners | `run`, `worker`, `accept`, `listen`, `guarded`, `background` |
//! | a client's connection | `session`, then `tcp` or `request`: read these first; `phase` leads from one to the next, `waiting` is between requests, `streams` for HTTP/2 |
//! | what helps them | `rules`, `transaction`, `answer`, `headers`, `cookie`, `service`, `pages` |
//! | servers | `choose`, `remember`, `slot`, `connect_spec`, `link`, `idle` |
//! | the cache, and agents that are asked | `cache`, `spoe` |
//! | bytes | `flow`, `compress`, `stream`, `outbox`, `h2`, `buffer`, `timer`, `tls`, `proxy_protocol`, `socks` |
//! | certificates by ACME | `acme` |
//! | around traffic | `health`, `peers`, `stats`, `api`, `log`, `tail`, `events`, `watchers` |
//! | what is measured of it | `activity`, `profile`, `meter` |
//! | scripts | `script` |
//! | `standfast try` | `trial`, `trace` |
#![forbid(unsafe_code)]

// By the name that the fuzz crate knows it by.
#[cfg(test)]
extern crate self as proxy;

mod accept;
mod certificates;
mod extension;
mod finish;
mod pause;
mod running;
mod side;

mod route;

mod admission;
mod arrival;
mod control;
mod control_plane;
mod driver;
mod fetch;
mod framing;
mod hosts;
mod journal;
mod linger;
mod lock;
mod runtime;
mod socket;
mod sockopt;
mod thread;
mod udp;

pub mod acme;
mod activity;
mod answer;
pub mod api;
mod ask;
mod authorize;
mod background;
mod brake;
mod buffer;
mod build;
mod cache;
mod checkcache;
mod choose;
pub mod client_list;
pub mod clock;
pub mod compress;
mod connect_spec;
mod cookie;
mod datagrams;
mod edit;
pub mod errors;
pub mod events;
mod exchange;
mod failures;
mod fcgi;
mod flow;
mod former;
mod forwarded;
#[cfg(test)]
mod fuzzed;
mod guarded;
mod h2;
mod headers;
pub mod health;
mod idle;
mod leaving;
mod link;
pub mod listen;
pub mod log;
mod malformed;
mod memory;
mod meter;
pub mod netscaler;
mod outage;
mod outbox;
mod own;
mod pages;
mod peers;
mod phase;
mod preface;
mod profile;
pub mod proxy_protocol;
#[cfg(feature = "http3")]
mod quic;
pub mod reload;
mod remember;
mod request;
mod request_body;
mod reserve;
mod resolve;
mod response;
mod restore;
mod retired;
pub mod rules;
pub mod run;
mod script;
mod service;
mod session;
mod slot;
mod socks;
mod spoe;
pub mod state;
pub mod stats;
pub mod stream;
mod streams;
mod tail;
mod tcp;
pub mod timer;
pub mod tls;
mod trace;
pub mod transaction;
pub mod trial;
mod view;
mod waiting;
mod watchers;
mod worker;

pub use control_plane::new_process;
pub use restore::restore as restore_states;
pub use running::{Running, Token};
pub use spoe::frames as spoe_frames;
