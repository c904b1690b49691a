//! The threads of the proxy: starts them, accepts connections, and activates each generation.

mod accept;
mod log_forward;
pub mod run;
mod worker;
