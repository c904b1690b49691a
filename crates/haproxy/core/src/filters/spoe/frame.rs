//! Frames of SPOP 2.0, which the proxy and its agents speak. No I/O.
//!
//! ```text
//!  length:4 │ type:1 │ flags:4 │ stream │ frame │ payload
//! ```
//!
//! | frame | payload |
//! |---|---|
//! | hello, disconnect | names with values |
//! | notify | messages: name, number of arguments, names with values |
//! | ack | actions: type, number of arguments, values |

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use sample::variables::Scope;
use sample::{Value, put_number};

use crate::pool::connection::AgentCapabilities;

/// The flag of a payload's last fragment.
const FINAL: u32 = 1;
/// The maximum number of bytes before a payload, not counting the length.
pub(super) const MAX_HEADER_SIZE: usize = 1 + 4 + 10 + 10;
/// The smallest `max-frame-size` that an agent may announce.
pub(super) const MIN_FRAME_SIZE: usize = 256;

/// A status code of a DISCONNECT frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Status(pub u32);

impl Status {
    /// No error.
    pub(super) const NORMAL: Self = Self(0);
    /// The connection broke.
    pub(super) const IO: Self = Self(1);
    pub(super) const TIMEOUT: Self = Self(2);
    /// A frame is larger than agreed.
    pub(super) const TOO_BIG: Self = Self(3);
    pub(super) const INVALID: Self = Self(4);
    const NO_VERSION: Self = Self(5);
    const NO_SIZE: Self = Self(6);
    const BAD_VERSION: Self = Self(8);
    const BAD_SIZE: Self = Self(9);
    const FRAGMENTED: Self = Self(10);
}

/// An agent's action: sets or unsets a variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Action {
    pub scope: Scope,
    /// Its name, without a prefix.
    pub name: String,
    /// The new value. `None` unsets the variable.
    pub value: Option<Value<'static>>,
}

/// A frame of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    /// The response to our HELLO.
    Hello(AgentCapabilities),
    /// The agent closes the connection.
    Disconnect(Status),
    /// The response to a NOTIFY.
    Ack {
        /// The stream and frame IDs of the NOTIFY.
        ids: (u64, u64),
        actions: Vec<Action>,
    },
    /// An unknown frame type, which is ignored.
    Other,
}

fn put_text(text: &[u8], out: &mut Vec<u8>) {
    put_number(text.len() as u64, out);
    out.extend_from_slice(text);
}

fn put_value(value: Option<&Value<'_>>, out: &mut Vec<u8>) {
    match value {
        None => out.push(0),
        Some(Value::Bool(it)) => out.push(if *it { 0x11 } else { 1 }),
        Some(Value::Int(it)) => {
            out.push(4);
            put_number(*it as u64, out);
        }
        Some(Value::Address(IpAddr::V4(it))) => {
            out.push(6);
            out.extend_from_slice(&it.octets());
        }
        Some(Value::Address(IpAddr::V6(it))) => {
            out.push(7);
            out.extend_from_slice(&it.octets());
        }
        Some(Value::Text(it) | Value::Method(it)) => {
            out.push(8);
            put_text(it, out);
        }
        Some(Value::Binary(it)) => {
            out.push(9);
            put_text(it, out);
        }
    }
}

/// Writes a complete frame or a fragment.
fn put_frame(kind: u8, flags: u32, frame_ids: (u64, u64), payload: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.push(kind);
    out.extend_from_slice(&flags.to_be_bytes());
    put_number(frame_ids.0, out);
    put_number(frame_ids.1, out);
    out.extend_from_slice(payload);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Builds our HELLO frame. `engine` is the unique engine ID; `pipelines` offers pipelining.
pub(super) fn hello(largest: usize, engine: &str, pipelines: bool) -> Vec<u8> {
    let size = Value::Int(largest as i64);
    let text = |text: &'static str| Value::Text(text.as_bytes().into());
    let mut payload = Vec::new();
    for (name, value) in [
        ("supported-versions", text("2.0")),
        ("max-frame-size", size),
        ("capabilities", text(if pipelines { "pipelining" } else { "" })),
        ("engine-id", Value::Text(engine.as_bytes().into())),
    ] {
        put_text(name.as_bytes(), &mut payload);
        let at = payload.len();
        put_value(Some(&value), &mut payload);
        if let Value::Int(_) = value {
            // Agents expect the type UINT32.
            payload[at] = 3;
        }
    }
    let mut out = Vec::new();
    put_frame(1, FINAL, (0, 0), &payload, &mut out);
    out
}

/// Builds our DISCONNECT frame.
pub(super) fn disconnect(status: Status) -> Vec<u8> {
    let mut payload = Vec::new();
    put_text(b"status-code", &mut payload);
    payload.push(3);
    put_number(status.0.into(), &mut payload);
    put_text(b"message", &mut payload);
    put_value(Some(&Value::Text(b"closed by the proxy".into())), &mut payload);
    let mut out = Vec::new();
    put_frame(2, FINAL, (0, 0), &payload, &mut out);
    out
}

/// Writes a message into the payload of a notification.
pub(super) fn message<'v>(
    name: &str,
    arguments: impl ExactSizeIterator<Item = (&'v str, Option<Value<'v>>)>,
    payload: &mut Vec<u8>,
) {
    put_text(name.as_bytes(), payload);
    payload.push(arguments.len() as u8);
    for (name, value) in arguments {
        put_text(name.as_bytes(), payload);
        put_value(value.as_ref(), payload);
    }
}

/// The stream and frame IDs, from the number of a request and the sequence number of a query on its connection. They
/// wrap around: agents store them in 32 bits, perhaps signed, and would acknowledge larger ones under other IDs. Stream
/// 0 is for HELLO.
pub(super) fn ids(request: u64, sequence: u64) -> (u64, u64) {
    const LARGEST: u64 = 0x7fff_ffff;
    (request % LARGEST + 1, sequence % LARGEST)
}

/// Builds a NOTIFY, in fragments if necessary and if the agent supports them.
///
/// # Errors
/// The payload is too large for this agent.
pub(super) fn notify(
    frame_ids: (u64, u64),
    payload: &[u8],
    agreed: AgentCapabilities,
) -> Result<Vec<u8>, Status> {
    let room = agreed.max_frame_size.saturating_sub(MAX_HEADER_SIZE).max(1);
    if payload.len() > room && !agreed.fragments {
        return Err(Status::TOO_BIG);
    }
    let mut out = Vec::with_capacity(payload.len() + MAX_HEADER_SIZE + 4);
    let parts = payload.len().div_ceil(room).max(1);
    for part in 0..parts {
        let fragment = &payload[part * room..payload.len().min((part + 1) * room)];
        let flags = if part + 1 == parts { FINAL } else { 0 };
        put_frame(if part == 0 { 3 } else { 0 }, flags, frame_ids, fragment, &mut out);
    }
    Ok(out)
}

/// Parses the first frame of the input, and returns it with its length. `None`: it is incomplete.
///
/// # Errors
/// The frame is invalid, or larger than `largest`.
pub(super) fn read(input: &[u8], largest: usize) -> Result<Option<(Frame, usize)>, Status> {
    let Some((length, rest)) = input.split_first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_be_bytes(*length) as usize;
    if length > largest {
        return Err(Status::TOO_BIG);
    }
    let Some(frame) = rest.get(..length) else { return Ok(None) };
    let frame = Reader(frame).frame().ok_or(Status::INVALID)??;
    Ok(Some((frame, 4 + length)))
}

/// Describes the frames that an agent has sent. The error of the first invalid frame comes last.
pub fn frames(mut input: &[u8]) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        match read(input, 1 << 16) {
            Ok(Some((frame, length))) => {
                all.push(format!("{frame:?}"));
                input = &input[length..];
            }
            Ok(None) => return all,
            Err(status) => {
                all.push(format!("{status:?}"));
                return all;
            }
        }
    }
}

/// The unparsed rest of a frame.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        Some(self.take(1)?[0])
    }

    fn number(&mut self) -> Option<u64> {
        sample::take_number(&mut self.0)
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let length = self.number()?.try_into().ok()?;
        self.take(length)
    }

    /// Reads a value. `Some(None)` is NULL.
    fn value(&mut self) -> Option<Option<Value<'a>>> {
        let head = self.byte()?;
        Some(Some(match head & 0x0f {
            1 => Value::Bool(head & 0x10 != 0),
            // Ignore the declared width and signedness.
            2..=5 => Value::Int(self.number()? as i64),
            6 => Value::Address(Ipv4Addr::from(*self.take(4)?.first_chunk()?).into()),
            7 => Value::Address(Ipv6Addr::from(*self.take(16)?.first_chunk()?).into()),
            8 => Value::Text(self.text()?.into()),
            9 => Value::Binary(self.text()?.into()),
            // 0, and as in HAProxy the types that are reserved.
            _ => return Some(None),
        }))
    }

    /// Parses the frame. `None`: it is truncated.
    fn frame(mut self) -> Option<Result<Frame, Status>> {
        let kind = self.byte()?;
        if !matches!(kind, 101..=103) {
            return Some(Ok(Frame::Other));
        }
        let flags = u32::from_be_bytes(*self.take(4)?.first_chunk()?);
        let frame_ids = (self.number()?, self.number()?);
        if flags & FINAL == 0 {
            return Some(Err(Status::FRAGMENTED));
        }
        Some(match kind {
            101 => self.hello()?.map(Frame::Hello),
            102 => Ok(Frame::Disconnect(self.status()?)),
            _ => Ok(Frame::Ack { ids: frame_ids, actions: self.actions() }),
        })
    }

    fn hello(&mut self) -> Option<Result<AgentCapabilities, Status>> {
        let (mut version, mut max_frame_size, mut capabilities) = (None, None, None);
        while !self.0.is_empty() {
            match (self.text()?, self.value()?) {
                (b"version", Some(Value::Text(it))) => {
                    version = Some(it.trim_ascii().starts_with(b"2."));
                }
                (b"max-frame-size", Some(Value::Int(it))) => max_frame_size = Some(it),
                (b"capabilities", Some(Value::Text(it))) => {
                    let has = |capability: &[u8]| http::list::has(&it, capability);
                    capabilities = Some((has(b"fragmentation"), has(b"pipelining")));
                }
                _ => {}
            }
        }
        let agreed = || {
            if !version.ok_or(Status::NO_VERSION)? {
                return Err(Status::BAD_VERSION);
            }
            let max_frame_size =
                usize::try_from(max_frame_size.ok_or(Status::NO_SIZE)?).unwrap_or(0);
            let (fragments, pipelines) = capabilities.unwrap_or_default();
            match max_frame_size {
                ..MIN_FRAME_SIZE => Err(Status::BAD_SIZE),
                _ => Ok(AgentCapabilities { max_frame_size, fragments, pipelines }),
            }
        };
        Some(agreed())
    }

    fn status(&mut self) -> Option<Status> {
        let mut status = Status(99);
        while !self.0.is_empty() {
            if let (b"status-code", Some(Value::Int(code))) = (self.text()?, self.value()?) {
                status = Status(u32::try_from(code).unwrap_or(99));
            }
        }
        Some(status)
    }

    /// The actions up to one that cannot be read, as in HAProxy: several libraries for agents write `unset-var` wrongly,
    /// and the verdict before it must count.
    fn actions(&mut self) -> Vec<Action> {
        std::iter::from_fn(|| self.action()).collect()
    }

    fn action(&mut self) -> Option<Action> {
        let (kind, count) = (self.byte()?, self.byte()?);
        let scope = match self.byte()? {
            0 => Scope::Process,
            1 => Scope::Session,
            2 => Scope::Transaction,
            3 => Scope::Request,
            4 => Scope::Response,
            _ => return None,
        };
        let name = String::from_utf8_lossy(self.text()?).into_owned();
        let value = match (kind, count) {
            (1, 3) => self.value()?.map(Value::into_owned),
            (2, 2) => None,
            _ => return None,
        };
        Some(Action { scope, name, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_have_the_specified_length() {
        for (value, length) in [
            (0, 1),
            (239, 1),
            (240, 2),
            (2287, 2),
            (2288, 3),
            (264_431, 3),
            (264_432, 4),
            (33_818_864, 5),
            (u64::MAX, 10),
        ] {
            let mut out = Vec::new();
            put_number(value, &mut out);
            assert_eq!(out.len(), length, "{value}");
            assert_eq!(Reader(&out).number(), Some(value));
            assert_eq!(Reader(&out[..length - 1]).number(), None);
        }
    }

    #[test]
    fn ids_fit_into_31_bits_after_billions_of_requests() {
        assert_eq!(ids(0, 0), (1, 0));
        for number in [1_u64 << 31, 1 << 32, 1 << 40].into_iter().flat_map(|it| it - 3..it + 3) {
            let ((stream, frame), next) = (ids(number, number), ids(number + 1, number + 1));
            assert!(stream > 0 && i32::try_from(stream.max(frame)).is_ok(), "{number}");
            assert!(stream != next.0 && frame != next.1, "{number}");
        }
    }

    #[test]
    fn values_round_trip() {
        for value in [
            Some(Value::Bool(true)),
            Some(Value::Bool(false)),
            Some(Value::Int(-5)),
            Some(Value::Int(i64::MAX)),
            Some(Value::Address([192, 0, 2, 1].into())),
            Some(Value::Address(Ipv6Addr::LOCALHOST.into())),
            Some(Value::Text(b"text".into())),
            Some(Value::Binary(vec![0; 300].into())),
            None,
        ] {
            let mut out = Vec::new();
            put_value(value.as_ref(), &mut out);
            assert_eq!(Reader(&out).value(), Some(value));
        }
        for kind in 2..=5 {
            let mut out = vec![kind];
            put_number(1 << 33, &mut out);
            assert_eq!(Reader(&out).value(), Some(Some(Value::Int(1 << 33))));
        }
    }

    /// Encodes a frame as an agent would, and parses it.
    fn read_agent_frame(kind: u8, payload: &[u8]) -> Result<Option<(Frame, usize)>, Status> {
        let mut out = Vec::new();
        put_frame(kind, FINAL, (300, 2), payload, &mut out);
        for end in 0..out.len() {
            assert_eq!(read(&out[..end], 1000), Ok(None));
        }
        read(&out, 1000)
    }

    #[test]
    fn agent_frames_are_parsed() {
        let hello = |size: u8| {
            let text = b"\x07version\x08\x032.0\x0emax-frame-size\x03";
            [&text[..], &[size, 1], b"\x0ccapabilities\x08\x14async, fragmentation"].concat()
        };
        let agreed = AgentCapabilities { max_frame_size: 256, fragments: true, pipelines: false };
        assert_eq!(read_agent_frame(101, &hello(0xf0)).unwrap().unwrap().0, Frame::Hello(agreed));
        let bare = read_agent_frame(101, b"\x07version\x08\x032.0\x0emax-frame-size\x03\xf0\x01")
            .unwrap()
            .unwrap();
        assert_eq!(
            bare.0,
            Frame::Hello(AgentCapabilities { max_frame_size: 256, ..AgentCapabilities::default() })
        );
        assert_eq!(read_agent_frame(101, b"\x07version\x08\x031.0"), Err(Status::BAD_VERSION));
        assert_eq!(read_agent_frame(101, b"\x07version\x08\x032.0"), Err(Status::NO_SIZE));
        assert_eq!(read_agent_frame(101, b"\x07version\x08\x092.0"), Err(Status::INVALID));
        let gone = read_agent_frame(102, b"\x0bstatus-code\x03\x2a\x07message\x08\x02no")
            .unwrap()
            .unwrap()
            .0;
        assert_eq!(gone, Frame::Disconnect(Status(42)));
        let actions = vec![
            Action { scope: Scope::Transaction, name: "a".into(), value: Some(Value::Int(7)) },
            Action { scope: Scope::Session, name: "b".into(), value: None },
        ];
        let ack =
            read_agent_frame(103, b"\x01\x03\x02\x01a\x02\x07\x02\x02\x01\x01b").unwrap().unwrap();
        assert_eq!(ack.0, Frame::Ack { ids: (300, 2), actions });
        let unreadable = read_agent_frame(103, b"\x01\x02\x02\x01a").unwrap().unwrap();
        assert_eq!(unreadable.0, Frame::Ack { ids: (300, 2), actions: Vec::new() });
        assert_eq!(read_agent_frame(200, b"any").unwrap().unwrap().0, Frame::Other);
        assert_eq!(read(&[0, 0, 4, 0], 1000), Err(Status::TOO_BIG));
    }

    #[test]
    fn corrupted_frames_do_not_panic() {
        for (kind, payload) in [
            (101, &b"\x07version\x08\x032.0"[..]),
            (102, b"\x0bstatus-code\x03\x2a"),
            (103, b"\x01\x03\x02\x01a\x02\x07\x02\x02\x01\x01b"),
        ] {
            let mut out = Vec::new();
            put_frame(kind, FINAL, (300, 2), payload, &mut out);
            for at in 4..out.len() {
                for byte in 0..=u8::MAX {
                    let mut other = out.clone();
                    other[at] = byte;
                    assert_ne!(read(&other, 1000), Ok(None));
                }
            }
        }
    }

    #[test]
    fn large_notifications_are_fragmented() {
        let agreed =
            |fragments| AgentCapabilities { max_frame_size: 256, fragments, pipelines: false };
        assert_eq!(notify((1, 1), &[0; 300], agreed(false)), Err(Status::TOO_BIG));
        let mut rest = &notify((1, 1), &[7; 600], agreed(true)).unwrap()[..];
        let (mut kinds, mut data) = (Vec::new(), 0);
        while let Some((length, after)) = rest.split_first_chunk::<4>() {
            let length = u32::from_be_bytes(*length) as usize;
            assert!(length <= 256);
            kinds.push((after[0], after[4]));
            data += length - 7;
            rest = &after[length..];
        }
        assert_eq!((kinds, data), (vec![(3, 0), (0, 0), (0, 1)], 600));
    }
}
