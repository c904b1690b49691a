//! The privileged process through which an unprivileged role changes the store. The supervisor starts one for each
//! connection, so a disk that hangs blocks only that role's request. One JSON value per line, in both directions.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use control::api::ApiRequest;
use serde::{Deserialize, Serialize};

use crate::node::{Change, Node, State};
use crate::store::Error;

/// Maximum length of a request in bytes.
const MAX_REQUEST: u64 = 16 << 20;

impl ApiRequest for Change {}

/// The response to a [`Change`].
pub type Response = Result<State, Failure>;

/// Parses one line of the service.
pub fn parse(line: &[u8]) -> serde_json::Result<Response> {
    serde_json::from_slice(line)
}

/// Why a change was not stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What happened, and what to do.
    pub message: String,
    /// The store works, but has reached its limit.
    pub is_full: bool,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { message: error.to_string(), is_full: matches!(error, Error::Full(_)) }
    }
}

/// Serves a role until it closes the connection.
///
/// # Errors
/// The connection failed, or a request is invalid.
pub fn serve(stream: &UnixStream, mut node: Node) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut line = Vec::new();
        if reader.by_ref().take(MAX_REQUEST).read_until(b'\n', &mut line)? == 0 {
            return Ok(());
        }
        let response: Response =
            node.change(&serde_json::from_slice(&line)?).map_err(Failure::from);
        let mut line = serde_json::to_vec(&response)?;
        line.push(b'\n');
        reader.get_mut().write_all(&line)?;
    }
}
