//! How the overrides reach the proxies of this machine.
//!
//! Each change is sent to the running proxies. A proxy that starts asks the daemon before it accepts a client, because it
//! may be unable to read the store: it may run in another container, or as another user.

use std::io::{self, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use control::overrides::Override;
use control::proxies::ask_each;
use control::proxy::{ProxyReply, ProxyRequest};
use control::server_commands::{Missed, Reason};
use control::sockets::{self, DIRECTORY, Service};

use crate::store::{Error, Store};

/// Time for a proxy to respond.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a starting proxy waits for the daemon.
pub const DAEMON_TIMEOUT: Duration = Duration::from_secs(1);

/// The overrides with which a proxy starts: those of the daemon or, without a daemon, those in the store.
pub fn initial() -> Result<Vec<Override>, Error> {
    let daemons = Service::Overrides.find(Path::new(DIRECTORY)).unwrap_or_default();
    match daemons.first().map(|it| receive_initial(it)) {
        Some(Ok(list)) => return Ok(list),
        Some(Err(error)) => log::warn!("the daemon has not sent the server overrides: {error}"),
        None => {}
    }
    let store = Store::of_proxies()?;
    // That daemon would never report the end of an override to this proxy.
    if store.has_daemon_in_other_namespace() { Ok(Vec::new()) } else { store.list() }
}

fn receive_initial(socket: &Path) -> io::Result<Vec<Override>> {
    Ok(serde_json::from_reader(BufReader::new(sockets::connect(socket, DAEMON_TIMEOUT)?))?)
}

/// The daemon's side of [`initial`].
pub fn send_initial(mut proxy: &UnixStream) -> io::Result<()> {
    let list = Store::of_proxies().and_then(|store| store.list()).map_err(io::Error::other)?;
    proxy.set_write_timeout(Some(TIMEOUT))?;
    proxy.write_all(&serde_json::to_vec(&list)?)
}

/// The response of each proxy that is running, the newest process first.
pub(crate) fn ask(request: &ProxyRequest) -> Vec<Result<ProxyReply, Missed>> {
    let responses = match ask_each(request, TIMEOUT) {
        Ok(responses) => responses.into_iter(),
        Err(error) => return vec![Err(failure(Path::new(DIRECTORY), &error))],
    };
    let reply = |(path, response): (std::path::PathBuf, _)| match response {
        Ok((_, ProxyReply::Error(reason))) => Err(rejected(&reason)),
        Ok((_, reply)) => Ok(reply),
        Err(error) => Err(failure(&path, &error)),
    };
    responses.map(reply).collect()
}

/// The error for a proxy that does not know a request about overrides.
pub fn rejected(reason: &str) -> Missed {
    let reason: String = reason.chars().take(60).collect();
    let text =
        format!("the running proxy is too old for overrides: upgrade or restart it ({reason})");
    Missed::new(Reason::TooOld, text)
}

fn failure(path: &Path, error: &io::Error) -> Missed {
    let text = match error.kind() {
        io::ErrorKind::WouldBlock => "the proxy does not respond: run standfast doctor".to_owned(),
        io::ErrorKind::PermissionDenied => format!("{}: {error}: use sudo", path.display()),
        _ => format!("the proxy at {} failed to respond: {error}", path.display()),
    };
    Missed::new(Reason::NotInEffect, text)
}
