//! The rest of requests that were answered before their end.
//!
//! We may ask a client to stop sending (RFC 9114, section 4.1). But Chromium looks at a response only when its upload
//! is through, and waits for that without end if it is stopped. So the rest is taken for a while, and thrown away.

use http::h3::Code;
use quinn_proto::{Connection, ReadError, StreamId, VarInt};

/// The streams, each with whether it was answered a while ago.
#[derive(Debug, Default)]
pub(super) struct Unwanted(Vec<(StreamId, bool)>);

impl Unwanted {
    /// Nobody needs the rest of this one.
    pub(super) fn add(&mut self, connection: &mut Connection, id: StreamId) {
        self.0.push((id, false));
        self.discard(connection, id);
    }

    /// Throws away what came. `false`: the stream is none of these.
    pub(super) fn discard(&mut self, connection: &mut Connection, id: StreamId) -> bool {
        let Some(at) = self.0.iter().position(|(known, _)| *known == id) else { return false };
        let goes_on = connection.recv_stream(id).read(true).is_ok_and(|mut chunks| {
            let last = loop {
                match chunks.next(usize::MAX) {
                    Ok(Some(_)) => {}
                    last => break last,
                }
            };
            let _ = chunks.finalize();
            matches!(last, Err(ReadError::Blocked))
        });
        if !goes_on {
            self.0.swap_remove(at);
        }
        true
    }

    /// Some time has passed: who was here the last time is asked to stop.
    pub(super) fn stop_old(&mut self, connection: &mut Connection) {
        self.0.retain_mut(|(id, old)| {
            if *old {
                let _ = connection.recv_stream(*id).stop(VarInt::from_u32(Code::NoError as u32));
            }
            !std::mem::replace(old, true)
        });
    }
}
