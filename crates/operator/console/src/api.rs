//! The HTTP API: the server, its routes and their handlers.

mod connection;
mod events;
mod handover;
mod health;
mod metrics;
mod routes;
pub(crate) mod server;
mod status_page;
mod tail;
