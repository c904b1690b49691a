//! Clients whose hello calls for other settings than those of their line.

use std::sync::Arc;

use rustls::ServerConfig;
use sample::handshake::RawHello;

use super::early;

/// Properties of a hello that rustls does not expose.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Quirks {
    has_early_data: bool,
    /// rustls' TLS 1.3 tickets have a nonce of 32 bytes, and many builds of wolfSSL close the connection at more than
    /// 8. Its hello has no session ID, which nearly all other TLS 1.3 clients send (RFC 8446, appendix D.4).
    may_fail_on_ticket: bool,
    /// The client's record size limit, which also applies to the handshake.
    pub(super) longest_record: Option<u16>,
}

impl Quirks {
    /// Parses the hello at the beginning of these bytes.
    pub(super) fn of(bytes: &[u8]) -> Self {
        let hello = RawHello::of(bytes);
        Self {
            has_early_data: early::is_announced(&hello),
            may_fail_on_ticket: hello.lacks_session_id(),
            longest_record: hello.max_record_size(),
        }
    }

    /// The most bytes of data in a record for this client. `record`: `tune.ssl.maxrecord`.
    pub(super) fn data_record(self, record: Option<u16>) -> Option<u16> {
        record.into_iter().chain(self.longest_record).min()
    }

    /// Changes the settings for this client's handshake. `record`: `tune.ssl.maxrecord`.
    pub(super) fn adapt(self, config: &mut Arc<ServerConfig>, record: Option<u16>) {
        if self.has_early_data {
            early::skip(Arc::make_mut(config));
        }
        if self.may_fail_on_ticket {
            Arc::make_mut(config).send_tls13_tickets = 0;
        }
        // For TLS 1.3, and not by default: rustls also splits messages that would fit into a record of their own.
        if let Some(longest) = record.and(self.longest_record) {
            // Including the record header.
            Arc::make_mut(config).max_fragment_size = Some(usize::from(longest) + 5);
        }
    }
}
