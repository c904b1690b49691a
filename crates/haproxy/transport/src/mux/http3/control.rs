//! Our control stream (RFC 9114, section 6.2.1). It shares the connection's windows with the responses, which may have
//! used them up, so frames are queued here.

use quinn_proto::{Connection, Dir, StreamId};

#[derive(Debug)]
pub(super) struct Control {
    /// `None`: the client allows no such stream, and gets no control frames.
    id: Option<StreamId>,
    /// Frames that are still to be sent: `SETTINGS`, and at most two `GOAWAY`.
    pub(super) out: Vec<u8>,
}

impl Control {
    pub(super) fn open(connection: &mut Connection) -> Self {
        Self { id: connection.streams().open(Dir::Uni), out: Vec::new() }
    }

    pub(super) fn is_open(&self) -> bool {
        self.id.is_some()
    }

    /// Sends what there is room for.
    pub(super) fn flush(&mut self, connection: &mut Connection) {
        if !self.out.is_empty()
            && let Some(id) = self.id
            && let Ok(sent) = connection.send_stream(id).write(&self.out)
        {
            self.out.drain(..sent);
        }
    }
}
