//! The TLS code that the daemon, the proxy and the tools share. It uses rustls, which supports TLS 1.2 and 1.3 with
//! ephemeral keys and authenticated encryption.
//!
//! A module imports only the modules above it in this table.
//!
//! | module | job |
//! |---|---|
//! | `provider` | the cryptography provider of the whole product |
//! | `key` | loads private keys |
//! | `error` | the errors of a TLS client and of its files |
//! | `pem` | reads PEM files |
//! | `verifier` | verifies the certificates and keys of servers |
//! | `settings` | builds a client configuration from its files |
//! | `clients` | caches client configurations, and reloads changed files |
//! | `outdated` | detects servers that support only what rustls does not |
#![forbid(unsafe_code)]

mod clients;
mod error;
mod key;
pub mod outdated;
pub mod pem;
mod provider;
mod settings;
pub mod verifier;

pub use clients::Clients;
pub use error::TlsFailure;
pub use key::{KeyError, Password, certified_key, plain_key};
pub use provider::provider;
pub use settings::{Settings, identity_pem};
