//! The dictionary of server names. A name is sent in full once, and by its ID afterwards.

use std::collections::HashMap;
use std::sync::Arc;

use crate::Fault;
use crate::encoding::{Reader, put, put_bytes};

/// The size of the dictionary on both sides.
const CAPACITY: usize = 128;

/// Names that were sent.
#[derive(Debug, Default)]
pub(crate) struct SentNames {
    indexes: HashMap<Arc<str>, usize>,
    names: Vec<Arc<str>>,
    /// The index of the next name to evict.
    oldest: usize,
}

impl SentNames {
    pub(crate) fn put(&mut self, name: Option<&Arc<str>>, out: &mut Vec<u8>) {
        let Some(name) = name else { return out.push(0) };
        let mut text = Vec::new();
        if let Some(index) = self.indexes.get(name) {
            put(&mut text, *index as u64 + 1);
        } else {
            let index = self.insert(name);
            put(&mut text, index as u64 + 1);
            put_bytes(&mut text, name.as_bytes());
        }
        put_bytes(out, &text);
    }

    fn insert(&mut self, name: &Arc<str>) -> usize {
        let index = if self.names.len() < CAPACITY {
            self.names.push(Arc::clone(name));
            self.names.len() - 1
        } else {
            let index = self.oldest;
            self.oldest = (index + 1) % CAPACITY;
            let old = std::mem::replace(&mut self.names[index], Arc::clone(name));
            self.indexes.remove(&old);
            index
        };
        self.indexes.insert(Arc::clone(name), index);
        index
    }
}

/// Names that were received.
#[derive(Debug, Default)]
pub(crate) struct ReceivedNames(Vec<Option<Arc<str>>>);

impl ReceivedNames {
    pub(crate) fn read(&mut self, reader: &mut Reader<'_>) -> Result<Option<Arc<str>>, Fault> {
        let mut text = Reader(reader.bytes()?);
        if text.0.is_empty() {
            return Ok(None);
        }
        let index = text.number()?.wrapping_sub(1);
        let index = usize::try_from(index).ok().filter(|&index| index < CAPACITY);
        let index = index.ok_or(Fault::Protocol("a server name ID that is out of range"))?;
        self.0.resize(self.0.len().max(index + 1), None);
        if !text.0.is_empty() {
            self.0[index] = Some(String::from_utf8_lossy(text.bytes()?).into());
        }
        Ok(self.0[index].clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sent_once() {
        let (mut sent, mut received) = (SentNames::default(), ReceivedNames::default());
        for round in 0..3 {
            for number in (0..300).chain([299, 298, 299]) {
                let name: Arc<str> = format!("s{number}").into();
                let mut bytes = Vec::new();
                sent.put(Some(&name), &mut bytes);
                assert_eq!(bytes.len() == 2, number >= 298 && bytes.len() == 2, "{round}");
                assert_eq!(received.read(&mut Reader(&bytes)), Ok(Some(name)));
            }
        }
        let mut bytes = Vec::new();
        sent.put(Some(&"s299".into()), &mut bytes);
        assert_eq!(bytes.len(), 2);
        sent.put(None, &mut bytes);
        assert_eq!(bytes[2..], [0]);
        assert_eq!(received.read(&mut Reader(&[0])), Ok(None));
        // As HAProxy writes them.
        let mut received = ReceivedNames::default();
        assert_eq!(received.read(&mut Reader(&[4, 1, 2, b's', b'1'])), Ok(Some("s1".into())));
        assert_eq!(received.read(&mut Reader(&[1, 1])), Ok(Some("s1".into())));
        assert!(received.read(&mut Reader(&[1, 0])).is_err());
        assert!(received.read(&mut Reader(&[1, 200])).is_err());
    }
}
