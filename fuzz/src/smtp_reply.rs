//! SMTP replies: nothing panics, and the result is independent of how the input is split.
//!
//! Input: the chunk length, then the replies.

use probe::smtp::{Malformed, ReplyReader};

pub fn run(data: &[u8]) {
    let Some((length, text)) = data.split_first() else { return };
    let whole = read(text.chunks(text.len().max(1)));
    assert_eq!(read(text.chunks(usize::from(*length) + 1)), whole);
    let (replies, malformed) = whole;
    assert!(replies.iter().all(|code| (200..600).contains(code)));
    if let Some(malformed) = malformed {
        assert!(!malformed.to_string().is_empty());
    }
}

fn read<'a>(portions: impl Iterator<Item = &'a [u8]>) -> (Vec<u16>, Option<Malformed>) {
    let (mut reader, mut replies) = (ReplyReader::new(), Vec::new());
    for portion in portions {
        reader.feed(portion);
        loop {
            match reader.reply() {
                Ok(Some(reply)) => replies.push(reply),
                Ok(None) => break,
                Err(malformed) => return (replies, Some(malformed)),
            }
        }
    }
    (replies, None)
}
