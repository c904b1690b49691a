//! The streams of a request as expressions see them, and the glitches of HTTP/1 connections. HTTP/2 and HTTP/3 count
//! theirs in their codecs.

use std::sync::Arc;

use proxy_select::stick::Data;
use proxy_transport::mux::glitches::Penalty;
use proxy_transport::transport::Transport;
use sample::Needs;
use sample::inputs::{StreamProbe, StreamStatus};

use super::Transaction;
use crate::pool::connection::ServerConnection;

/// What has happened on a client's HTTP/1 connection. It exists only if the configuration uses it.
#[derive(Debug, Default)]
pub(super) struct Http1History {
    requests: u64,
    glitches: u32,
}

impl Transaction {
    fn reads_streams(&self) -> bool {
        self.generation.config.needs.contains(Needs::STREAM)
    }

    /// Whether a fetch, a threshold or a stick table uses the glitches of an HTTP/1 client.
    pub(crate) fn watches_client_glitches(&self) -> bool {
        let mut stored = self.tracked.iter().flatten().flat_map(|it| &it.table.settings().store);
        self.reads_streams()
            || self.generation.config.global.tune.glitches.h1_client > 0
            || stored.any(|it| matches!(it.data, Data::GlitchCount | Data::GlitchRate))
    }

    /// Whether a fetch or a threshold uses the glitches of an HTTP/1 server.
    pub(crate) fn watches_server_glitches(&self) -> bool {
        self.reads_streams() || self.generation.config.global.tune.glitches.h1_server > 0
    }

    /// Counts a protocol violation of an HTTP/1 client.
    pub(crate) fn count_client_glitch(&mut self) -> Option<Penalty> {
        self.count(Data::GlitchCount, 1);
        let history = self.extensions.get_or_default::<Http1History>();
        history.glitches = history.glitches.saturating_add(1);
        self.generation.glitch_limit(|it| it.h1_client)?.penalty(history.glitches)
    }

    /// Counts a protocol violation of an HTTP/1 server.
    pub(crate) fn count_server_glitch(
        &mut self,
        connection: &mut ServerConnection,
    ) -> Option<Penalty> {
        connection.glitches = connection.glitches.saturating_add(1);
        self.expose_server_stream(connection);
        self.generation.glitch_limit(|it| it.h1_server)?.penalty(connection.glitches)
    }

    /// Lets expressions see the client's stream. Call it once per request.
    pub(crate) fn expose_client_stream(&mut self, transport: &mut Transport) {
        if !self.reads_streams() {
            return;
        }
        self.record.streams.get_or_insert_default().client = probe(transport, || {
            let history = self.extensions.get_or_default::<Http1History>();
            history.requests += 1;
            (history.requests - 1, history.glitches)
        });
    }

    /// Lets expressions see the stream to the server, whose request head has been sent.
    pub(crate) fn expose_server_stream(&mut self, connection: &mut ServerConnection) {
        if self.reads_streams() {
            let http1 = || (connection.uses.into(), connection.glitches);
            let probe = probe(&mut connection.side.transport, http1);
            self.record.streams.get_or_insert_default().server = probe;
        }
    }
}

/// The probe of a stream. `http1` returns the ID and the glitches if the transport is not multiplexed.
fn probe(
    transport: &mut Transport,
    http1: impl FnOnce() -> (u64, u32),
) -> Option<Arc<dyn StreamProbe>> {
    if let Transport::Multiplexed(stream) = transport {
        return stream.probe();
    }
    let (id, glitches) = http1();
    Some(Arc::new(StreamStatus { id, glitches, ..StreamStatus::default() }))
}
