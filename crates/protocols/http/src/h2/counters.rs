//! The statistics counters of a connection.

/// Frames, errors and streams, since they were last [taken](super::Connection::take_counters).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrameCounters {
    /// Received `HEADERS` frames.
    pub headers: u32,
    /// Received `DATA` frames.
    pub data: u32,
    /// Received `SETTINGS` frames, including acknowledgements.
    pub settings: u32,
    /// Received `RST_STREAM` frames.
    pub resets: u32,
    /// Received `GOAWAY` frames.
    pub goaways: u32,
    /// Protocol errors that ended the connection.
    pub connection_errors: u32,
    /// Protocol errors that ended a stream.
    pub stream_errors: u32,
    /// Sent `RST_STREAM` frames.
    pub resets_sent: u32,
    /// Sent `GOAWAY` frames.
    pub goaways_sent: u32,
    /// Opened streams.
    pub streams: u32,
}
