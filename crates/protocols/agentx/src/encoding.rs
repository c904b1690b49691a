//! The encoding of integers, octet strings, OIDs and values (RFC 2741 §5), in either byte order.

use std::net::Ipv4Addr;

use crate::message::{ByteOrder, Malformed};
use crate::{Oid, Range, Value, VarBind};

/// An OID with this prefix may omit it, and carry the next sub-identifier in the prefix field.
const INTERNET: [u32; 4] = [1, 3, 6, 1];

/// Writes a message.
pub(crate) struct Writer {
    pub(crate) bytes: Vec<u8>,
    pub(crate) order: ByteOrder,
}

impl Writer {
    pub(crate) fn u16(&mut self, number: u16) {
        self.bytes.extend(match self.order {
            ByteOrder::Big => number.to_be_bytes(),
            ByteOrder::Little => number.to_le_bytes(),
        });
    }

    pub(crate) fn u32(&mut self, number: u32) {
        self.bytes.extend(match self.order {
            ByteOrder::Big => number.to_be_bytes(),
            ByteOrder::Little => number.to_le_bytes(),
        });
    }

    fn u64(&mut self, number: u64) {
        self.bytes.extend(match self.order {
            ByteOrder::Big => number.to_be_bytes(),
            ByteOrder::Little => number.to_le_bytes(),
        });
    }

    /// Writes an octet string, padded to a multiple of four bytes.
    pub(crate) fn octets(&mut self, octets: &[u8]) {
        self.u32(octets.len() as u32);
        self.bytes.extend_from_slice(octets);
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }

    pub(crate) fn oid(&mut self, oid: &Oid, included: bool) {
        // Truncate an overlong OID, whose length would not fit into the count field.
        let numbers = &oid[..oid.len().min(Oid::MAX_LENGTH)];
        self.bytes.extend([numbers.len() as u8, 0, included.into(), 0]);
        numbers.iter().for_each(|number| self.u32(*number));
    }

    pub(crate) fn range(&mut self, range: &Range) {
        self.oid(&range.start, range.included);
        self.oid(&range.end, false);
    }

    pub(crate) fn var_bind(&mut self, VarBind { name, value }: &VarBind) {
        let (kind, integer) = match value {
            Value::Integer(number) => (2, Some(*number as u32)),
            Value::Octets(_) => (4, None),
            Value::Null => (5, None),
            Value::Oid(_) => (6, None),
            Value::Address(_) => (64, None),
            Value::Counter(number) => (65, Some(*number)),
            Value::Gauge(number) => (66, Some(*number)),
            Value::Ticks(number) => (67, Some(*number)),
            Value::Opaque(_) => (68, None),
            Value::Counter64(_) => (70, None),
            Value::NoSuchObject => (128, None),
            Value::NoSuchInstance => (129, None),
            Value::EndOfMibView => (130, None),
        };
        self.u16(kind);
        self.u16(0);
        self.oid(name, false);
        match value {
            Value::Octets(octets) | Value::Opaque(octets) => self.octets(octets),
            Value::Oid(oid) => self.oid(oid, false),
            Value::Address(address) => self.octets(&address.octets()),
            Value::Counter64(number) => self.u64(*number),
            _ => integer.into_iter().for_each(|number| self.u32(number)),
        }
    }
}

/// Reads the remaining bytes of a message.
pub(crate) struct Reader<'a> {
    pub(crate) rest: &'a [u8],
    pub(crate) order: ByteOrder,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(Malformed::Short)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(Malformed::Short)?;
        self.rest = rest;
        Ok(*taken)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Malformed> {
        let bytes = self.array()?;
        Ok(match self.order {
            ByteOrder::Big => u16::from_be_bytes(bytes),
            ByteOrder::Little => u16::from_le_bytes(bytes),
        })
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Malformed> {
        let bytes = self.array()?;
        Ok(match self.order {
            ByteOrder::Big => u32::from_be_bytes(bytes),
            ByteOrder::Little => u32::from_le_bytes(bytes),
        })
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        let bytes = self.array()?;
        Ok(match self.order {
            ByteOrder::Big => u64::from_be_bytes(bytes),
            ByteOrder::Little => u64::from_le_bytes(bytes),
        })
    }

    pub(crate) fn octets(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.u32()? as usize;
        let octets = self.take(length)?;
        self.take(length.next_multiple_of(4) - length)?;
        Ok(octets)
    }

    /// Reads an OID and its `include` flag.
    pub(crate) fn oid(&mut self) -> Result<(Oid, bool), Malformed> {
        let [count, prefix, included, _] = self.array()?;
        let mut numbers = Vec::new();
        if prefix != 0 {
            numbers.extend(INTERNET);
            numbers.push(prefix.into());
        }
        for _ in 0..count {
            numbers.push(self.u32()?);
        }
        if numbers.len() > Oid::MAX_LENGTH {
            return Err(Malformed::Oid);
        }
        Ok((Oid::from(numbers), included != 0))
    }

    /// Reads the rest of the message as search ranges.
    pub(crate) fn ranges(&mut self) -> Result<Vec<Range>, Malformed> {
        let mut ranges = Vec::new();
        while !self.rest.is_empty() {
            let (start, included) = self.oid()?;
            ranges.push(Range { start, included, end: self.oid()?.0 });
        }
        Ok(ranges)
    }

    /// Reads the rest of the message as variable bindings.
    pub(crate) fn var_binds(&mut self) -> Result<Vec<VarBind>, Malformed> {
        let mut var_binds = Vec::new();
        while !self.rest.is_empty() {
            let kind = self.u16()?;
            self.u16()?;
            let (name, _) = self.oid()?;
            let value = match kind {
                2 => Value::Integer(self.u32()? as i32),
                4 => Value::Octets(self.octets()?.to_vec()),
                5 => Value::Null,
                6 => Value::Oid(self.oid()?.0),
                64 => {
                    let octets = <[u8; 4]>::try_from(self.octets()?);
                    Value::Address(Ipv4Addr::from(octets.map_err(|_| Malformed::Value(kind))?))
                }
                65 => Value::Counter(self.u32()?),
                66 => Value::Gauge(self.u32()?),
                67 => Value::Ticks(self.u32()?),
                68 => Value::Opaque(self.octets()?.to_vec()),
                70 => Value::Counter64(self.u64()?),
                128 => Value::NoSuchObject,
                129 => Value::NoSuchInstance,
                130 => Value::EndOfMibView,
                _ => return Err(Malformed::Value(kind)),
            };
            var_binds.push(VarBind { name, value });
        }
        Ok(var_binds)
    }
}
