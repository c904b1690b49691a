//! The subcommands of `standfast server`.

use std::time::Duration;

use clap::{Args, Subcommand};
use inspect::api::{Daemon, duration};

#[derive(Debug, Subcommand)]
pub(crate) enum ServerAction {
    /// Show the servers of every node: state, weight, connections, overrides
    ///
    /// A `!` marks a server on which the nodes differ.
    List {
        /// Only this backend, BACKEND/SERVER, address or virtual server
        name: Option<String>,
        #[command(flatten)]
        scope: Scope,
    },
    /// Send no new clients to a server
    ///
    /// Open connections continue, and so do clients that persistence binds to the server. A real
    /// server of IPVS is removed when its last connection ends.
    Drain {
        #[command(flatten)]
        selection: Selection,
        /// Show the open connections, and exit when no node has one left
        #[arg(long)]
        wait: bool,
        /// After this time, close the remaining connections and disable the server
        #[arg(long, value_name = "TIME", value_parser = duration)]
        deadline: Option<Duration>,
        #[command(flatten)]
        options: OverrideOptions,
        #[command(flatten)]
        scope: Scope,
    },
    /// Send no traffic to a server, and stop its health checks in the proxy
    Disable {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        options: OverrideOptions,
        #[command(flatten)]
        scope: Scope,
    },
    /// Cancel drain, disable and weight: use the configuration and the checks again
    Enable {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        scope: Scope,
    },
    /// Set the weight of a server
    #[command(allow_missing_positional = true)]
    Weight {
        #[command(flatten)]
        selection: Selection,
        /// The weight, or `default` for the configured one
        #[arg(value_parser = Weight::read)]
        weight: Weight,
        #[command(flatten)]
        options: OverrideOptions,
        #[command(flatten)]
        scope: Scope,
    },
    /// Reconnect to IPVS in the kernel and resynchronize its table now
    Retry {
        #[command(flatten)]
        daemon: Daemon,
    },
}

/// Selects servers.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// BACKEND/SERVER, IP or IP:PORT; before REAL_SERVER, a virtual server of IPVS or `all`
    pub(crate) server: String,
    /// A real server of IPVS, or `all`
    pub(crate) real_server: Option<String>,
}

/// The options of a new override.
#[derive(Debug, Default, Args)]
pub(crate) struct OverrideOptions {
    /// End the override after this time (30s, 5m, 1h)
    #[arg(long = "for", value_name = "TIME", value_parser = duration)]
    pub(crate) duration: Option<Duration>,
    /// Continue even if a backend is left without a usable server
    #[arg(long)]
    pub(crate) force: bool,
}

/// The nodes to query, and the output format.
#[derive(Debug, Args)]
pub(crate) struct Scope {
    /// Only on this node, not on the whole group
    #[arg(long)]
    pub(crate) local: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) daemon: Daemon,
}

/// A weight on the command line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Weight(pub(crate) Option<u32>);

impl Weight {
    fn read(text: &str) -> Result<Self, String> {
        weight(text).map(Self)
    }
}

/// Parses a weight; `default` is the configured one.
fn weight(text: &str) -> Result<Option<u32>, String> {
    match text.parse::<i32>() {
        _ if text == "default" => Ok(None),
        Ok(number) => u32::try_from(number).map(Some).map_err(|_| "the minimum is 0".to_owned()),
        Err(_) => Err(format!("expected a number from 0 to {} or `default`", i32::MAX)),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::super::standfast::{Cli, Command};
    use super::*;

    #[test]
    fn a_weight_follows_one_name_or_two() {
        for (line, real_server) in [
            ("app/web1 5", None),
            ("app/web1 5 --for 1h", None),
            ("--local app/web1 5", None),
            ("all 198.51.100.21 5", Some("198.51.100.21")),
            ("all 198.51.100.21 5 --force", Some("198.51.100.21")),
        ] {
            let words = ["standfast", "server", "weight"].into_iter().chain(line.split(' '));
            let Command::Server { action: ServerAction::Weight { selection, weight, .. } } =
                Cli::try_parse_from(words).unwrap().command
            else {
                panic!("{line}")
            };
            assert_eq!(
                (selection.real_server.as_deref(), weight.0),
                (real_server, Some(5)),
                "{line}"
            );
        }
    }

    #[test]
    fn weights_are_parsed() {
        assert_eq!(weight("0"), Ok(Some(0)));
        assert_eq!(weight("default"), Ok(None));
        for wrong in ["-1", "x", "", "2147483648"] {
            assert!(weight(wrong).is_err(), "{wrong}");
        }
    }
}
