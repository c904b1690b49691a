//! Bytes that are not UTF-8 (Latin-1, GBK). In the text each has a stand-in, a character for private use, so that a
//! password is the same as for Keepalived.

/// The stand-in of a byte is this plus the byte: U+F780 to U+F7FF.
const BASE: u32 = 0xf700;
/// Bytes of a stand-in in the text.
pub(crate) const STAND_IN_LENGTH: usize = 3;

/// The text of a file.
pub(crate) fn to_text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        let invalid = chunk.invalid().iter();
        text.extend(invalid.filter_map(|&byte| char::from_u32(BASE + u32::from(byte))));
    }
    text
}

/// A word as it stands in its file.
pub(crate) fn of_text(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for c in text.chars() {
        match u8::try_from(u32::from(c).wrapping_sub(BASE)) {
            Ok(byte @ 0x80..) => bytes.push(byte),
            _ => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}
