//! TLS 1.3 early data (RFC 8446, section 4.2.10). Our tickets allow none, but those of a HAProxy with `allow-0rtt` do,
//! which may have had the address before us or share it. The data is skipped, and the client resends it after the
//! handshake.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use sample::handshake::RawHello;

/// The number of the extension `early_data`.
const EXTENSION: u16 = 42;
/// How many bytes are skipped. Tickets allow 16 kB, but rustls counts each record again whenever more bytes arrive
/// behind it: with its own limit, half of that breaks the connection.
const MAX_SKIPPED: u32 = 1 << 20;

/// Whether the hello says that early data follows.
pub(super) fn is_announced(hello: &RawHello) -> bool {
    hello.extension(EXTENSION).is_some()
}

/// Changes the settings for the handshake of such a client.
pub(super) fn skip(config: &mut ServerConfig) {
    config.max_early_data_size = MAX_SKIPPED;
    // With that limit the library would accept the data of a stored session, and allow it in new tickets.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}
