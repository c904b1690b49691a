//! Checks a node's two configuration files against each other, against those of other nodes, and against the host.
//! This crate does no I/O: the caller reads the files and inspects the host.
//!
//! ```text
//!  keepalived.conf (model) ─┐
//!                           ├─► node ───► findings: a virtual IP without a listener, an untracked proxy
//!  haproxy.cfg (model) ─────┤
//!  files of other nodes ────┴─► nodes ──► findings: differences that break a failover
//!
//!  two configurations ────────► sections, lines ► the lines that differ, for `nodes` and `standfast plan`
//!
//!  host snapshot ─────────────► machine ► findings: the problem, its effect, the command that fixes it
//! ```
#![forbid(unsafe_code)]

pub mod attention;
mod codes;
pub mod lines;
pub mod machine;
mod node;
mod nodes;
mod rules;
pub mod sections;
pub mod text;
pub mod timeline;
mod watched;

pub use codes::{Both, Code, Finding, Group, Node as NodeCode};
pub use node::{Failover, Files, LocalHost, Proxy, Report, check};
pub use nodes::compare;
pub use watched::{Watched, watched};
