//! The messages between the master agent and a program that serves objects (RFC 2741 §6).

use crate::encoding::{Reader, Writer};
use crate::{Oid, Value};

/// Bytes of a header.
const HEADER: usize = 20;
/// The longest payload that is read. A master asks for what fits into a datagram.
const LONGEST: usize = 1 << 20;

/// Flag of the header: the payload begins with the name of a context.
const HAS_CONTEXT: u8 = 1 << 3;
/// Flag of the header: numbers have their most significant byte first.
const NETWORK_ORDER: u8 = 1 << 4;

/// Values of `error` in a [`Body::Response`].
pub mod error {
    /// It is done.
    pub const NONE: u16 = 0;
    /// A value has the wrong type.
    pub const WRONG_TYPE: u16 = 7;
    /// The object does not take this value.
    pub const WRONG_VALUE: u16 = 10;
    /// What was tested cannot be done any more.
    pub const COMMIT_FAILED: u16 = 14;
    /// What was done cannot be undone.
    pub const UNDO_FAILED: u16 = 15;
    /// The object cannot be written.
    pub const NOT_WRITABLE: u16 = 17;
    /// The master does not know the session.
    pub const NOT_OPEN: u16 = 257;
    /// Another session has registered the same objects.
    pub const DUPLICATE_REGISTRATION: u16 = 263;
    /// The message makes no sense here.
    pub const PROCESSING: u16 = 268;
}

/// Order of the bytes of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByteOrder {
    /// Most significant first.
    Big,
    /// Least significant first.
    Little,
}

/// A message with its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The session: the master's number, 0 before it is open.
    pub session: u32,
    /// The SNMP request that it belongs to.
    pub transaction: u32,
    /// The number that a response repeats.
    pub packet: u32,
    /// What it says.
    pub body: Body,
}

/// What a message says. (Allocation of indexes is not part of this crate.)
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Opens a session.
    Open {
        /// After so many seconds without an answer the master gives up; 0: as it likes.
        timeout: u8,
        /// Who it is.
        id: Oid,
        /// Who it is, in words.
        description: Vec<u8>,
    },
    /// Closes the session, for a reason by its number.
    Close(u8),
    /// The session has the objects below this one.
    Register(Oid),
    /// The values of these objects. Only the start of each range counts.
    Get(Vec<Range>),
    /// The first object of each range.
    GetNext(Vec<Range>),
    /// The first objects of each range.
    GetBulk {
        /// Of so many ranges only one.
        non_repeaters: u16,
        /// Of the others so many.
        repetitions: u16,
        /// The ranges.
        ranges: Vec<Range>,
    },
    /// Whether these values could be written.
    TestSet(Vec<VarBind>),
    /// Write what was tested.
    CommitSet,
    /// Restore what was there before.
    UndoSet,
    /// Forget what was tested.
    CleanupSet,
    /// A notification for managers.
    Notify(Vec<VarBind>),
    /// Is the other end alive?
    Ping,
    /// The answer to any other message.
    Response {
        /// The master's `sysUpTime`, in hundredths of a second.
        uptime: u32,
        /// A number of [`error`].
        error: u16,
        /// Which of the variables it concerns, from 1.
        index: u16,
        /// What was asked for.
        values: Vec<VarBind>,
    },
}

/// Objects that a master asks about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Range {
    /// It begins here.
    pub start: Oid,
    /// Whether the start belongs to it.
    pub included: bool,
    /// It ends before this one; empty: nowhere.
    pub end: Oid,
}

/// An object and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VarBind {
    /// The object.
    pub name: Oid,
    /// Its value.
    pub value: Value,
}

/// What is wrong with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// It ends too early.
    #[error("a truncated message")]
    Short,
    /// It is too long.
    #[error("a message of {0} bytes")]
    Long(usize),
    /// It is of another version of the protocol.
    #[error("protocol version {0}")]
    Version(u8),
    /// No program is asked for this.
    #[error("an unknown message of type {0}")]
    Kind(u8),
    /// A value of an unknown type, or not what its type says.
    #[error("an invalid value of type {0}")]
    Value(u16),
    /// An identifier is too long.
    #[error("an OID with more than 128 components")]
    Oid,
}

impl Message {
    /// The message as bytes.
    pub fn encode(&self, order: ByteOrder) -> Vec<u8> {
        let flags = if order == ByteOrder::Big { NETWORK_ORDER } else { 0 };
        let mut out = Writer { bytes: vec![1, self.body.kind(), flags, 0], order };
        for number in [self.session, self.transaction, self.packet, 0] {
            out.u32(number);
        }
        self.body.write(&mut out);
        let length = out.bytes.split_off(HEADER);
        out.bytes.truncate(HEADER - 4);
        out.u32(length.len() as u32);
        out.bytes.extend(length);
        out.bytes
    }

    /// The first message of a stream, and its length; `None` if there is not all of it yet.
    ///
    /// # Errors
    /// It is no message. Where the next one begins is unknown then.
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
        if length > LONGEST {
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
                // The master's time limit, the usual priority, no range.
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
        // Objects are registered in the default context: a master names no other.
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
