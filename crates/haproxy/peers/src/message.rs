//! Message framing: a class byte and a type byte. Stick table messages also have a length and a body.

use crate::Fault;
use crate::encoding::{Reader, put};

/// The maximum length of a body. It fits the longest key with its values.
const MAX_BODY_LENGTH: u64 = 128 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    /// Requests a full resync.
    ResyncRequest,
    /// Ends a resync from a sender that is fully synchronized.
    Finished,
    /// Ends a resync from a sender that is not fully synchronized itself.
    Partial,
    /// Confirms `Finished` or `Partial`.
    Confirm,
    Heartbeat,
    /// An entry. `incremental`: its update ID is the previous one plus 1; `timed`: it has a remaining lifetime.
    Update {
        incremental: bool,
        timed: bool,
        body: &'a [u8],
    },
    /// Defines a table and makes it the current one.
    Define(&'a [u8]),
    /// Makes a table current by the ID of an earlier definition.
    Switch(&'a [u8]),
    /// Acknowledges the last update that was applied.
    Acknowledge(&'a [u8]),
    /// The sender detected a protocol error.
    Error,
    /// An unknown message, probably of a later version.
    Unknown,
}

/// The class of stick table messages, followed by their types.
const TABLE: u8 = 10;
const UPDATE: u8 = 0x80;
const INCREMENTAL: u8 = 0x81;
const DEFINE: u8 = 0x82;
const SWITCH: u8 = 0x83;
const ACKNOWLEDGE: u8 = 0x84;
const TIMED: u8 = 0x85;
const INCREMENTAL_TIMED: u8 = 0x86;

impl<'a> Message<'a> {
    /// Parses the first message, and returns it with the remaining input. `None`: it is incomplete.
    pub(crate) fn first(input: &'a [u8]) -> Result<Option<(Self, &'a [u8])>, Fault> {
        let [class, kind, rest @ ..] = input else { return Ok(None) };
        if *kind < 128 {
            let message = match (class, kind) {
                (0, 0) => Self::ResyncRequest,
                (0, 1) => Self::Finished,
                (0, 2) => Self::Partial,
                (0, 3) => Self::Confirm,
                (0, 4) => Self::Heartbeat,
                (1, _) => Self::Error,
                _ => Self::Unknown,
            };
            return Ok(Some((message, rest)));
        }
        // A 64-bit integer takes at most 10 bytes.
        let mut reader = Reader(&rest[..rest.len().min(10)]);
        let Some(length) = reader.try_number() else {
            return if rest.len() < 10 { Ok(None) } else { Err(Fault::TooLong) };
        };
        if length > MAX_BODY_LENGTH {
            return Err(Fault::TooLong);
        }
        let rest = &rest[rest.len().min(10) - reader.0.len()..];
        let Some((body, rest)) = rest.split_at_checked(length as usize) else {
            return Ok(None);
        };
        let update = |incremental, timed| Self::Update { incremental, timed, body };
        let message = match (*class, *kind) {
            (TABLE, UPDATE) => update(false, false),
            (TABLE, INCREMENTAL) => update(true, false),
            (TABLE, TIMED) => update(false, true),
            (TABLE, INCREMENTAL_TIMED) => update(true, true),
            (TABLE, DEFINE) => Self::Define(body),
            (TABLE, SWITCH) => Self::Switch(body),
            (TABLE, ACKNOWLEDGE) => Self::Acknowledge(body),
            _ => Self::Unknown,
        };
        Ok(Some((message, rest)))
    }

    /// Appends the encoded message to `out`.
    pub(crate) fn put(self, out: &mut Vec<u8>) {
        let (kind, body) = match self {
            Self::ResyncRequest => return out.extend([0, 0]),
            Self::Finished => return out.extend([0, 1]),
            Self::Partial => return out.extend([0, 2]),
            Self::Confirm => return out.extend([0, 3]),
            Self::Heartbeat => return out.extend([0, 4]),
            Self::Error | Self::Unknown => return out.extend([1, 0]),
            Self::Update { incremental: false, timed: false, body } => (UPDATE, body),
            Self::Update { incremental: true, timed: false, body } => (INCREMENTAL, body),
            Self::Update { incremental: false, timed: true, body } => (TIMED, body),
            Self::Update { incremental: true, timed: true, body } => (INCREMENTAL_TIMED, body),
            Self::Define(body) => (DEFINE, body),
            Self::Switch(body) => (SWITCH, body),
            Self::Acknowledge(body) => (ACKNOWLEDGE, body),
        };
        out.extend([TABLE, kind]);
        put(out, body.len() as u64);
        out.extend_from_slice(body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let body = &[7; 300][..];
        let update = |incremental, timed| Message::Update { incremental, timed, body };
        let all = [
            Message::ResyncRequest,
            Message::Finished,
            Message::Partial,
            Message::Confirm,
            Message::Heartbeat,
            update(false, false),
            update(true, false),
            update(false, true),
            update(true, true),
            Message::Define(body),
            Message::Switch(b""),
            Message::Acknowledge(body),
            Message::Error,
        ];
        for message in all {
            let mut bytes = Vec::new();
            message.put(&mut bytes);
            for length in 0..bytes.len() {
                assert_eq!(Message::first(&bytes[..length]), Ok(None), "{message:?}");
            }
            bytes.push(1);
            assert_eq!(Message::first(&bytes), Ok(Some((message, &[1][..]))));
        }
    }

    #[test]
    fn excessive_lengths_are_rejected() {
        assert_eq!(Message::first(&[10, 0x80, 0xff, 0xff, 0xff, 0xff, 0x7f]), Err(Fault::TooLong));
        assert_eq!(
            Message::first(&[[10, 0x80].as_slice(), &[0xff; 12]].concat()),
            Err(Fault::TooLong)
        );
        // Eleven bytes that would be a small number if bits beyond 64 were lost.
        let odd = [&[10, 0x80, 0xf0][..], &[0x80; 9], &[0]].concat();
        assert_eq!(Message::first(&odd), Err(Fault::TooLong));
    }
}
