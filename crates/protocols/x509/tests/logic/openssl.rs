//! Compares this crate with the `openssl` program, on certificates and CRLs that the tests generate.

mod encodings;
mod pki;
mod validation;
