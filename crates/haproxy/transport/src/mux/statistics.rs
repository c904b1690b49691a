//! The HTTP/2 and HTTP/3 counters of a frontend or backend.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use http::h2::FrameCounters;

/// One counter or gauge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Statistic {
    /// Open HTTP/2 connections.
    H2OpenConnections,
    /// Open HTTP/2 streams.
    H2OpenStreams,
    /// Open HTTP/3 connections.
    H3OpenConnections,
    /// Open HTTP/3 streams.
    H3OpenStreams,
    /// All HTTP/2 connections. This is the first that is not a gauge.
    H2Connections,
    /// All HTTP/2 streams.
    H2Streams,
    /// Received `HEADERS` frames.
    H2Headers,
    /// Received `DATA` frames.
    H2Data,
    /// Received `SETTINGS` frames.
    H2Settings,
    /// Received `RST_STREAM` frames.
    H2Resets,
    /// Received `GOAWAY` frames.
    H2Goaways,
    /// Protocol errors that ended a connection.
    H2ConnectionErrors,
    /// Protocol errors that ended a stream.
    H2StreamErrors,
    /// Sent `RST_STREAM` frames.
    H2ResetsSent,
    /// Sent `GOAWAY` frames.
    H2GoawaysSent,
    /// All HTTP/3 connections.
    H3Connections,
    /// All HTTP/3 requests.
    H3Streams,
}

type Values = [AtomicU64; Statistic::H3Streams as usize + 1];

/// All [`Statistic`]s, allocated for the first connection that has any.
#[derive(Debug, Default)]
pub struct Statistics(OnceLock<Arc<Values>>);

impl Statistics {
    /// The current value.
    pub fn read(&self, statistic: Statistic) -> u64 {
        self.0.get().map_or(0, |values| values[statistic as usize].load(Relaxed))
    }

    /// Resets the counters, but not the gauges.
    pub fn clear(&self) {
        let counters = self.0.get().map(|values| &values[Statistic::H2Connections as usize..]);
        counters.into_iter().flatten().for_each(|counter| counter.store(0, Relaxed));
    }

    /// Counts a new HTTP/2 or HTTP/3 connection.
    pub(crate) fn open(&self, is_http3: bool) -> Recorder {
        use Statistic::*;
        let [total, connections, streams] = match is_http3 {
            true => [H3Connections, H3OpenConnections, H3OpenStreams],
            false => [H2Connections, H2OpenConnections, H2OpenStreams],
        };
        let values = Arc::clone(self.0.get_or_init(Arc::default));
        let recorder = Recorder { values, connections, streams, open_streams: 0 };
        recorder.add(total, 1);
        recorder.add(connections, 1);
        recorder
    }
}

/// Adds the counts of one connection, which is open until this is dropped.
#[derive(Debug)]
pub(crate) struct Recorder {
    values: Arc<Values>,
    /// The gauges of its protocol.
    connections: Statistic,
    streams: Statistic,
    /// Its share of `streams`.
    open_streams: u64,
}

impl Recorder {
    /// Adds to a value, with wrapping. All threads share it, so an amount of 0 does not touch it.
    pub(crate) fn add(&self, statistic: Statistic, amount: u64) {
        if amount != 0 {
            self.values[statistic as usize].fetch_add(amount, Relaxed);
        }
    }

    pub(crate) fn add_tally(&self, tally: FrameCounters) {
        for (statistic, count) in [
            (Statistic::H2Streams, tally.streams),
            (Statistic::H2Headers, tally.headers),
            (Statistic::H2Data, tally.data),
            (Statistic::H2Settings, tally.settings),
            (Statistic::H2Resets, tally.resets),
            (Statistic::H2Goaways, tally.goaways),
            (Statistic::H2ConnectionErrors, tally.connection_errors),
            (Statistic::H2StreamErrors, tally.stream_errors),
            (Statistic::H2ResetsSent, tally.resets_sent),
            (Statistic::H2GoawaysSent, tally.goaways_sent),
        ] {
            self.add(statistic, count.into());
        }
    }

    pub(crate) fn set_open_streams(&mut self, streams: u64) {
        let before = std::mem::replace(&mut self.open_streams, streams);
        self.add(self.streams, streams.wrapping_sub(before));
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.set_open_streams(0);
        self.values[self.connections as usize].fetch_sub(1, Relaxed);
    }
}
