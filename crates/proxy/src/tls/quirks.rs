//! Clients whose hello calls for other settings than those of their line.

use std::sync::Arc;

use rustls::ServerConfig;
use sample::handshake::ClientHello;

use super::early;

/// The number of the extension `max_fragment_length`.
const SHORT_RECORDS: u16 = 1;

/// What a hello shows, and the library does not tell.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Quirks {
    has_early_data: bool,
    /// The library's tickets of TLS 1.3 have a nonce of 32 bytes, and many builds of wolfSSL end the connection at more
    /// than 8. Its hello has no session ID, which nearly all other clients of TLS 1.3 send (RFC 8446, appendix D.4).
    may_fail_on_ticket: bool,
    /// It may have no room for a long record, also in the handshake.
    wants_short_records: bool,
}

impl Quirks {
    /// Of the hello at the beginning of these bytes.
    pub(super) fn of(bytes: &[u8]) -> Self {
        Self {
            has_early_data: early::is_announced(bytes),
            may_fail_on_ticket: ClientHello::lacks_session_id(bytes),
            wants_short_records: ClientHello::has_extension(bytes, SHORT_RECORDS),
        }
    }

    /// Changes the settings for this client's handshake. `record`: `tune.ssl.maxrecord`.
    pub(super) fn adapt(self, config: &mut Arc<ServerConfig>, record: Option<u16>) {
        if self.has_early_data {
            early::pass_over(Arc::make_mut(config));
        }
        if self.may_fail_on_ticket {
            Arc::make_mut(config).send_tls13_tickets = 0;
        }
        if let Some(record) = record.filter(|_| self.wants_short_records) {
            // With the frame of a record.
            Arc::make_mut(config).max_fragment_size = Some(usize::from(record) + 5);
        }
    }
}
