//! Options of the commands that need no running daemon.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;
use inspect::api::Daemon;
use inspect::terminal::Color;

use super::standfast::Format;

/// The options of `standfast check`.
#[derive(Debug, Args)]
pub(crate) struct CheckOptions {
    /// keepalived.conf, haproxy.cfg or a directory that contains them; `-` is standard input
    /// (default: the files in /etc/keepalived and /etc/haproxy)
    #[arg(value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Also check that the files are consistent, as for the nodes of a failover pair
    #[arg(long)]
    pub(crate) pair: bool,
    #[command(flatten)]
    pub(crate) fix: FixOptions,
    /// Print JSON, for editors and CI
    #[arg(long)]
    pub(crate) json: bool,
    /// Output format; `--format json` is `--json`
    #[arg(long, value_enum, default_value_t, hide = true)]
    pub(crate) format: Format,
    /// Return an error status for warnings too
    #[arg(long)]
    pub(crate) strict: bool,
    /// Explain a code, such as SF0101
    #[arg(long, value_name = "CODE")]
    pub(crate) explain: Option<String>,
    /// The ID that selects @ID lines (default: the service's ID, or the host name); give it once,
    /// or once per node
    #[arg(short = 'i', long, value_name = "ID")]
    pub(crate) config_id: Vec<String>,
    /// The files are for another machine: do not check local interfaces, users and scripts
    #[arg(long)]
    pub(crate) elsewhere: bool,
    /// When to use colours
    #[arg(long, value_enum, default_value_t)]
    pub(crate) color: Color,
}

/// What `standfast check` may write.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct FixOptions {
    /// Apply the suggested fixes, after showing a diff and asking for confirmation
    #[arg(long)]
    pub(crate) fix: bool,
    /// With --fix: only show the diff (exit status 1 if it is not empty)
    #[arg(long, requires = "fix")]
    pub(crate) dry_run: bool,
    /// With --fix: do not ask for confirmation
    #[arg(short, long, requires = "fix")]
    pub(crate) yes: bool,
}

/// The options of `standfast doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorOptions {
    /// keepalived.conf, haproxy.cfg or a directory that contains them (default: the files in
    /// /etc/keepalived and /etc/haproxy)
    #[arg(value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) daemon: Daemon,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Return an error status for warnings too
    #[arg(long)]
    pub(crate) strict: bool,
    /// When to use colours
    #[arg(long, value_enum, default_value_t)]
    pub(crate) color: Color,
}

/// Generated files that the packages install.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Pages {
    /// Print the completion script for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// The output directory
        folder: PathBuf,
    },
}
