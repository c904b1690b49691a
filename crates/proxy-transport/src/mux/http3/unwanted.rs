//! The rest of requests that were answered before their end.
//!
//! We may ask a client to stop sending (RFC 9114, section 4.1). But Chromium looks at a response only when its upload
//! is through, and waits for that without end if it is stopped. So the rest is taken while it flows, and thrown away.

use http::h3::Code;
use proxy_io::clock::{self, Millis};
use quinn_proto::{Connection, ReadError, StreamId, VarInt};

/// A stream that has brought nothing for so long is stopped.
const SILENCE: Millis = 10_000;
/// So is any stream this long after its answer.
const LONGEST: Millis = 600_000;

#[derive(Debug)]
struct Rest {
    id: StreamId,
    answered: Millis,
    heard: Millis,
}

/// The streams.
#[derive(Debug, Default)]
pub(super) struct Unwanted {
    rests: Vec<Rest>,
    /// When one of them last brought data.
    pub(super) heard: Millis,
}

impl Unwanted {
    /// Nobody needs the rest of this one.
    pub(super) fn add(&mut self, connection: &mut Connection, id: StreamId) {
        let now = clock::now();
        self.rests.push(Rest { id, answered: now, heard: now });
        self.discard(connection, id);
    }

    /// Throws away what came. `false`: the stream is none of these.
    pub(super) fn discard(&mut self, connection: &mut Connection, id: StreamId) -> bool {
        let Some(at) = self.rests.iter().position(|rest| rest.id == id) else { return false };
        let goes_on = connection.recv_stream(id).read(true).is_ok_and(|mut chunks| {
            let last = loop {
                match chunks.next(usize::MAX) {
                    Ok(Some(_)) => {
                        self.heard = clock::now();
                        self.rests[at].heard = self.heard;
                    }
                    last => break last,
                }
            };
            let _ = chunks.finalize();
            matches!(last, Err(ReadError::Blocked))
        });
        if !goes_on {
            self.rests.swap_remove(at);
        }
        true
    }

    /// Asks those to stop that are silent, or take too long.
    pub(super) fn stop_old(&mut self, connection: &mut Connection) {
        let now = clock::now();
        let is_old = |it: &mut Rest| now > (it.heard + SILENCE).min(it.answered + LONGEST);
        for Rest { id, .. } in self.rests.extract_if(.., is_old) {
            let _ = connection.recv_stream(id).stop(VarInt::from_u32(Code::NoError as u32));
        }
    }
}
