//! The encoding of an entry: its key, then the values that the table's definition lists.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use proxy_select::stick::{Changed, Data, Datum, Key, KeyType, Settings, Store, Table};

use crate::Fault;
use crate::encoding::{Reader, put, put_bytes};
use crate::names::{ReceivedNames, SentNames};

/// Writes key and values.
pub(crate) fn put_entry(out: &mut Vec<u8>, changed: &Changed, names: &mut SentNames) {
    match &changed.key {
        Key::Ip(ip) => out.extend(ip.octets()),
        Key::Ipv6(ip) => out.extend(ip.octets()),
        Key::Integer(number) => out.extend(number.to_be_bytes()),
        Key::Text(text) => put_bytes(out, text),
        Key::Binary(bytes) => out.extend_from_slice(bytes),
    }
    for value in &changed.values {
        match value {
            Datum::Number(number) => put(out, *number),
            Datum::Rate(parts) => parts.iter().for_each(|part| put(out, u64::from(*part))),
            Datum::Name(name) => names.put(name.as_ref(), out),
        }
    }
}

/// Reads a key of this type.
pub(crate) fn key(kind: KeyType, reader: &mut Reader<'_>) -> Result<Key, Fault> {
    Ok(match kind {
        KeyType::Ip => Key::Ip(reader.array::<4>()?.into()),
        KeyType::Ipv6 => Key::Ipv6(reader.array::<16>()?.into()),
        KeyType::Integer => Key::Integer(reader.read_u32()?),
        KeyType::Text(length) => {
            let text = reader.bytes()?;
            Key::Text(text[..text.len().min(length)].into())
        }
        KeyType::Binary(length) => Key::Binary(reader.take(length)?.into()),
    })
}

/// Skips a key of a table that we do not have.
pub(crate) fn skip_key((kind, length): (u64, u64), reader: &mut Reader<'_>) -> Result<(), Fault> {
    let is_text = kind == crate::definition::key(KeyType::Text(0)).0;
    let key = if is_text { reader.bytes() } else { reader.take(length as usize) };
    key.map(|_| ())
}

/// Reads an entry's values, and returns those of the `wanted` fields.
pub(crate) fn values(
    fields: &[Field],
    names: &mut ReceivedNames,
    reader: &mut Reader<'_>,
) -> Result<Vec<(Data, u32, Datum)>, Fault> {
    let mut values = Vec::new();
    for Field { store, wanted } in fields {
        for index in 0..store.count {
            let value = match store.data {
                Data::ServerKey => Datum::Name(names.read(reader)?),
                data if data.is_rate() => {
                    let mut part = || reader.number().map(|number| number as u32);
                    Datum::Rate([part()?, part()?, part()?])
                }
                _ => Datum::Number(reader.number()?),
            };
            if *wanted {
                values.push((store.data, index, value));
            }
        }
    }
    Ok(values)
}

/// A hash that stays the same when an unchanged entry of this table is resent.
pub(crate) fn digest(table: usize, key: &Key, values: &[(Data, u32, Datum)]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (table, key).hash(&mut hasher);
    for (.., value) in values {
        match value {
            Datum::Number(number) => number.hash(&mut hasher),
            Datum::Rate([_age, counts @ ..]) => counts.hash(&mut hasher),
            Datum::Name(name) => name.hash(&mut hasher),
        }
    }
    hasher.finish()
}

/// One data type that the peer sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field {
    store: Store,
    /// The local table stores it too, with the same period if it is a rate.
    wanted: bool,
}

impl Field {
    pub(crate) fn new(store: Store, table: Option<&Table>) -> Self {
        let same = |period| period == store.period || store.period == Duration::ZERO;
        let wanted = table.and_then(|table| table.period(store.data, 0)).is_some_and(same);
        Self { store, wanted }
    }
}

/// Whether the peer's key type and length match the local table's.
pub(crate) fn key_matches(theirs: (u64, u64), ours: &Settings) -> bool {
    theirs == crate::definition::key(ours.kind)
}
