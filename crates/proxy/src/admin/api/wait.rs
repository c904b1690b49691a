//! `wait`: holds a client's next command back, for a time or until a server can be deleted.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::command::{Answer, Call};
use super::talk::Session;
use super::{dynamic, limit, server};
use crate::running::Running;

/// How often the server is polled: there is no notification when a request ends.
const LOOK: Duration = Duration::from_millis(20);

const USAGE: &str = "Usage: wait <delay> [srv-removable <backend>/<server>]\n";

/// What a client waits for.
#[derive(Debug)]
pub(super) struct Wait {
    longest: Duration,
    /// `backend/server`
    server: Option<String>,
}

/// `wait`: handlers cannot block, so this one stores the condition in the session.
pub(super) fn begin(call: &mut Call<'_>) -> Answer {
    let longest = limit::time(call.word(0), "ms").map_err(|_| USAGE)?;
    let server = match &call.words[1..] {
        [] => None,
        [condition, server] if condition == "srv-removable" => Some(server.clone()),
        _ => return Err(USAGE.to_owned()),
    };
    call.session.wait = Some(Wait { longest, server });
    Ok(String::new())
}

impl Wait {
    /// Waits, and returns the response.
    pub(super) async fn end(self, session: &mut Session, proxy: &dyn Running) -> String {
        let (importance, text) = match self.server {
            None => {
                sleep(self.longest).await;
                (6, "Done.\n")
            }
            Some(name) => removable(&[name], self.longest, session, proxy).await,
        };
        session.severity.mark(Some(importance), text.to_owned())
    }
}

async fn removable(
    words: &[String],
    longest: Duration,
    session: &mut Session,
    proxy: &dyn Running,
) -> (u8, &'static str) {
    let began = Instant::now();
    loop {
        // A reload may have replaced the server since the last poll.
        let call = Call { words, payload: None, session, proxy, world: proxy.world() };
        let busy = server::find(&call).and_then(|it| dynamic::is_busy(&call, &it));
        drop(call);
        match busy {
            Ok(false) => return (6, "Done.\n"),
            Err(_) => return (3, "Failed.\n"),
            Ok(true) if began.elapsed() >= longest => return (3, "Wait delay expired.\n"),
            Ok(true) => sleep(LOOK).await,
        }
    }
}
