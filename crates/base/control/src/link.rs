//! Lets an unprivileged, tokio-based role reach the supervisor and the other roles: requests, connections, and event
//! streams that survive a role's restart.
//!
//! ```text
//!  Link ─request─► supervisor ─┬─► a value (processes, the result of a reload)
//!                              └─► a Connection to a role ──► Events
//! ```
//!
//! The supervisor's responses arrive on the same channel as its commands, so the role's event loop passes them to
//! [`Link::handle_response`]. The supervisor's table of roles defines which requests each role may send.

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

/// The timeout for a simple request to the supervisor.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(10);
/// Each role may need half a minute to apply a configuration.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(80);
/// The installed program has half a minute to report whether it can run.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(40);
/// The maximum size of the supervisor's response, in bytes.
const MAX_RESPONSE: u64 = 256 << 20;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The supervisor did not respond in time, or has exited.
    #[error("the daemon does not respond")]
    SupervisorTimeout,
    /// The supervisor's response is empty.
    #[error("the daemon returned no result")]
    NoResult,
    /// The connection to a role has ended.
    #[error("lost the connection to the role: {0}")]
    ConnectionLost(io::Error),
    /// A role did not respond in time.
    #[error("the role did not respond in time")]
    RoleTimeout,
    /// A system call or an internal operation failed unexpectedly.
    #[error("internal error: {0}")]
    Internal(#[from] io::Error),
}

/// A role's client for the supervisor.
pub struct Link {
    channel: Channel,
    next: Cell<u64>,
    waiting: RefCell<HashMap<u64, oneshot::Sender<Option<OwnedFd>>>>,
}

impl Link {
    /// Sends requests on this channel, which the role's event loop also uses.
    pub fn new(channel: Channel) -> Self {
        Self { channel, next: Cell::new(1), waiting: RefCell::default() }
    }

    /// Passes the supervisor's response to the request that waits for it.
    pub fn handle_response(&self, id: u64, fd: Option<OwnedFd>) {
        if let Some(sender) = self.waiting.borrow_mut().remove(&id) {
            // The caller may have timed out.
            let _ = sender.send(fd);
        }
    }

    async fn exchange(
        &self,
        request: SupervisorRequest,
        limit: Duration,
    ) -> Result<Option<OwnedFd>, Error> {
        let id = self.next.replace(self.next.get() + 1);
        let (sender, receiver) = oneshot::channel();
        let text = serde_json::to_vec(&FromRole::Ask { id, question: request })
            .map_err(io::Error::from)?;
        self.channel.send(&text, &[])?;
        self.waiting.borrow_mut().insert(id, sender);
        let result = timeout(limit, receiver).await;
        self.waiting.borrow_mut().remove(&id);
        match result {
            Ok(Ok(fd)) => Ok(fd),
            _ => Err(Error::SupervisorTimeout),
        }
    }

    /// Requests a value from the supervisor.
    pub async fn value<T: DeserializeOwned>(&self, request: SupervisorRequest) -> Result<T, Error> {
        let limit = match request {
            SupervisorRequest::Reload { .. } => RELOAD_TIMEOUT,
            SupervisorRequest::Upgrade => UPGRADE_TIMEOUT,
            _ => SUPERVISOR_TIMEOUT,
        };
        let file = self.exchange(request, limit).await?.ok_or(Error::NoResult)?;
        let bytes = sys::memfd::read_all(&File::from(file), MAX_RESPONSE)?;
        Ok(serde_json::from_slice(&bytes).map_err(io::Error::from)?)
    }

    /// A connection to a role, if it runs.
    pub async fn connect(&self, role: &str) -> Result<Option<Connection>, Error> {
        self.connect_with(SupervisorRequest::Role { name: role.to_owned() }).await
    }

    /// The connection that the supervisor returns for a request, if any.
    pub async fn connect_with(
        &self,
        request: SupervisorRequest,
    ) -> Result<Option<Connection>, Error> {
        let stream = self.stream(request).await?;
        Ok(stream.map(|stream| Connection(BufReader::new(stream))))
    }

    /// Like [`Self::connect_with`], for a connection with another protocol.
    pub async fn stream(&self, request: SupervisorRequest) -> Result<Option<UnixStream>, Error> {
        let Some(socket) = self.exchange(request, SUPERVISOR_TIMEOUT).await? else {
            return Ok(None);
        };
        let stream = std::os::unix::net::UnixStream::from(socket);
        stream.set_nonblocking(true)?;
        Ok(Some(UnixStream::from_std(stream)?))
    }

    /// Sends a request to a role, if it runs, and returns the reply.
    pub async fn role(
        &self,
        role: &str,
        request: &impl ApiRequest,
    ) -> Result<Option<Reply>, Error> {
        match self.connect(role).await? {
            Some(mut connection) => connection.request(request).await.map(Some),
            None => Ok(None),
        }
    }
}

/// A connection to a role.
pub struct Connection(BufReader<UnixStream>);

impl Connection {
    /// Sends a request and waits for the reply.
    pub async fn request(&mut self, request: &impl ApiRequest) -> Result<Reply, Error> {
        let reply = async {
            self.send(request).await?;
            self.reply().await
        };
        timeout(request.timeout(), reply)
            .await
            .map_err(|_| Error::RoleTimeout)?
            .map_err(Error::ConnectionLost)
    }

    /// Sends a request without waiting for the reply.
    pub async fn send(&mut self, request: &impl ApiRequest) -> io::Result<()> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        self.0.write_all(&line).await
    }

    /// Reads the next reply, without a timeout. Not cancel-safe: a partly read reply is lost.
    pub async fn reply(&mut self) -> io::Result<Reply> {
        self.reply_with(Reply::parse).await
    }

    /// Like [`Self::reply`], for a process with another reply type.
    pub async fn reply_with<T>(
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
