//! The client of the daemon's API (`docs/api.md`).

mod client;
mod target;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use control::daemon::{Configuration, Status};
use control::proxies;

pub use self::client::{Api, encoded};
pub use self::target::Target;
use crate::host;

/// The default API socket. A daemon with a custom pid file or an instance name has another.
pub const SOCKET: &str = "/run/standfast/api.sock";

/// The daemon to query.
#[derive(Debug, clap::Args)]
pub struct Daemon {
    /// The daemon's API socket. A daemon with a custom pid file has its socket next to that file
    #[arg(long, env = "STANDFAST_SOCKET", value_name = "PATH", default_value = SOCKET,
          alias = "balancer-socket", hide_env_values = true)]
    socket: PathBuf,
}

impl Daemon {
    pub fn api(&self) -> Api {
        Api::at(&self.socket)
    }

    pub fn socket(&self) -> &std::path::Path {
        &self.socket
    }
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No daemon is listening, or permission is denied.
    #[error("{}", connect_error_message(.path, .error))]
    Connect { path: PathBuf, error: io::Error },
    /// The daemon's process is stopped.
    #[error(
        "the daemon is suspended: process {0} was stopped by SIGSTOP or a debugger. Its roles \
         keep their addresses and servers unless they are suspended too.\n\
         Resume it with kill -CONT {0}"
    )]
    Suspended(u32),
    /// The connection failed.
    #[error("request to the daemon failed: {0}")]
    Io(#[from] io::Error),
    /// The response is invalid.
    #[error("cannot parse the daemon's response (is it running another version?): {0}")]
    Json(#[from] serde_json::Error),
    /// The daemon refused the request.
    #[error("{0}")]
    Refused(String),
    /// The awaited result cannot occur any more.
    #[error("{0}")]
    Unattainable(String),
}

impl Error {
    /// Whether the error means that no daemon is running.
    pub fn is_daemon_absent(&self) -> bool {
        use io::ErrorKind::{ConnectionRefused, NotFound};
        matches!(self, Self::Connect { error, .. } if matches!(error.kind(), NotFound | ConnectionRefused))
    }
}

/// The error message, with advice, for a socket that cannot be reached.
fn connect_error_message(socket: &std::path::Path, error: &io::Error) -> String {
    let path = socket.display();
    if error.kind() == io::ErrorKind::NotFound
        && let Some(pid) = target::owner_of(socket)
    {
        return format!(
            "the daemon is running, but its socket {path} was deleted\n\
             `kill -HUP {pid}` reloads the configuration and recreates the socket\n\
             if the proxy's socket was deleted too, restart the proxy: otherwise track_proxy \
             fails after the daemon's next upgrade or restart"
        );
    }
    if error.kind() == io::ErrorKind::PermissionDenied {
        return format!(
            "only root and members of api_group may connect to the daemon ({path}): use sudo"
        );
    }
    let original = [("Keepalived", "keepalived"), ("HAProxy", "haproxy")]
        .into_iter()
        .find(|(_, role)| host::runs_only_original(role))
        .map(|(name, role)| {
            format!(
                "The original {name} is running here and cannot be queried: see journalctl -u \
                 {role}\n"
            )
        })
        .unwrap_or_default();
    format!(
        "{path}: {error}\n\
         {original}Is the daemon running? If it uses a custom pid file, its socket is next to \
         that file: use --socket PATH"
    )
}

/// The state and configuration of the services on this machine.
pub struct Running {
    pub status: Status,
    pub configuration: Configuration,
}

/// Queries the daemon, or the proxies if no daemon is running.
pub fn running(api: &Api) -> Result<Running, Error> {
    match api.read("/v1/status") {
        Ok(status) => Ok(Running { status, configuration: api.read("/v1/configuration")? }),
        Err(error) if error.is_daemon_absent() => match proxies::running() {
            proxies if !proxies.is_empty() => {
                let status = Status { proxies, ..Status::default() };
                let proxies = proxies::configurations()?;
                let configuration = Configuration { proxies, ..Configuration::default() };
                Ok(Running { status, configuration })
            }
            _ => Err(error),
        },
        Err(error) => Err(error),
    }
}

/// The state of this machine. Without a daemon it has only the proxies, if any run.
pub fn local_status(api: &Api) -> Result<Status, Error> {
    match api.read("/v1/status") {
        Err(error) if error.is_daemon_absent() => {
            Ok(Status { proxies: proxies::running(), ..Status::default() })
        }
        result => result,
    }
}

/// Parses `30s`, `500ms`, `5m`, `1h`; a number alone is in seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let scale = match unit.trim() {
        "ms" => 1,
        "" | "s" => 1000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        _ => return Err("expected a duration such as 30s, 500ms, 5m or 1h".to_owned()),
    };
    let milliseconds = number.parse::<u64>().ok().and_then(|n| n.checked_mul(scale));
    match milliseconds.map(Duration::from_millis) {
        Some(time) if time <= MAX_DURATION => Ok(time),
        Some(_) => Err("the maximum is 365 days".to_owned()),
        None => Err("expected a duration such as 30s, 500ms, 5m or 1h".to_owned()),
    }
}

const MAX_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed() {
        assert_eq!(duration("30s"), Ok(Duration::from_secs(30)));
        assert_eq!(duration("30"), Ok(Duration::from_secs(30)));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("5m"), Ok(Duration::from_secs(300)));
        assert_eq!(duration("1h"), Ok(Duration::from_secs(3600)));
        for wrong in ["", "s", "1d", "-1s", "1.5s", "99999999999999999999s", "9999999h"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }
}
