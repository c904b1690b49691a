//! IPVS plans and messages, without a kernel.

#[path = "../ipvs_support/mod.rs"]
mod ipvs_support;

mod ipvs;
mod ipvs_corpus;
