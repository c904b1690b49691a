//! The PDUs between the master agent and a subagent (RFC 2741 §6).

use crate::encoding::{Reader, Writer};
use crate::{Oid, Value};

/// The size of a header in bytes.
const HEADER: usize = 20;
/// The longest accepted payload. A master's requests fit into a datagram.
const MAX_PAYLOAD: usize = 1 << 20;

/// Header flag: the payload starts with a context name.
const HAS_CONTEXT: u8 = 1 << 3;
/// Header flag: integers are big-endian.
const NETWORK_ORDER: u8 = 1 << 4;

/// Values of `error` in a [`Body::Response`].
pub mod error {
    pub const NONE: u16 = 0;
    /// A value has the wrong type.
    pub const WRONG_TYPE: u16 = 7;
    /// The value is invalid for the object.
    pub const WRONG_VALUE: u16 = 10;
    /// A tested value could not be committed.
    pub const COMMIT_FAILED: u16 = 14;
    /// A committed value could not be undone.
    pub const UNDO_FAILED: u16 = 15;
    /// The object cannot be written.
    pub const NOT_WRITABLE: u16 = 17;
    /// The master does not know the session.
    pub const NOT_OPEN: u16 = 257;
    /// Another session has registered the same objects.
    pub const DUPLICATE_REGISTRATION: u16 = 263;
    /// The subagent cannot process the request.
    pub const PROCESSING: u16 = 268;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByteOrder {
    Big,
    Little,
}

/// A message with its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The session ID that the master assigned, or 0 before the session is open.
    pub session: u32,
    /// Identifies the SNMP request that the message belongs to.
    pub transaction: u32,
    /// The packet ID, which a response repeats.
    pub packet: u32,
    pub body: Body,
}

/// The type and payload of a message. Index allocation is not supported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Opens a session.
    Open {
        /// How many seconds the master waits for a response; 0 selects its default.
        timeout: u8,
        /// The subagent's OID.
        id: Oid,
        /// The subagent's description.
        description: Vec<u8>,
    },
    /// Closes the session with a reason code.
    Close(u8),
    /// Registers a subtree.
    Register(Oid),
    /// Requests the values of objects. Only the start of each range is used.
    Get(Vec<Range>),
    /// Requests the first object of each range.
    GetNext(Vec<Range>),
    /// Requests the first several objects of each range.
    GetBulk {
        /// How many leading ranges return only one object.
        non_repeaters: u16,
        /// How many objects each of the other ranges returns.
        repetitions: u16,
        ranges: Vec<Range>,
    },
    /// Tests whether these values can be written.
    TestSet(Vec<VarBind>),
    /// Writes the tested values.
    CommitSet,
    /// Restores the previous values.
    UndoSet,
    /// Discards the tested values.
    CleanupSet,
    /// A notification for managers.
    Notify(Vec<VarBind>),
    /// Checks that the other end is alive.
    Ping,
    /// The response to any other message.
    Response {
        /// The master's `sysUpTime`, in hundredths of a second.
        uptime: u32,
        /// One of the codes in [`error`].
        error: u16,
        /// The variable that caused the error, counted from 1.
        index: u16,
        /// The requested values.
        values: Vec<VarBind>,
    },
}

/// A search range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Range {
    pub start: Oid,
    /// Whether the range includes `start`.
    pub included: bool,
    /// The exclusive end. Empty if the range is unbounded.
    pub end: Oid,
}

/// An object and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VarBind {
    pub name: Oid,
    pub value: Value,
}

/// Why a message is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("a truncated message")]
    Short,
    /// The payload exceeds the size limit.
    #[error("a message of {0} bytes")]
    Long(usize),
    #[error("protocol version {0}")]
    Version(u8),
    /// The PDU type is not supported.
    #[error("an unknown message of type {0}")]
    Kind(u8),
    /// A value has an unknown type, or does not match its type.
    #[error("an invalid value of type {0}")]
    Value(u16),
    #[error("an OID with more than 128 components")]
    Oid,
}

impl Message {
    pub fn encode(&self, order: ByteOrder) -> Vec<u8> {
        let flags = if order == ByteOrder::Big { NETWORK_ORDER } else { 0 };
        let mut out = Writer { bytes: vec![1, self.body.kind(), flags, 0], order };
        for number in [self.session, self.transaction, self.packet, 0] {
            out.u32(number);
        }
        self.body.write(&mut out);
        let payload = out.bytes.split_off(HEADER);
        out.bytes.truncate(HEADER - 4);
        out.u32(payload.len() as u32);
        out.bytes.extend(payload);
        out.bytes
    }

    /// Decodes the first message of a stream, and returns it with its length. `None`: it is incomplete.
    ///
    /// # Errors
    /// The message is invalid, so the start of the next one is unknown.
    pub fn decode(bytes: &[u8]) -> Result<Option<(Self, usize)>, Malformed> {
        let Some((header, payload)) = bytes.split_first_chunk::<HEADER>() else { return Ok(None) };
        let [version, kind, flags, _] = header[..4] else { return Err(Malformed::Short) };
        if version != 1 {
            return Err(Malformed::Version(version));
        }
        let order = if flags & NETWORK_ORDER == 0 { ByteOrder::Little } else { ByteOrder::Big };
        let mut numbers = Reader { rest: &header[4..], order };
        let (session, transaction, packet) = (numbers.u32()?, numbers.u32()?, numbers.u32()?);
        let length = numbers.u32()? as usize;
        if length > MAX_PAYLOAD {
            return Err(Malformed::Long(length));
        }
        let Some(payload) = payload.get(..length) else { return Ok(None) };
        let body = Body::read(kind, flags, &mut Reader { rest: payload, order })?;
        Ok(Some((Self { session, transaction, packet, body }, HEADER + length)))
    }
}

impl Body {
    const fn kind(&self) -> u8 {
        match self {
            Self::Open { .. } => 1,
            Self::Close(_) => 2,
            Self::Register(_) => 3,
            Self::Get(_) => 5,
            Self::GetNext(_) => 6,
            Self::GetBulk { .. } => 7,
            Self::TestSet(_) => 8,
            Self::CommitSet => 9,
            Self::UndoSet => 10,
            Self::CleanupSet => 11,
            Self::Notify(_) => 12,
            Self::Ping => 13,
            Self::Response { .. } => 18,
        }
    }

    fn write(&self, out: &mut Writer) {
        match self {
            Self::Open { timeout, id, description } => {
                out.bytes.extend([*timeout, 0, 0, 0]);
                out.oid(id, false);
                out.octets(description);
            }
            Self::Close(reason) => out.bytes.extend([*reason, 0, 0, 0]),
            Self::Register(subtree) => {
                // The master's timeout, the default priority, and no range.
                out.bytes.extend([0, 127, 0, 0]);
                out.oid(subtree, false);
            }
            Self::Get(ranges) | Self::GetNext(ranges) => {
                ranges.iter().for_each(|range| out.range(range));
            }
            Self::GetBulk { non_repeaters, repetitions, ranges } => {
                out.u16(*non_repeaters);
                out.u16(*repetitions);
                ranges.iter().for_each(|range| out.range(range));
            }
            Self::TestSet(values) | Self::Notify(values) => {
                values.iter().for_each(|value| out.var_bind(value));
            }
            Self::CommitSet | Self::UndoSet | Self::CleanupSet | Self::Ping => {}
            Self::Response { uptime, error, index, values } => {
                out.u32(*uptime);
                out.u16(*error);
                out.u16(*index);
                values.iter().for_each(|value| out.var_bind(value));
            }
        }
    }

    fn read(kind: u8, flags: u8, from: &mut Reader<'_>) -> Result<Self, Malformed> {
        // All objects are registered in the default context, so the context name is ignored.
        if flags & HAS_CONTEXT != 0 && !matches!(kind, 1 | 2 | 18) {
            from.octets()?;
        }
        Ok(match kind {
            1 => {
                let [timeout, ..] = from.array::<4>()?;
                let (id, _) = from.oid()?;
                Self::Open { timeout, id, description: from.octets()?.to_vec() }
            }
            2 => Self::Close(from.array::<4>()?[0]),
            3 => {
                from.array::<4>()?;
                Self::Register(from.oid()?.0)
            }
            5 => Self::Get(from.ranges()?),
            6 => Self::GetNext(from.ranges()?),
            7 => Self::GetBulk {
                non_repeaters: from.u16()?,
                repetitions: from.u16()?,
                ranges: from.ranges()?,
            },
            8 => Self::TestSet(from.var_binds()?),
            9 => Self::CommitSet,
            10 => Self::UndoSet,
            11 => Self::CleanupSet,
            12 => Self::Notify(from.var_binds()?),
            13 => Self::Ping,
            18 => Self::Response {
                uptime: from.u32()?,
                error: from.u16()?,
                index: from.u16()?,
                values: from.var_binds()?,
            },
            _ => return Err(Malformed::Kind(kind)),
        })
    }
}
