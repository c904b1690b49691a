//! `wait`: holds a client's next command back, for a time or until a server or a backend can be deleted.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::command::{Call, CommandResult};
use super::connection::Session;
use super::dynamic::{self, Obstacle};
use super::{backend, limit};
use crate::running::Running;

/// How often the condition is polled: there is no notification when a request ends.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const USAGE: &str = "Usage: wait {-h|<duration>} [condition [args...]]
  The default unit of <duration> is ms. With a condition, the wait ends as soon as it holds:
  - srv-removable <backend>/<server> : 'del server' would succeed
  - be-removable <backend>           : 'del backend' would succeed
";

/// What a client waits for.
#[derive(Debug)]
pub(super) struct Wait {
    timeout: Duration,
    condition: Option<Removable>,
}

/// What must become removable, by name.
#[derive(Debug)]
enum Removable {
    Server(String),
    Backend(String),
}

/// `wait`: handlers cannot block, so this one stores the condition in the session.
pub(super) fn start(call: &mut Call<'_>) -> CommandResult {
    if call.word(0) == "-h" || call.word(1) == "-h" {
        return Ok(USAGE.to_owned());
    }
    if call.words.is_empty() {
        return Err("Expects a duration in milliseconds.\n".to_owned());
    }
    let timeout = limit::parse_duration(call.word(0), "ms").ok().filter(|it| !it.is_zero());
    let timeout = timeout.ok_or("Invalid duration.\n")?;
    let condition = match (call.word(1), call.word(2)) {
        ("", _) => Ok(None),
        ("srv-removable", "") => Err("Missing server name (<backend>/<server>).\n"),
        ("srv-removable", name) if !name.contains('/') => Err("Require 'backend/server'.\n"),
        ("srv-removable", name) => Ok(Some(Removable::Server(name.to_owned()))),
        ("be-removable", "") => Err("Missing backend name.\n"),
        ("be-removable", name) => Ok(Some(Removable::Backend(name.to_owned()))),
        _ => Err(USAGE),
    }?;
    call.session.wait = Some(Wait { timeout, condition });
    Ok(String::new())
}

impl Wait {
    /// Waits, and returns the response.
    pub(super) async fn run(self, session: &mut Session, proxy: &dyn Running) -> String {
        let failure = match &self.condition {
            Some(condition) => condition.wait(self.timeout, session, proxy).await.err(),
            None => {
                sleep(self.timeout).await;
                None
            }
        };
        let (severity, text) = match failure {
            None => (6, "Done.\n".to_owned()),
            Some(Obstacle::Busy(why)) => (3, format!("Wait delay expired. {why}")),
            Some(Obstacle::Lasting(why)) => (3, format!("Failed. {why}")),
        };
        session.severity.prefix(Some(severity), text)
    }
}

impl Removable {
    async fn wait(
        &self,
        timeout: Duration,
        session: &mut Session,
        proxy: &dyn Running,
    ) -> Result<(), Obstacle> {
        let started = Instant::now();
        loop {
            match self.check(session, proxy) {
                Err(Obstacle::Busy(_)) if started.elapsed() < timeout => sleep(POLL_INTERVAL).await,
                outcome => return outcome,
            }
        }
    }

    /// Looks the name up each time, because a reload may have replaced the object.
    fn check(&self, session: &mut Session, proxy: &dyn Running) -> Result<(), Obstacle> {
        let call =
            Call { words: &[], payload: None, session, proxy, generation: proxy.generation() };
        match self {
            Self::Server(name) => dynamic::removable(&call, name).map(drop),
            Self::Backend(name) => backend::removable(&call.generation, name).map(drop),
        }
    }
}
