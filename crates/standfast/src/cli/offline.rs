//! Options of the commands that need no running daemon.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;

use super::standfast::{Color, Daemon, Format};

/// The options of `standfast check`.
#[derive(Debug, Args)]
pub(crate) struct CheckOptions {
    /// keepalived.conf, haproxy.cfg or a folder with them; `-` is standard input (default: those in
    /// /etc/keepalived and /etc/haproxy)
    #[arg(value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Also compare the files, as those of nodes that back each other up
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
    /// The id that selects lines with @ID (default: the service's, or the host name); once, or once for each node
    #[arg(short = 'i', long, value_name = "ID")]
    pub(crate) config_id: Vec<String>,
    /// Do not check interfaces, users and scripts of this machine
    #[arg(long)]
    pub(crate) elsewhere: bool,
    /// Colours
    #[arg(long, value_enum, default_value_t)]
    pub(crate) color: Color,
}

/// What `standfast check` may write.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct FixOptions {
    /// Write what findings propose; shows the difference and asks first
    #[arg(long)]
    pub(crate) fix: bool,
    /// With --fix: only show the difference (exit status 1 if there is one)
    #[arg(long, requires = "fix")]
    pub(crate) dry_run: bool,
    /// With --fix: do not ask
    #[arg(short, long, requires = "fix")]
    pub(crate) yes: bool,
}

/// The options of `standfast doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorOptions {
    /// keepalived.conf, haproxy.cfg or a folder with them (default: those in /etc/keepalived and
    /// /etc/haproxy)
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
    /// Colours
    #[arg(long, value_enum, default_value_t)]
    pub(crate) color: Color,
}

/// What packages install beside the program.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Pages {
    /// Print the completions of a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// The folder to write them to
        folder: PathBuf,
    },
}
