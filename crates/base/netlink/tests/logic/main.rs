//! IPVS plans and messages, without a kernel.

// The name that the shared fuzz targets use.
extern crate standfast_netlink as netlink;

#[path = "../ipvs_support/mod.rs"]
mod ipvs_support;

mod ipvs;
mod ipvs_corpus;
