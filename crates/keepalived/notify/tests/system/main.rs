//! Notifications and trackers, with real processes, files and sockets.

#[path = "../support/mod.rs"]
mod support;

mod fifo;
mod mail;
mod mail_server;
mod names;
mod oneshot;
mod scripts;
mod shared_fifo;
mod trackers;
