//! Probes against real servers.

mod plain_get;

mod lost_time;
mod name_server;
mod web;
