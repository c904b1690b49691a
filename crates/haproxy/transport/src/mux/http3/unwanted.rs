//! Discards the remaining body of requests that already have their response.
//!
//! We may ask a client to stop sending (RFC 9114, section 4.1). But Chromium reads a response only after its upload is
//! complete, and waits forever if that is stopped. So the rest is read and discarded as long as it flows.

use http::h3::Code;
use proxy_io::clock::{self, Millis};
use quinn_proto::{Connection, ReadError, StreamId, VarInt};

/// A stream that has sent nothing for this long is stopped.
const IDLE_TIMEOUT: Millis = 10_000;
/// Any stream is stopped this long after its response.
const MAX_DURATION: Millis = 600_000;

#[derive(Debug)]
struct Upload {
    id: StreamId,
    answered: Millis,
    last_received: Millis,
}

/// The streams whose data is being discarded.
#[derive(Debug, Default)]
pub(super) struct Unwanted {
    uploads: Vec<Upload>,
    /// When one of them last received data.
    pub(super) last_received: Millis,
}

impl Unwanted {
    /// Starts to discard the rest of this stream.
    pub(super) fn add(&mut self, connection: &mut Connection, id: StreamId) {
        let now = clock::now();
        self.uploads.push(Upload { id, answered: now, last_received: now });
        self.discard(connection, id);
    }

    /// Discards the received data. `false`: the stream is not one of these.
    pub(super) fn discard(&mut self, connection: &mut Connection, id: StreamId) -> bool {
        let Some(at) = self.uploads.iter().position(|upload| upload.id == id) else { return false };
        let is_open = connection.recv_stream(id).read(true).is_ok_and(|mut chunks| {
            let last = loop {
                match chunks.next(usize::MAX) {
                    Ok(Some(_)) => {
                        self.last_received = clock::now();
                        self.uploads[at].last_received = self.last_received;
                    }
                    last => break last,
                }
            };
            let _ = chunks.finalize();
            matches!(last, Err(ReadError::Blocked))
        });
        if !is_open {
            self.uploads.swap_remove(at);
        }
        true
    }

    /// Stops the streams that are idle or take too long.
    pub(super) fn stop_old(&mut self, connection: &mut Connection) {
        let now = clock::now();
        let is_old = |it: &mut Upload| {
            now > (it.last_received + IDLE_TIMEOUT).min(it.answered + MAX_DURATION)
        };
        for Upload { id, .. } in self.uploads.extract_if(.., is_old) {
            let _ = connection.recv_stream(id).stop(VarInt::from_u32(Code::NoError as u32));
        }
    }
}
