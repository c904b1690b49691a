//! The HTTP API: the server, its routes and their handlers.

mod events;
mod handover;
mod health;
mod metrics;
mod routes;
pub(crate) mod server;
mod tail;
