//! Lets an unprivileged, tokio-based role reach the supervisor and the other roles: requests, connections, and event
//! streams that survive a role's restart.
//!
//! ```text
//!  Link ── ask ──► supervisor ─┬─► a value (processes, the result of a reload)
//!                              └─► a Connection to a role ──► Events
//! ```
//!
//! The supervisor's responses arrive on the same channel as its commands, so the role's loop passes `Frame::answers`
//! to [`Link::answered`]. The supervisor's table of roles defines which requests each role may send.

mod events;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use serde::de::DeserializeOwned;
use sys::channel::Channel;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio::time::timeout;

pub use self::events::Events;
use crate::api::{ApiRequest, Reply};
use crate::supervisor::{FromRole, SupervisorRequest};

/// Time for the supervisor to answer what it knows.
const SUPERVISOR: Duration = Duration::from_secs(10);
/// Each role may need half a minute to apply a configuration.
const RELOAD: Duration = Duration::from_secs(80);
/// The installed program has half a minute to say whether it could run.
const UPGRADE: Duration = Duration::from_secs(40);
/// The largest answer of the supervisor.
const MAX_RESPONSE: u64 = 256 << 20;

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The supervisor does not answer in time, or has gone.
    #[error("the daemon does not respond")]
    Silent,
    /// The supervisor has nothing to tell.
    #[error("the daemon returned no result")]
    Nothing,
    /// The connection to a role has ended.
    #[error("lost the connection to the role: {0}")]
    Gone(io::Error),
    /// A role does not answer in time.
    #[error("the role did not respond in time")]
    Late,
    /// A system call or a part of ours that cannot fail has failed.
    #[error("internal error: {0}")]
    Internal(#[from] io::Error),
}

/// The way to the supervisor.
pub struct Link {
    channel: Channel,
    next: Cell<u64>,
    waiting: RefCell<HashMap<u64, oneshot::Sender<Option<OwnedFd>>>>,
}

impl Link {
    /// Asks on this channel, which is also the role's frame's.
    pub fn new(channel: Channel) -> Self {
        Self { channel, next: Cell::new(1), waiting: RefCell::default() }
    }

    /// The supervisor has answered.
    pub fn answered(&self, id: u64, with: Option<OwnedFd>) {
        if let Some(asker) = self.waiting.borrow_mut().remove(&id) {
            // Who asked may have given up.
            let _ = asker.send(with);
        }
    }

    async fn ask(
        &self,
        question: SupervisorRequest,
        limit: Duration,
    ) -> Result<Option<OwnedFd>, Error> {
        let id = self.next.replace(self.next.get() + 1);
        let (sender, answer) = oneshot::channel();
        let text = serde_json::to_vec(&FromRole::Ask { id, question }).map_err(io::Error::from)?;
        self.channel.send(&text, &[])?;
        self.waiting.borrow_mut().insert(id, sender);
        let answered = timeout(limit, answer).await;
        self.waiting.borrow_mut().remove(&id);
        match answered {
            Ok(Ok(with)) => Ok(with),
            _ => Err(Error::Silent),
        }
    }

    /// Asks the supervisor for a value.
    ///
    /// # Errors
    /// It does not answer.
    pub async fn value<T: DeserializeOwned>(
        &self,
        question: SupervisorRequest,
    ) -> Result<T, Error> {
        let limit = match question {
            SupervisorRequest::Reload { .. } => RELOAD,
            SupervisorRequest::Upgrade => UPGRADE,
            _ => SUPERVISOR,
        };
        let file = self.ask(question, limit).await?.ok_or(Error::Nothing)?;
        let bytes = sys::memfd::read_all(&File::from(file), MAX_RESPONSE)?;
        Ok(serde_json::from_slice(&bytes).map_err(io::Error::from)?)
    }

    /// A connection to a role, if it runs.
    ///
    /// # Errors
    /// The supervisor does not answer.
    pub async fn connect(&self, role: &str) -> Result<Option<Connection>, Error> {
        self.connect_by(SupervisorRequest::Role { name: role.to_owned() }).await
    }

    /// The connection that the supervisor has for a question, if there is one.
    ///
    /// # Errors
    /// The supervisor does not answer.
    pub async fn connect_by(
        &self,
        question: SupervisorRequest,
    ) -> Result<Option<Connection>, Error> {
        let stream = self.stream(question).await?;
        Ok(stream.map(|stream| Connection(BufReader::new(stream))))
    }

    /// The same, for one in which another language is spoken.
    ///
    /// # Errors
    /// The supervisor does not answer.
    pub async fn stream(&self, question: SupervisorRequest) -> Result<Option<UnixStream>, Error> {
        let Some(socket) = self.ask(question, SUPERVISOR).await? else { return Ok(None) };
        let stream = std::os::unix::net::UnixStream::from(socket);
        stream.set_nonblocking(true)?;
        Ok(Some(UnixStream::from_std(stream)?))
    }

    /// Asks a role, if it runs.
    ///
    /// # Errors
    /// The supervisor or the role does not answer.
    pub async fn role(
        &self,
        role: &str,
        request: &impl ApiRequest,
    ) -> Result<Option<Reply>, Error> {
        match self.connect(role).await? {
            Some(mut connection) => connection.ask(request).await.map(Some),
            None => Ok(None),
        }
    }
}

/// A connection to a role.
pub struct Connection(BufReader<UnixStream>);

impl Connection {
    /// Asks one question.
    ///
    /// # Errors
    /// The role does not answer in time, or has gone.
    pub async fn ask(&mut self, request: &impl ApiRequest) -> Result<Reply, Error> {
        let reply = async {
            self.say(request).await?;
            self.reply().await
        };
        timeout(request.timeout(), reply).await.map_err(|_| Error::Late)?.map_err(Error::Gone)
    }

    /// Asks without waiting for an answer.
    ///
    /// # Errors
    /// The role has gone.
    pub async fn say(&mut self, request: &impl ApiRequest) -> io::Result<()> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        self.0.write_all(&line).await
    }

    /// The next reply, which may take long. A reply is lost if this is dropped while it comes.
    ///
    /// # Errors
    /// The role has gone, or says something else.
    pub async fn reply(&mut self) -> io::Result<Reply> {
        self.reply_by(Reply::parse).await
    }

    /// The same for a process that has replies of another type.
    ///
    /// # Errors
    /// It has gone, or sends something else.
    pub async fn reply_by<T>(
        &mut self,
        parse: fn(&[u8]) -> serde_json::Result<T>,
    ) -> io::Result<T> {
        let mut line = Vec::new();
        if self.0.read_until(b'\n', &mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(parse(&line)?)
    }
}
