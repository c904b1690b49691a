//! The table definition that precedes a table's entries: its name, key type and stored data types.

use std::time::Duration;

use proxy_select::stick::{Data, KeyType, Settings, Store};

use crate::Fault;
use crate::encoding::{Reader, put, put_bytes};

/// A table as its sender describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Definition {
    /// The sender's ID for the table.
    pub(crate) number: u32,
    pub(crate) name: String,
    pub(crate) key: (u64, u64),
    /// The data types of each entry, in wire order.
    pub(crate) store: Vec<Store>,
    /// The bit mask of data types, including those unknown to us.
    pub(crate) bits: u64,
}

/// The wire type and length of a key. The length of a string includes a NUL that is not sent.
pub(crate) fn key(kind: KeyType) -> (u64, u64) {
    match kind {
        KeyType::Integer => (2, 4),
        KeyType::Ip => (4, 4),
        KeyType::Ipv6 => (5, 16),
        KeyType::Text(length) => (6, length as u64 + 1),
        KeyType::Binary(length) => (7, length as u64),
    }
}

/// A table's data types in the order of their bits.
fn sorted(settings: &Settings) -> Vec<Store> {
    let mut store = settings.store.clone();
    store.sort_by_key(|store| store.data);
    store
}

/// Writes the definition of a local table.
pub(crate) fn put_definition(out: &mut Vec<u8>, number: u32, name: &str, settings: &Settings) {
    let store = sorted(settings);
    put(out, u64::from(number));
    put_bytes(out, name.as_bytes());
    let (kind, length) = key(settings.kind);
    put(out, kind);
    put(out, length);
    put(out, store.iter().fold(0, |bits, store| bits | 1 << store.data as u64));
    put(out, millis(settings.expire.unwrap_or_default()));
    for Store { data, count, period } in store {
        if data.is_array() {
            put(out, data as u64);
            put(out, u64::from(count));
        }
        if data.is_rate() {
            if !data.is_array() {
                put(out, data as u64);
            }
            put(out, millis(period));
        }
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

impl Definition {
    pub(crate) fn read(body: &[u8]) -> Result<Self, Fault> {
        let mut reader = Reader(body);
        let number = u32::try_from(reader.number()?);
        let number = number.map_err(|_| Fault::Protocol("a table ID that is out of range"))?;
        let name = String::from_utf8_lossy(reader.bytes()?).into_owned();
        let key = (reader.number()?, reader.number()?);
        let bits = reader.number()?;
        // Older versions omit the expiry time and the periods.
        let _expires = reader.try_number();
        let mut store = Vec::new();
        for data in Data::ALL.iter().copied().filter(|data| bits & 1 << *data as u64 != 0) {
            let (mut count, mut period) = (1, Duration::ZERO);
            if data.is_array() || data.is_rate() {
                let declared = reader.try_number();
                if declared.is_some_and(|declared| declared != data as u64) {
                    return Err(Fault::Protocol("a table definition with data types out of order"));
                }
            }
            if data.is_array() {
                let number = reader.number()?;
                let too_large =
                    Fault::Protocol("a table definition with an array of more than 100 elements");
                count = u32::try_from(number).ok().filter(|it| *it <= 100).ok_or(too_large)?;
            }
            if data.is_rate() {
                period = Duration::from_millis(reader.try_number().unwrap_or_default());
            }
            store.push(Store { data, count, period });
        }
        Ok(Self { number, name, key, store, bits })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definitions_match_haproxys_encoding() {
        // stick-table type ipv6 size 1k store gpt(3),gpc(4),gpc_rate(4,19s)
        let haproxy = [
            3, 3, b'a', b'r', b'r', 5, 16, 0xf0, 0xf1, 0xfe, 0x6e, 0, 22, 3, 23, 4, 24, 4, 0xf8,
            0x94, 8,
        ];
        let store = [
            Store { data: Data::GpcRate, count: 4, period: Duration::from_secs(19) },
            Store { data: Data::Gpt, count: 3, period: Duration::ZERO },
            Store { data: Data::Gpc, count: 4, period: Duration::ZERO },
        ];
        let settings = Settings {
            kind: KeyType::Ipv6,
            size: 1024,
            expire: None,
            no_purge: false,
            mirrors: false,
            byte_rate_unit: 1,
            by_address: false,
            store: store.to_vec(),
        };
        let mut ours = Vec::new();
        put_definition(&mut ours, 3, "arr", &settings);
        assert_eq!(ours, haproxy);
        let read = Definition::read(&haproxy).unwrap();
        assert_eq!((read.number, &*read.name, read.key), (3, "arr", key(KeyType::Ipv6)));
        assert_eq!(read.store, [store[1], store[2], store[0]]);
        for length in 0..haproxy.len() {
            // A truncated definition may parse without its periods, but must never panic.
            let _ = Definition::read(&haproxy[..length]);
        }
        let rate = [5, 1, b'x', 4, 4, 8, 0, 3, 0xf0, 0xe2, 3];
        let read = Definition::read(&rate).unwrap();
        assert_eq!(read.store[0].period, Duration::from_secs(10));
    }
}
