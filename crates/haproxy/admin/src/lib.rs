//! The running proxy: its threads, reloads and control plane. The request path is in `proxy_core`.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | job |
//! |---|---|
//! | `running` | the running proxy as the control plane sees it |
//! | `pause` | makes a frontend refuse connections |
//! | `leaving` | moves or closes the clients of addresses that leave this machine |
//! | `certificates` | finds and replaces the certificates in use |
//! | `inputs` | the files of a configuration, for other processes |
//! | `mail` | `email-alert` |
//! | `dns` | `resolvers`, and servers that follow a name |
//! | `checks` | health checks and agent checks |
//! | `peers` | stick table replication |
//! | `http_client` | requests to a CA or a collector |
//! | `acme` | ACME and OCSP updates |
//! | `tracing` | exports spans to an OpenTelemetry collector |
//! | `reload` | the end of a reload, and what is left of earlier generations |
//! | `admin` | the runtime API, statistics, the journal, `track_proxy` |
//! | `control_plane` | connects all this to the request path |
//! | `runtime` | starts the threads, and accepts connections |
#![forbid(unsafe_code)]

pub mod acme;
mod admin;
mod certificates;
pub mod checks;
mod control_plane;
mod dns;
mod http_client;
pub mod inputs;
mod leaving;
mod mail;
mod pause;
mod peers;
pub mod reload;
mod running;
mod runtime;
mod tracing;

#[cfg(test)]
mod fuzzed;
// The name by which the fuzz targets know this crate.
#[cfg(test)]
extern crate self as proxy_admin;

pub use proxy_core::build::restore::restore as restore_states;
pub use proxy_core::dry_run as trial;
pub use proxy_core::filters::spoe::frames as spoe_frames;
pub use proxy_core::{logger as log, state};
pub use proxy_transport::tls::legacy::version as legacy_tls_library;
pub use proxy_transport::{listen, netscaler, proxy_protocol};

pub use crate::admin::{api, changed_files};
pub use crate::control_plane::new_process;
pub use crate::running::{Running, Token, WARNINGS};
pub use crate::runtime::run;
