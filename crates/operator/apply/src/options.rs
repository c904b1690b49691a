//! Options of `apply` and `rollback`.

use std::time::Duration;

use clap::Args;
use inspect::api::{Daemon, duration};
use inspect::terminal::Color;

/// The options of `standfast apply`.
#[derive(Debug, Args)]
pub struct ApplyOptions {
    /// haproxy.cfg, keepalived.conf, a map, a certificate, or a directory of them; NODE=FILE is for
    /// one node only
    #[arg(value_name = "FILE", required = true)]
    pub(crate) files: Vec<String>,
    /// How long to watch health and errors after the last node has reloaded (30s, 5m)
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    pub(crate) watch: Duration,
    /// Keep the new files even if health or errors get worse
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) rollout: RolloutOptions,
}

/// The options of `standfast rollback`, which `standfast apply` has too.
#[derive(Debug, Args)]
pub struct RolloutOptions {
    /// The nodes, as ssh accepts them: lb1,admin@lb2 (default: this node and those of api_node)
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub(crate) nodes: Vec<String>,
    /// Only check the files and show the plan
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Print the result as JSON, and progress on standard error
    #[arg(long)]
    pub(crate) json: bool,
    /// When to use colours
    #[arg(long, value_enum, default_value_t)]
    pub(crate) color: Color,
    #[command(flatten)]
    pub(crate) daemon: Daemon,
}
