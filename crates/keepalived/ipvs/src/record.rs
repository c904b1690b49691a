//! State store records that other versions of the program can read. A later version may only append
//! fields to a struct.
//!
//! The format (postcard) has no field names or struct lengths, so each struct is stored with its
//! length. Missing fields are read as zeros (`false`, 0, `None`, empty lists), and extra fields are
//! skipped.

use std::fmt;

use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Padding for the fields that an older record lacks.
const ZEROS: [u8; 64] = [0; 64];

/// Writes a record.
///
/// # Errors
/// Out of memory.
pub(crate) fn write<T: Serialize>(value: &T) -> Result<Vec<u8>, postcard::Error> {
    postcard::to_stdvec(value)
}

/// Reads a record of any version.
///
/// # Errors
/// The bytes are not a valid record.
pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, postcard::Error> {
    let padded = [bytes, &ZEROS].concat();
    postcard::take_from_bytes(&padded).map(|(value, _)| value)
}

/// A struct within a record, with its length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Part<T>(pub(crate) T);

impl<T: Serialize> Serialize for Part<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&write(&self.0).map_err(S::Error::custom)?)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Part<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Bytes;
        impl<'de> Visitor<'de> for Bytes {
            type Value = &'de [u8];

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_borrowed_bytes<E>(self, bytes: &'de [u8]) -> Result<&'de [u8], E> {
                Ok(bytes)
            }
        }
        read(from.deserialize_bytes(Bytes)?).map(Self).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        name: String,
        parts: Vec<Part<(u32, bool)>>,
        last: u8,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        name: String,
        parts: Vec<Part<(u32, bool, Option<String>)>>,
        last: u8,
        more: Vec<u32>,
    }

    #[test]
    fn old_and_new_versions_read_each_others_records() {
        let old = Old { name: "a".into(), parts: vec![Part((7, true)), Part((8, false))], last: 9 };
        let new: New = read(&write(&old).unwrap()).unwrap();
        let parts = vec![Part((7, true, None)), Part((8, false, None))];
        assert_eq!(new, New { name: "a".into(), parts, last: 9, more: vec![] });
        let parts = vec![Part((7, true, Some("b".into()))), Part((8, false, None))];
        let new = New { parts, more: vec![1, 2], ..new };
        assert_eq!(read::<Old>(&write(&new).unwrap()).unwrap(), old);
    }

    #[test]
    fn invalid_record_is_rejected() {
        assert!(read::<String>(&[200, 1, 2]).is_err());
        assert!(read::<Old>(&[1, b'a', 1, 200, 1]).is_err());
    }
}
