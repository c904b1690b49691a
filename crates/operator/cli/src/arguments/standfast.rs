//! `standfast COMMAND`: the native command line.

use std::path::PathBuf;
use std::time::Duration;

use apply::{ApplyOptions, RolloutOptions};
use clap::{Args, Parser, Subcommand, ValueEnum};
use control::Timestamp;
use inspect::api::{Daemon, Target, duration};

use super::live::{PlanOptions, TailOptions, TopOptions};
use super::offline::{CheckOptions, DoctorOptions, Pages};
use super::server::ServerAction;
use crate::timeline::{Journals, parse_time};

/// Keeps services available with virtual IP failover (VRRP), load balancing with health checks
/// (IPVS) and a TCP/HTTP proxy, configured by your existing keepalived.conf and haproxy.cfg.
///
/// When invoked as keepalived or haproxy, it accepts that program's options. This is how the
/// standfast and standfast-proxy services start it.
#[derive(Debug, Parser)]
#[command(name = "standfast", version, max_term_width = 80)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run the daemon; takes Keepalived's options (see `standfast run --help`)
    #[command(disable_help_flag = true)]
    Run {
        /// Keepalived's options
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Check configuration files for errors
    ///
    /// Examples: standfast check; standfast check --pair lb1.conf lb2.conf; ssh lb2 cat
    /// /etc/keepalived/keepalived.conf | standfast check --elsewhere -
    ///
    /// Exit status: 0 no errors (with --strict: no warnings either); 1 warnings, with --strict;
    /// 2 errors; 6 a file cannot be read.
    Check(CheckOptions),
    /// Check this machine: firewall, interfaces, kernel settings, certificates and more
    ///
    /// Each finding includes a command that fixes it. Nothing is changed.
    ///
    /// Exit status: 0 no errors (with --strict: no warnings either); 1 warnings, with --strict;
    /// 2 errors; 6 a file cannot be read.
    Doctor(DoctorOptions),
    /// Describe the keywords of keepalived.conf or haproxy.cfg
    ///
    /// Examples: standfast keywords vrrp_instance; standfast keywords vrrp_instance.priority;
    /// standfast keywords --haproxy server check
    Keywords {
        /// Describe haproxy.cfg keywords instead of keepalived.conf keywords
        #[arg(long)]
        haproxy: bool,
        /// A block, a keyword or part of one (default: list all)
        word: Vec<String>,
    },
    /// Show the state of virtual IPs and virtual servers, and current problems
    ///
    /// Exit status: 0 success; 1 the daemon is unreachable; 3 this node sees a second MASTER, or
    /// rejects another's adverts. With --check: 0 this node is healthy; 2 it is not, or the group has drifted; 3 the
    /// daemon does not respond.
    Status {
        #[command(flatten)]
        daemon: Daemon,
        /// Print the complete state as JSON
        #[arg(long)]
        json: bool,
        /// Print one line and return an exit status, for monitoring systems
        #[arg(long, conflicts_with = "json")]
        check: bool,
        /// With --check: fail only if /v1/health fails. For checks that restart the daemon or steer traffic
        #[arg(long, requires = "check")]
        health: bool,
    },
    /// Explain the state of an instance, a virtual server or a real server, or a proxy log line
    ///
    /// Examples: standfast explain VI_1; standfast explain sC--; standfast explain 'a whole log
    /// line'
    Explain {
        /// A vrrp_instance or its virtual IP, a sync group, a server such as 198.51.100.1:80, the termination state
        /// in a proxy's log line, or the whole line
        #[arg(allow_hyphen_values = true)]
        name: String,
        #[command(flatten)]
        daemon: Daemon,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show how a haproxy.cfg would handle a request, without sending anything
    ///
    /// Example: `standfast try haproxy.cfg GET https://www.example.com/api/x --from 203.0.113.7`
    ///
    /// Exit status: 0 success; 1 a result differs from what --cases expects; 2 the configuration or
    /// the request is invalid.
    Try(TryOptions),
    /// Reload keepalived.conf; show the changes and the result
    ///
    /// To reload haproxy.cfg, run: systemctl reload standfast-proxy
    ///
    /// Exit status: 0 reloaded (with --dry-run: the file would be accepted); 1 refused, and the
    /// running configuration stays active.
    Reload {
        /// Only show the changes, and whether the configuration would be accepted
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        selection: DaemonSelection,
    },
    /// Upgrade the running daemon to the installed binary, without interruption
    ///
    /// All state is kept: there is no failover and no address is lost. If the installed binary
    /// cannot run the configuration, the command fails and the old version keeps running.
    Upgrade {
        #[command(flatten)]
        selection: DaemonSelection,
    },
    /// Move an instance (and its sync group) to another node
    ///
    /// In a group (api_node and api_token), open connections continue on this node until they end
    /// or the deadline passes, and new ones go to the new master. Elsewhere they are reset.
    ///
    /// Prints the new master, and what happens to open connections. If no node takes over, the
    /// command fails and this node stays MASTER. It is refused if the successor is known to be
    /// unable to serve.
    Handover(Handover),
    /// Show past events with their causes
    Events {
        /// Only events of this instance, sync group or server
        name: Option<String>,
        /// Keep running and print new events
        #[arg(short, long)]
        follow: bool,
        #[command(flatten)]
        daemon: Daemon,
        /// Print one JSON value per line
        #[arg(long)]
        json: bool,
    },
    /// Show the proxy's requests as they complete: client, path, server and timings
    ///
    /// Examples: standfast tail --status 5xx; standfast tail --slower-than 500ms --path /api;
    /// standfast tail --where '{ req.hdr(host) -m end example.com }'; standfast tail --since 15m
    ///
    /// Query parameter values are hidden unless --values is given. The proxy never waits for this
    /// command: if the output cannot keep up, requests are skipped and their number is shown.
    Tail(TailOptions),
    /// Show a live view of traffic, servers and virtual IPs, problems first
    ///
    /// Rates and latencies cover the last few seconds. Without a terminal, the view is printed
    /// once.
    Top(TopOptions),
    /// Show what a reload with these files would change, move or interrupt
    ///
    /// Examples: standfast plan new.conf; ssh lb2 cat /etc/haproxy/haproxy.cfg | standfast plan -
    ///
    /// Nothing is changed. The files, and the certificates, maps and other files that they name,
    /// are compared with the running configuration. A line that starts with `!` is a change that
    /// clients may notice.
    ///
    /// Exit status: 0 nothing would change; 1 a file has errors, or Standfast is not running; 2
    /// something would change.
    Plan(PlanOptions),
    /// Roll out configuration files to all nodes over SSH, and undo it if health gets worse
    ///
    /// Examples: standfast apply haproxy.cfg; standfast apply hosts.map site.pem; standfast apply
    /// lb1.conf lb2.conf --nodes lb1,lb2
    ///
    /// Each FILE replaces the file that a node's service reads at the same path or under the same
    /// name, or else its haproxy.cfg or keepalived.conf. A haproxy.cfg brings along this machine's
    /// copies of the maps and certificates that it reads. A keepalived.conf needs @host lines or
    /// the name of its node. All nodes check the files first, and backups reload before the master.
    ///
    /// Exit status: 0 success; 1 refused, and nothing was changed; 3 rolled back; 4 unfinished: run
    /// it again, or run `standfast rollback`.
    Apply(ApplyOptions),
    /// Return all nodes to the files that ran before the last `standfast apply`
    ///
    /// Each call goes back one more version. Without a terminal, it does not ask for confirmation.
    ///
    /// Exit status: 0 success; 1 refused, and nothing was changed; 4 unfinished: run it again.
    Rollback {
        /// Also replace files that have changed since the apply, such as a renewed certificate
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        rollout: RolloutOptions,
    },
    /// Show what happened, when and why, including before a restart or crash
    ///
    /// Each incident starts with its cause. A running daemon includes the other nodes if their
    /// APIs are connected; without a daemon, the local journals are read. To merge two nodes by
    /// hand: `standfast timeline --with <(ssh lb2 standfast timeline --json)`
    Timeline {
        #[command(flatten)]
        journals: Journals,
        /// Read this journal in addition to the default ones
        #[arg(long, value_name = "JOURNAL")]
        with: Vec<PathBuf>,
        /// Only events after this time: 10m, 2h, 3d, 02:40 or "2026-12-24 02:40"
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        since: Option<Timestamp>,
        /// Only events before this time
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        until: Option<Timestamp>,
        /// Only events of this instance, sync group or server
        #[arg(long, value_name = "NAME")]
        instance: Option<String>,
        /// Also show the intermediate steps between cause and effect
        #[arg(short, long)]
        all: bool,
        /// Print one JSON value per line, as in the journal
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        daemon: Daemon,
    },
    /// Replay the recorded VRRP decisions and show the reason for each
    ///
    /// Exit status: 0 all decisions match the journal; 1 some differ, or there is no journal.
    Replay {
        #[command(flatten)]
        journals: Journals,
        /// Also show other events
        #[arg(short, long)]
        all: bool,
    },
    /// List, drain, disable or enable servers on all nodes, or set their weights
    ///
    /// Examples: standfast server drain app/web1 --wait; standfast server disable 198.51.100.21
    /// --for 1h; standfast server enable app/web1
    ///
    /// Specify a server of the proxy as BACKEND/SERVER, or all servers at one address as IP or
    /// IP:PORT. For IPVS, specify a virtual server (198.51.100.1:80, tcp:198.51.100.1:80, fwmark:3
    /// or its group name) and a real server (10.0.0.2:80, 10.0.0.2 or its DNS name); `all` selects
    /// every one. Overrides last until `enable` or the end of --for, and survive reloads, restarts,
    /// upgrades and failovers.
    ///
    /// Exit status: 0 every node has confirmed; 1 the command was refused, or --wait failed; 2 the
    /// command line is invalid; 3 a node was missed.
    Server {
        #[command(subcommand)]
        action: ServerAction,
    },
    /// Print the digest of a page, for HTTP_GET (accepts the options of genhash)
    #[command(disable_help_flag = true)]
    Genhash {
        /// genhash's options
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Demonstrate a failover in network namespaces (takes less than a minute)
    Demo,
    /// Create a test network in network namespaces for the demo, a tutorial or your own files
    ///
    /// Example: standfast lab lb1.conf lb2.conf haproxy1.cfg haproxy2.cfg
    #[command(args_conflicts_with_subcommands = true)]
    Lab {
        /// The keepalived.conf and haproxy.cfg of two nodes, or one directory per node
        #[arg(value_name = "FILE", conflicts_with = "scenario")]
        files: Vec<PathBuf>,
        /// The scenario to build
        #[arg(long, value_name = "NAME", default_value = lab::scenario::NAMES[0],
              value_parser = lab::scenario::NAMES)]
        scenario: String,
        #[command(subcommand)]
        action: Option<LabAction>,
    },
    /// Generate man pages and shell completions
    #[command(hide = true, subcommand)]
    Pages(Pages),
}

/// The options of `standfast try`.
#[derive(Debug, clap::Args)]
pub(crate) struct TryOptions {
    /// The configuration (default: /etc/haproxy/haproxy.cfg), then the request: a method, and a URL
    /// that starts with http://, https:// or tcp://
    #[arg(value_name = "FILE | METHOD | URL")]
    pub(crate) words: Vec<String>,
    /// Configuration files and directories, as for haproxy -f
    #[arg(short = 'f', value_name = "PATH")]
    pub(crate) files: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) client: Client,
    /// Run the requests in this file and compare the results with the expected ones
    #[arg(long, value_name = "FILE")]
    pub(crate) cases: Option<PathBuf>,
    /// Also show rules whose conditions do not match
    #[arg(short, long)]
    pub(crate) all: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// A request in a file of cases.
#[derive(Debug, Parser)]
#[command(no_binary_name = false, disable_help_flag = true)]
pub(crate) struct CaseLine {
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) client: Client,
}

/// The client and its request.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Client {
    /// The client's address [default: 192.0.2.1]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) from: Option<String>,
    /// The destination address, if several frontends use the same port
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) to: Option<String>,
    /// The frontend, regardless of its addresses
    #[arg(long, value_name = "NAME")]
    pub(crate) frontend: Option<String>,
    /// A request header
    #[arg(short = 'H', long, value_name = "NAME: VALUE")]
    pub(crate) header: Vec<String>,
    /// The request body, or the first bytes over TCP
    #[arg(short, long, value_name = "TEXT")]
    pub(crate) data: Option<String>,
    /// The server name in the TLS handshake [default: the URL's host]
    #[arg(long, value_name = "NAME")]
    pub(crate) sni: Option<String>,
    /// Treat this server as down; all others are up
    #[arg(long, value_name = "BACKEND/SERVER")]
    pub(crate) down: Vec<String>,
}

impl Client {
    /// Fills in missing options from `other`.
    pub(crate) fn or(mut self, other: &Self) -> Self {
        let same = |own: &mut Option<String>, other: &Option<String>| {
            if own.is_none() {
                own.clone_from(other);
            }
        };
        same(&mut self.from, &other.from);
        same(&mut self.to, &other.to);
        same(&mut self.frontend, &other.frontend);
        same(&mut self.data, &other.data);
        same(&mut self.sni, &other.sni);
        self.header.extend_from_slice(&other.header);
        self.down.extend_from_slice(&other.down);
        self
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum LabAction {
    /// Open a shell or run a command on a node of the running test network
    Shell {
        /// The node: n1, n2, client, switch
        node: String,
        /// The command to run instead of a shell
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Handover {
    /// The vrrp_instance, or its sync group
    pub(crate) instance: String,
    /// Rejoin the election after a handover
    #[arg(long, conflicts_with_all = ["force", "deadline", "wait", "dry_run"])]
    pub(crate) undo: bool,
    /// Hand over even if the successor could not serve
    #[arg(long)]
    pub(crate) force: bool,
    /// Close the connections that remain after this time (30s, 5m, 1h), also in a running drain
    /// [default: drain_deadline, 5m]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) deadline: Option<Duration>,
    /// Show the connections that remain, and return when there are none
    #[arg(long)]
    pub(crate) wait: bool,
    /// Show what is open and what would happen to it, and change nothing
    #[arg(long, conflicts_with = "wait")]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) daemon: Daemon,
}

/// The daemon to reload or upgrade.
#[derive(Debug, clap::Args)]
pub(crate) struct DaemonSelection {
    /// The daemon's process ID
    #[arg(long, env = "MAINPID", hide_env_values = true)]
    pid: Option<u32>,
    /// The daemon's pid file
    #[arg(long, value_name = "PATH")]
    pid_file: Option<PathBuf>,
    #[command(flatten)]
    daemon: Daemon,
}

impl DaemonSelection {
    pub(crate) fn target(self) -> Target {
        match (self.pid_file, self.pid) {
            (Some(path), _) => Target::PidFile(path),
            (None, Some(pid)) => Target::Process(pid),
            (None, None) => Target::Api(self.daemon.api()),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    #[default]
    Text,
    /// For editors and CI
    Json,
}
