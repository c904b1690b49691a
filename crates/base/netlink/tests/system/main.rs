//! The real kernel, in network namespaces.

mod namespace;
mod peer;

mod busy;
mod forwarder;
mod kernel;
mod link_probe;
mod nftables;
mod saved;
mod tcp;
