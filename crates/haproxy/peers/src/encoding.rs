//! The wire encoding of variable-length integers and byte strings. Integers below 240 take one byte.

use crate::Fault;

/// Writes a variable-length integer.
pub(crate) fn put(out: &mut Vec<u8>, number: u64) {
    if number < 240 {
        return out.push(number as u8);
    }
    out.push(number as u8 | 0xf0);
    let mut rest = (number - 240) >> 4;
    while rest >= 128 {
        out.push(rest as u8 | 0x80);
        rest = (rest - 128) >> 7;
    }
    out.push(rest as u8);
}

/// Writes a length-prefixed byte string.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// A cursor over the unread part of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads a variable-length integer. `None`: it is incomplete. Bits beyond 64 are discarded.
    pub(crate) fn try_number(&mut self) -> Option<u64> {
        let (&first, mut rest) = self.0.split_first()?;
        let mut number = u64::from(first);
        if first >= 240 {
            let mut shift = 4;
            loop {
                let (&byte, after) = rest.split_first()?;
                rest = after;
                number = number.wrapping_add(u64::from(byte).checked_shl(shift).unwrap_or(0));
                shift += 7;
                if byte < 128 {
                    break;
                }
            }
        }
        self.0 = rest;
        Some(number)
    }

    pub(crate) fn number(&mut self) -> Result<u64, Fault> {
        self.try_number().ok_or(TRUNCATED)
    }

    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8], Fault> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(taken)
    }

    /// Reads a length-prefixed byte string.
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], Fault> {
        let length = self.number()?;
        self.take(usize::try_from(length).map_err(|_| TRUNCATED)?)
    }

    pub(crate) fn array<const LENGTH: usize>(&mut self) -> Result<[u8; LENGTH], Fault> {
        let mut array = [0; LENGTH];
        array.copy_from_slice(self.take(LENGTH)?);
        Ok(array)
    }

    /// Reads a big-endian `u32`.
    pub(crate) fn read_u32(&mut self) -> Result<u32, Fault> {
        self.array().map(u32::from_be_bytes)
    }
}

const TRUNCATED: Fault = Fault::Protocol("a truncated message");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_lengths_match_the_specification() {
        for (number, length) in [
            (0, 1),
            (239, 1),
            (240, 2),
            (2287, 2),
            (2288, 3),
            (264_431, 3),
            (264_432, 4),
            (33_818_863, 4),
            (33_818_864, 5),
            (4_328_786_159, 5),
            (u64::MAX, 10),
        ] {
            let mut bytes = Vec::new();
            put(&mut bytes, number);
            assert_eq!(bytes.len(), length, "{number}");
            let mut reader = Reader(&bytes);
            assert_eq!((reader.try_number(), reader.0.len()), (Some(number), 0));
            assert_eq!(Reader(&bytes[..length - 1]).try_number(), None);
        }
        // As HAProxy writes it.
        assert_eq!(Reader(&[0xf0, 0xc4, 0x0d]).try_number(), Some(30_000));
    }

    #[test]
    fn unterminated_integer_stops_at_the_end_of_the_message() {
        assert_eq!(Reader(&[0xff; 40]).try_number(), None);
        let mut long = [0xff; 40];
        long[39] = 0;
        assert!(Reader(&long).try_number().is_some());
    }
}
