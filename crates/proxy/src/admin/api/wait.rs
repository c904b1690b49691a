//! `wait`: holds a client's next command back, for a time or until a server can be deleted.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::command::{Call, CommandResult};
use super::connection::Session;
use super::{dynamic, limit, server};
use crate::running::Running;

/// How often the server is polled: there is no notification when a request ends.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const USAGE: &str = "Usage: wait <delay> [srv-removable <backend>/<server>]\n";

/// What a client waits for.
#[derive(Debug)]
pub(super) struct Wait {
    timeout: Duration,
    /// `backend/server`
    server: Option<String>,
}

/// `wait`: handlers cannot block, so this one stores the condition in the session.
pub(super) fn start(call: &mut Call<'_>) -> CommandResult {
    let timeout = limit::parse_duration(call.word(0), "ms").map_err(|_| USAGE)?;
    let server = match &call.words[1..] {
        [] => None,
        [condition, server] if condition == "srv-removable" => Some(server.clone()),
        _ => return Err(USAGE.to_owned()),
    };
    call.session.wait = Some(Wait { timeout, server });
    Ok(String::new())
}

impl Wait {
    /// Waits, and returns the response.
    pub(super) async fn run(self, session: &mut Session, proxy: &dyn Running) -> String {
        let (severity, text) = match self.server {
            None => {
                sleep(self.timeout).await;
                (6, "Done.\n")
            }
            Some(name) => removable(&[name], self.timeout, session, proxy).await,
        };
        session.severity.prefix(Some(severity), text.to_owned())
    }
}

async fn removable(
    words: &[String],
    timeout: Duration,
    session: &mut Session,
    proxy: &dyn Running,
) -> (u8, &'static str) {
    let started = Instant::now();
    loop {
        // A reload may have replaced the server since the last poll.
        let call = Call { words, payload: None, session, proxy, generation: proxy.generation() };
        let busy = server::find(&call).and_then(|it| dynamic::is_busy(&call, &it));
        drop(call);
        match busy {
            Ok(false) => return (6, "Done.\n"),
            Err(_) => return (3, "Failed.\n"),
            Ok(true) if started.elapsed() >= timeout => return (3, "Wait delay expired.\n"),
            Ok(true) => sleep(POLL_INTERVAL).await,
        }
    }
}
