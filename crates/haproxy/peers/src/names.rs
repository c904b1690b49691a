//! The dictionary of server names. A name is sent in full once, and by its ID afterwards.

use std::collections::HashMap;
use std::sync::Arc;

use crate::Fault;
use crate::encoding::{Reader, put, put_bytes};

/// The size of the dictionary on both sides.
const MOST: usize = 128;

/// Names that were sent.
#[derive(Debug, Default)]
pub(crate) struct SentNames {
    places: HashMap<Arc<str>, usize>,
    names: Vec<Arc<str>>,
    /// The index of the next name to evict.
    oldest: usize,
}

impl SentNames {
    pub(crate) fn put(&mut self, name: Option<&Arc<str>>, out: &mut Vec<u8>) {
        let Some(name) = name else { return out.push(0) };
        let mut text = Vec::new();
        if let Some(place) = self.places.get(name) {
            put(&mut text, *place as u64 + 1);
        } else {
            let place = self.place(name);
            put(&mut text, place as u64 + 1);
            put_bytes(&mut text, name.as_bytes());
        }
        put_bytes(out, &text);
    }

    fn place(&mut self, name: &Arc<str>) -> usize {
        let place = if self.names.len() < MOST {
            self.names.push(Arc::clone(name));
            self.names.len() - 1
        } else {
            let place = self.oldest;
            self.oldest = (place + 1) % MOST;
            let old = std::mem::replace(&mut self.names[place], Arc::clone(name));
            self.places.remove(&old);
            place
        };
        self.places.insert(Arc::clone(name), place);
        place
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
        let place = text.number()?.wrapping_sub(1);
        let place = usize::try_from(place).ok().filter(|&place| place < MOST);
        let place = place.ok_or(Fault::Protocol("a server name ID that is out of range"))?;
        self.0.resize(self.0.len().max(place + 1), None);
        if !text.0.is_empty() {
            self.0[place] = Some(String::from_utf8_lossy(text.bytes()?).into());
        }
        Ok(self.0[place].clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sent_once() {
        let (mut told, mut heard) = (SentNames::default(), ReceivedNames::default());
        for round in 0..3 {
            for number in (0..300).chain([299, 298, 299]) {
                let name: Arc<str> = format!("s{number}").into();
                let mut bytes = Vec::new();
                told.put(Some(&name), &mut bytes);
                assert_eq!(bytes.len() == 2, number >= 298 && bytes.len() == 2, "{round}");
                assert_eq!(heard.read(&mut Reader(&bytes)), Ok(Some(name)));
            }
        }
        let mut bytes = Vec::new();
        told.put(Some(&"s299".into()), &mut bytes);
        assert_eq!(bytes.len(), 2);
        told.put(None, &mut bytes);
        assert_eq!(bytes[2..], [0]);
        assert_eq!(heard.read(&mut Reader(&[0])), Ok(None));
        // As HAProxy writes them.
        let mut heard = ReceivedNames::default();
        assert_eq!(heard.read(&mut Reader(&[4, 1, 2, b's', b'1'])), Ok(Some("s1".into())));
        assert_eq!(heard.read(&mut Reader(&[1, 1])), Ok(Some("s1".into())));
        assert!(heard.read(&mut Reader(&[1, 0])).is_err());
        assert!(heard.read(&mut Reader(&[1, 200])).is_err());
    }
}
