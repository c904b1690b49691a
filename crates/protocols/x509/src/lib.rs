//! X.509 certificates of any version, CRLs and OCSP responses, by OpenSSL's rules.
//!
//! | module | job |
//! |---|---|
//! | [`pem`] | parses PEM, or names the format of a file that is not PEM |
//! | [`Certificate`], [`RevocationList`], [`ocsp`] | borrowed views of DER |
//! | [`decrypt_key`] | decrypts a private key that has a passphrase |
//! | [`verify`] | path validation for the proxy, health checks, e-mail and webhooks |
//! | [`issue`] | encodes certificates and certificate signing requests |
//!
//! `asn1-rs` does the encoding and decoding; the structures are declared in `schema.rs`.
#![forbid(unsafe_code)]

mod certificate;
mod constraints;
mod crl;
mod decrypt;
mod der;
mod extensions;
pub mod issue;
mod key;
mod name;
pub mod ocsp;
mod oid;
pub mod pem;
mod schema;
mod signed;
mod tidy;
mod time;
pub mod verify;

pub use certificate::{Certificate, Purpose, number};
pub use constraints::Violation;
pub use crl::{Coverage, RevocationList};
pub use decrypt::{DecryptError, decrypt_key};
pub use key::{EncryptedKey, key_parts, public_key, rsa_components};
pub use name::Name;
pub use pem::{block, blocks, from_pem};
pub use signed::Signed;
pub use tidy::tidy_pem;
pub use time::seconds;
