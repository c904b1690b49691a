//! The messages between the coordinator and a node: one JSON value per line on the node's standard input and output.
//!
//! The node starts with a [`Greeting`], and then sends one [`Reply`] for each [`Request`]. The coordinator sends empty
//! lines while it has no request, so that a node notices a lost connection and releases its lock.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use inspect::terminal::Presentation;
use manifest::Effect;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest as _, Sha256};

use super::health::Health;

/// The version of this protocol. Both sides must have the same one.
pub(super) const VERSION: u32 = 2;
/// The maximum interval between two lines from the coordinator.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(5);
/// The limit for all files that one node receives, in bytes.
pub(super) const MAX_FILES: usize = 512 << 20;
/// The limit for a line, in bytes. Contents are in Base64.
const MAX_LINE: usize = 2 * MAX_FILES;

/// The first line of a node, in every version.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Greeting {
    pub(super) standfast_apply: u32,
    /// The version of the program.
    pub(super) version: String,
}

/// A request to a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    /// Finds the node's services ([`Response::Identity`]). `socket`: the daemon's API, unless it is the default.
    /// `presentation`: how the coordinator shows the node's plans and errors.
    Identify { socket: Option<PathBuf>, presentation: Presentation },
    /// Locks the node until the connection ends, unless it is already locked ([`Response::History`]). `by`: the
    /// operator's user and host.
    Lock { by: String },
    /// Loads the configuration with these files in place of those on disk ([`Response::Inventory`]). Writes nothing.
    Stage { files: BTreeMap<PathBuf, NewFile> },
    /// Checks the staged files and compares them with those that run ([`Response::Review`]).
    Review,
    /// Like `Review`, for the files that ran before a version. `force`: even if they have changed since.
    ReviewUndo { number: u64, force: bool },
    /// Stores the reviewed change as an unfinished version ([`Response::Prepared`]). Changes no live file.
    Prepare { header: Header },
    /// Deletes a version that was prepared and never activated.
    Discard { number: u64 },
    /// Connects to the new and changed servers before the files are activated ([`Response::Health`]).
    Probe,
    /// Installs the files of a version and reloads ([`Response::Switched`]).
    Activate { number: u64 },
    /// Installs the files that ran before a version and reloads ([`Response::Switched`]).
    Restore { number: u64, is_automatic: bool },
    /// Reports the node's health ([`Response::Health`]).
    Observe,
    /// Records the state of a version.
    Mark { number: u64, state: State },
}

/// A node's response, or why the request failed.
pub(super) type Reply = Result<Response, String>;

/// The result of a request that succeeded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Response {
    Done,
    Identity(Identity),
    /// The stored versions, oldest first.
    History(Vec<Version>),
    Inventory(Vec<Inventory>),
    Review(Review),
    Prepared {
        /// The node's health before the change, or before the unfinished version that this one continues.
        baseline: Health,
        is_continuation: bool,
    },
    Health(Health),
    Switched(Switched),
}

/// The identity of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Identity {
    /// Differs between nodes, and is the same for all addresses of one node.
    pub(super) machine: String,
    /// Its short host name, then its `router_id` and its id for `@ID` lines if it has any.
    pub(super) names: Vec<String>,
    /// The addresses of `api_node`, without its own.
    pub(super) group: Vec<String>,
}

/// One of the two services of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    /// Reads haproxy.cfg.
    Proxy,
    /// Reads keepalived.conf.
    Daemon,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Proxy => "the proxy",
            Self::Daemon => "the daemon",
        })
    }
}

/// The files that a service would read with the staged ones in place. All paths are absolute.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Inventory {
    pub(super) kind: Kind,
    /// A process serves this configuration.
    pub(super) is_running: bool,
    /// keepalived.conf, or haproxy.cfg if the configuration is a single file.
    pub(super) main: Option<PathBuf>,
    /// The files that it reads or looks for.
    pub(super) files: BTreeMap<PathBuf, Listed>,
    /// The directories whose files it reads.
    pub(super) folders: BTreeMap<PathBuf, Listed>,
}

/// A file or directory of an [`Inventory`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Listed {
    /// Its path without symbolic links.
    pub(super) real: PathBuf,
    /// It is a part of haproxy.cfg or keepalived.conf, and not a file that these name.
    pub(super) is_configuration: bool,
    /// The proxy or the operating system maintains it, so it is never written.
    pub(super) is_protected: bool,
    /// The digest of the file on disk, if there is one.
    pub(super) on_disk: Option<String>,
    /// The digest of the loaded content, if the service has loaded the file.
    pub(super) running: Option<String>,
    /// When the certificate in the file on disk expires, in seconds since 1970.
    pub(super) expires: Option<i64>,
}

/// A file for a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct NewFile {
    pub(super) content: Content,
    /// The permission bits, if the node does not have the file yet.
    pub(super) mode: u32,
}

/// What a change would do on a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Review {
    /// Compared with the running configuration. A file that is kept differs only on disk.
    pub(super) files: BTreeMap<PathBuf, Effect>,
    /// The output of `standfast plan`.
    pub(super) plan: String,
    /// The output of `standfast plan --json`.
    pub(super) changes: Vec<serde_json::Value>,
}

/// The description of a version. Its number and id are the same on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Header {
    /// Greater than that of every earlier version on any of its nodes.
    pub(super) number: u64,
    /// Distinguishes versions with the same number, which were applied to different nodes.
    pub(super) id: String,
    /// The operator's user and host.
    pub(super) by: String,
    /// The other nodes of the change, as they are given to ssh.
    pub(super) others: Vec<String>,
}

/// A stored version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) header: Header,
    pub(super) state: State,
}

/// The state of a version on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum State {
    /// It is being applied or rolled back, so each file may be the old or the new one.
    Unfinished,
    Applied,
    Undone,
}

/// What a node did to switch its files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Switched {
    /// The number of files written or removed.
    pub(super) written: usize,
    pub(super) reloaded: Vec<Kind>,
}

/// The content of a file. Clones share it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Content(Arc<[u8]>);

impl Content {
    /// When its first certificate expires, in seconds since 1970.
    pub(super) fn expires(&self) -> Option<i64> {
        let blocks = x509::blocks(self.bytes(), "CERTIFICATE");
        x509::seconds(x509::Certificate::parse(blocks.first()?)?.not_after)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn digest(&self) -> String {
        Self::digest_of(&self.0)
    }

    pub(super) fn digest_of(bytes: &[u8]) -> String {
        STANDARD.encode(Sha256::digest(bytes))
    }
}

impl From<Vec<u8>> for Content {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

/// The content may be a private key.
impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Content {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map(Self::from).map_err(serde::de::Error::custom)
    }
}

/// Reads the lines of a pipe, with a timeout.
pub(super) struct Lines {
    chunks: Receiver<Vec<u8>>,
    rest: Vec<u8>,
}

impl Lines {
    pub(super) fn new(pipe: impl Read + Send + 'static) -> io::Result<Self> {
        Self::start(pipe, |sender, chunk| sender.send(chunk).is_ok())
    }

    /// For messages that are read only after a failure. The writer never waits: what exceeds the queue is dropped.
    pub(super) fn lossy(pipe: impl Read + Send + 'static) -> io::Result<Self> {
        Self::start(pipe, |sender, chunk| {
            !matches!(sender.try_send(chunk), Err(TrySendError::Disconnected(_)))
        })
    }

    fn start(
        mut pipe: impl Read + Send + 'static,
        send: fn(&SyncSender<Vec<u8>>, Vec<u8>) -> bool,
    ) -> io::Result<Self> {
        let (sender, chunks) = sync_channel(256);
        std::thread::Builder::new().spawn(move || {
            let mut chunk = vec![0; 64 << 10];
            while let Ok(length @ 1..) = pipe.read(&mut chunk)
                && send(&sender, chunk[..length].to_vec())
            {}
        })?;
        Ok(Self { chunks, rest: Vec::new() })
    }

    /// The next line, without its end.
    ///
    /// # Errors
    /// `TimedOut` if no byte arrives for `silence`; `UnexpectedEof`; `FileTooLarge`.
    pub(super) fn next(&mut self, silence: Duration) -> io::Result<Vec<u8>> {
        let mut searched = 0;
        while searched <= MAX_LINE {
            if let Some(end) = self.rest[searched..].iter().position(|it| *it == b'\n') {
                let rest = self.rest.split_off(searched + end + 1);
                let mut line = std::mem::replace(&mut self.rest, rest);
                line.pop();
                return Ok(line);
            }
            searched = self.rest.len();
            self.rest.extend(self.chunks.recv_timeout(silence).map_err(|error| match error {
                RecvTimeoutError::Timeout => io::ErrorKind::TimedOut,
                RecvTimeoutError::Disconnected => io::ErrorKind::UnexpectedEof,
            })?);
        }
        Err(io::ErrorKind::FileTooLarge.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_content_and_name_fits_into_one_line() {
        let file = NewFile { content: (0..=255).collect::<Vec<u8>>().into(), mode: 0o640 };
        let request = Request::Stage { files: [("/a b\n$(c)".into(), file)].into() };
        let text = serde_json::to_string(&request).unwrap() + "\n\ntorn";
        let mut lines = Lines::new(io::Cursor::new(text)).unwrap();
        let mut next = || lines.next(Duration::from_secs(60)).map_err(|it| it.kind());
        assert_eq!(serde_json::from_slice::<Request>(&next().unwrap()).unwrap(), request);
        assert_eq!(next(), Ok(Vec::new()));
        assert_eq!(next(), Err(io::ErrorKind::UnexpectedEof));
    }
}
