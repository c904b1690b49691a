//! What a reload does beside building the next generation, which `proxy_core::build` does.

pub mod changes;
pub(crate) mod finish;
pub(crate) mod retired;
