//! Optional features of requests. Each keeps its state in an extension of the transaction.

mod auth;
pub(crate) mod cache;
pub(crate) mod reports;
pub(crate) mod resolve;
pub mod script;
pub mod spoe;
