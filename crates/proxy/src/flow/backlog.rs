//! What was written to a connection and has not arrived yet. The system takes megabytes, so a slow peer still receives
//! long after our last write. If the socket is closed then, the peer's next byte draws a reset, and the rest is lost.

use std::os::fd::AsRawFd as _;

use super::{Flow, Side};
use crate::clock::{self, Millis};
use crate::stream::Stream;

/// The state of a connection in which neither side has closed its direction.
const ESTABLISHED: u8 = 1;
/// The end of a direction takes so many packets at most: one of TLS, and one of TCP.
const CLOSING_PACKETS: u32 = 2;

/// Bytes that the system has taken, and the peer has not acknowledged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    /// For how long the peer has taken none of them.
    pub pause: Millis,
    /// Some are not even on their way.
    pub has_unsent: bool,
    /// It is more than the end of our direction, so the peer may still lack data.
    pub has_data: bool,
}

impl Side {
    /// Asks the system. `None`: everything has arrived, or it is no connection of TCP.
    pub(crate) fn backlog(&self) -> Option<Backlog> {
        let socket = self.stream.options()?;
        let state =
            sys::accept::tcp_state(socket.as_raw_fd(), sys::accept::cookie(&*socket).ok()?)?;
        // Who has vanished gets data again and again; who reads nothing still acknowledges.
        let pause = state.tcpi_last_data_sent.max(state.tcpi_last_ack_recv).into();
        let has_unsent = state.tcpi_notsent_bytes > 0;
        let closing = if state.tcpi_state == ESTABLISHED { 0 } else { CLOSING_PACKETS };
        let has_data = has_unsent || state.tcpi_unacked > closing;
        (has_unsent || state.tcpi_unacked > 0).then_some(Backlog { pause, has_unsent, has_data })
    }

    /// When it last took something of its backlog, or of the streams ahead of this one. `None`: there is neither.
    pub(crate) fn last_taken(&self) -> Option<Millis> {
        match &self.stream {
            Stream::Http2(stream) => stream.last_turn(),
            _ => self.backlog().map(|it| clock::now().saturating_sub(it.pause)),
        }
    }

    /// Its time seems to be over: [what it has taken](Self::last_taken) counts as a write. `true`: that gives it more time.
    pub(super) fn note_progress(&mut self, says: &Flow) -> bool {
        let Some(took) = self.last_taken() else { return false };
        let before = self.awaited_since(says);
        let written = if self.listens { &mut self.took } else { &mut self.last };
        *written = took.max(*written);
        self.awaited_since(says) > before
    }
}
