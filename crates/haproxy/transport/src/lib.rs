//! The proxy's connections: listeners, TLS, QUIC and multiplexing. This crate knows no rules, backends or sessions.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | job |
//! |---|---|
//! | `proxy_protocol` | the PROXY header |
//! | `netscaler` | NetScaler's client IP header |
//! | `socks` | SOCKS4 to servers |
//! | `sockopt` | socket options and source addresses |
//! | `listen` | listening sockets |
//! | `tls` | TLS with clients and servers |
//! | `quic` | a QUIC connection |
//! | `linger` | the budget for connections that outlive their client |
//! | `mux` | streams of HTTP/2, HTTP/3 and FastCGI, behind one interface |
//! | `transport` | a connection of any kind |
//! | `framing` | the part of a body that is in a buffer |
//! | `side` | a connection with its input buffer |
//! | `driver` | moves the bytes of a multiplexed connection |
//! | `preface` | reads the headers that other proxies send first |
//! | `accept` | UDP and QUIC listeners |
#![forbid(unsafe_code)]

pub mod accept;
pub mod driver;
pub mod framing;
pub mod linger;
pub mod listen;
pub mod mux;
pub mod netscaler;
pub mod preface;
pub mod proxy_protocol;
#[cfg(feature = "http3")]
pub mod quic;
pub mod side;
pub mod sockopt;
pub mod socks;
pub mod tls;
pub mod transport;
