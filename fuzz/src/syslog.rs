//! Incoming syslog messages (`log-forward`): nothing panics, every format ends with the text, and a
//! message in a stream is independent of what follows it.
//!
//! The input is used both as a datagram and as the start of a stream.

use std::time::Duration;

use haproxy_cfg::model::log::LineFormat;
use proxy_admin::log::message::{Message, split_message};

pub fn run(data: &[u8]) {
    forward(data);
    if let Some((line, rest)) = split_message(data) {
        assert!(rest.len() < data.len());
        assert_eq!(split_message(&data[..data.len() - rest.len()]), Some((line, &[][..])));
        forward(line);
    }
}

fn forward(line: &[u8]) {
    use LineFormat::{Default, Iso, Local, Priority, Raw, Rfc3164, Rfc5424, Short, Timed};
    let message = Message::read(line);
    let write = |format| message.write(format, message.priority.unwrap_or(14), Duration::ZERO);
    let text = write(Raw);
    for format in [Iso, Local, Priority, Rfc3164, Rfc5424, Short, Timed, Default] {
        assert!(write(format).ends_with(&text), "{format:?}");
    }
}
