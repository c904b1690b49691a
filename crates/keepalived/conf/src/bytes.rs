//! Non-UTF-8 bytes (Latin-1, GBK). Each is mapped to a private-use character, so that a password keeps the same bytes
//! as in Keepalived.

/// The substitute for a byte is this value plus the byte: U+F780 to U+F7FF.
const BASE: u32 = 0xf700;
/// The length of a substitute in UTF-8.
pub(crate) const SUBSTITUTE_LENGTH: usize = 3;

/// Decodes a file, substituting each invalid byte.
pub(crate) fn to_text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        let invalid = chunk.invalid().iter();
        text.extend(invalid.filter_map(|&byte| char::from_u32(BASE + u32::from(byte))));
    }
    text
}

/// Restores the bytes that a word has in its file.
pub fn of_text(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for c in text.chars() {
        match u8::try_from(u32::from(c).wrapping_sub(BASE)) {
            Ok(byte @ 0x80..) => bytes.push(byte),
            _ => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}
