//! Options of `tail`, `top` and `plan`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use control::Timestamp;
use control::recent::Query;
use control::requests::RequestFilter;
use inspect::api::{Daemon, duration};
use inspect::terminal::Color;

/// The options of `standfast tail`.
#[derive(Debug, Args)]
pub(crate) struct TailOptions {
    /// Summarize the failed and slow requests of all nodes since this time (15m, 2h, 02:40), and
    /// exit
    #[arg(long, value_name = "TIME", value_parser = crate::timeline::parse_time)]
    since: Option<Timestamp>,
    /// With --since: only this node
    #[arg(long, requires = "since")]
    pub(crate) local: bool,
    /// Only requests to this frontend
    #[arg(long, value_name = "NAME")]
    frontend: Option<String>,
    /// Only requests to this backend
    #[arg(long, value_name = "NAME")]
    backend: Option<String>,
    /// Only requests to servers with this name
    #[arg(long, value_name = "NAME")]
    server: Option<String>,
    /// Only requests with this status: 404, 5xx or 400-499
    #[arg(long, value_name = "STATUS")]
    status: Option<String>,
    /// Only requests that took longer (500ms, 2s)
    #[arg(long, value_name = "TIME", value_parser = duration)]
    slower_than: Option<Duration>,
    /// Only requests whose path starts with this prefix
    #[arg(long, value_name = "PATH")]
    path: Option<String>,
    /// Only requests from this address or network
    #[arg(long, value_name = "ADDRESS")]
    client: Option<String>,
    /// Only requests that match this haproxy.cfg condition; needs root
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
    /// Also show query parameter values, which may contain secrets; needs root
    #[arg(long)]
    values: bool,
    /// Print one JSON value per line; with --since, one document
    #[arg(long)]
    pub(crate) json: bool,
    /// When to use colours
    #[arg(long, value_enum, default_value_t)]
    pub(crate) color: Color,
    #[command(flatten)]
    pub(crate) daemon: Daemon,
}

impl TailOptions {
    /// The query for `--since`; `None` without that option. It is an error if another option needs details that are not
    /// kept.
    pub(crate) fn recent(&self) -> Option<Result<Query, String>> {
        let since = self.since?;
        let live_only = [
            (self.slower_than.is_some(), "--slower-than", "slow always means 1 s or more"),
            (self.client.is_some(), "--client", "requests are not counted by client"),
            (self.condition.is_some(), "--where", "headers are not kept"),
            (self.values, "--values", "parameters are not kept"),
        ];
        if let Some((_, option, reason)) = live_only.iter().find(|(is_given, ..)| *is_given) {
            return Some(Err(format!("{option} cannot be used with --since: {reason}")));
        }
        let RequestFilter { frontend, backend, server, status, path, .. } = self.choice();
        Some(Ok(Query { since, frontend, backend, server, status, path }))
    }

    pub(crate) fn choice(&self) -> RequestFilter {
        let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        RequestFilter {
            frontend: self.frontend.clone(),
            backend: self.backend.clone(),
            server: self.server.clone(),
            status: self.status.clone(),
            slower_than_ms: self.slower_than.map(milliseconds),
            path: self.path.clone(),
            client: self.client.clone(),
            condition: self.condition.clone(),
            values: self.values,
        }
    }
}

/// The options of `standfast top`.
#[derive(Debug, Args)]
pub(crate) struct TopOptions {
    /// Print once and exit
    #[arg(long)]
    pub(crate) once: bool,
    /// Print JSON once and exit
    #[arg(long)]
    pub(crate) json: bool,
    /// When to use colours
    #[arg(long, value_enum, default_value_t)]
    pub(crate) color: Color,
    #[command(flatten)]
    pub(crate) daemon: Daemon,
}

/// The options of `standfast plan`.
#[derive(Debug, Args)]
pub(crate) struct PlanOptions {
    /// keepalived.conf, haproxy.cfg or a directory that contains them; `-` is standard input
    /// (default: the files in /etc/keepalived and /etc/haproxy)
    #[arg(value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// When to use colours
    #[arg(long, value_enum, default_value_t)]
    pub(crate) color: Color,
    #[command(flatten)]
    pub(crate) daemon: Daemon,
}
