//! `standfast upgrade`: asks the running daemon to upgrade to the installed binary.

use std::thread::sleep;
use std::time::{Duration, Instant};

use control::daemon::{Daemon, RoleState, Status, Upgrade};
use serde_json::json;

use super::{Error, Target};

/// The installed program reads the configuration twice: to test it, and to run.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between polls for the new version.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Upgrades, and waits until all roles of the new program are running.
pub(crate) fn upgrade(target: Target) -> Result<String, Error> {
    let api = target.api()?;
    let before = api.read::<Status>("/v1/status")?.daemon;
    // Other users and other containers do not see the process.
    let is_visible = || std::fs::read_link(format!("/proc/{}/exe", before.pid)).is_ok();
    let was_visible = is_visible();
    match api.request("POST", "/v1/upgrade", Some(&json!({})), TIMEOUT) {
        Ok(response) => {
            let Upgrade { version, refused } = response.value(&[200, 422])?;
            if let Some(reason) = refused {
                return Err(Error::Refused(format!(
                    "upgrade refused, version {version} keeps running: {reason}"
                )));
            }
        }
        // The console exits with the old program, possibly before it responds.
        Err(Error::Io(_)) => {}
        Err(other) => return Err(other),
    }
    // Not `read`: after an interrupted request, that waits for a successor even if the daemon has stopped.
    let state = || {
        let response = api.request("GET", "/v1/status", None::<&()>, TIMEOUT);
        response.and_then(|it| it.value::<Status>(&[200])).map(|status| status.daemon)
    };
    let until = Instant::now() + TIMEOUT;
    while Instant::now() < until {
        if let Ok(now) = state() {
            if now.started != before.started && all_roles_run(&now) {
                return Ok(format!(
                    "upgraded: now running version {} (was {})\n",
                    now.version, before.version
                ));
            }
            if now.failed_upgrades > before.failed_upgrades {
                let text = format!(
                    "upgrade failed, version {} keeps running: see the daemon's log",
                    now.version
                );
                return Err(Error::Unattainable(text));
            }
        }
        if was_visible && !is_visible() && state().is_err_and(|error| error.is_daemon_absent()) {
            return Err(Error::Unattainable("the daemon has stopped; see its log".to_owned()));
        }
        sleep(POLL_INTERVAL);
    }
    Err(Error::Unattainable("the new version does not respond; see the daemon's log".to_owned()))
}

fn all_roles_run(daemon: &Daemon) -> bool {
    daemon.roles.iter().all(|role| role.state == RoleState::Running)
}
