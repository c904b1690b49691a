//! HPACK (RFC 7541): HTTP/2 header compression.
//!
//! The encoder is stateless: it writes known names as static table indexes and everything else as literals. Heads
//! can therefore be encoded at any time and sent in any order.

mod decoder;
pub(crate) mod huffman;

pub(super) use decoder::Decoder;
pub(crate) use decoder::{Broken, Fields, end_name, integer, string};

macro_rules! known {
    ($(($name:literal, $value:literal),)*) => {
        [$(($name, $value, concat!($name, ": ", $value, "\r\n"))),*]
    };
}

/// The fields that both sides know, from number 1 (appendix A),
/// with the line that each would be in HTTP/1.
const KNOWN: [(&str, &str, &str); 61] = known![
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

/// No known name is longer.
const LONGEST: usize = 27;

/// The numbers of known names by their length; of names with several values the first. 0: no more.
static BY_LENGTH: [[u8; 8]; LONGEST + 1] = by_length();

const fn by_length() -> [[u8; 8]; LONGEST + 1] {
    let mut all = [[0; 8]; LONGEST + 1];
    let mut index = 0;
    while index < KNOWN.len() {
        let name = KNOWN[index].0.as_bytes();
        // Values of one name stand one after the other: none of them ends in the same way as the next.
        let repeated = index > 0 && {
            let before = KNOWN[index - 1].0.as_bytes();
            name[0] == b':' && before.len() == name.len() && before[2] == name[2]
        };
        let mut free = 0;
        while all[name.len()][free] != 0 {
            free += 1;
        }
        if !repeated {
            all[name.len()][free] = index as u8 + 1;
        }
        index += 1;
    }
    all
}

/// The number of a known name.
fn number(name: &[u8]) -> Option<usize> {
    let same = BY_LENGTH.get(name.len())?.iter().map(|number| usize::from(*number));
    same.take_while(|number| *number > 0).find(|number| KNOWN[number - 1].0.as_bytes() == name)
}

/// Writes, before all fields of a head, that we remember none.
pub(super) fn write_no_table(out: &mut Vec<u8>) {
    out.push(0x20);
}

/// Writes one field.
pub(super) fn write(name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    let number = number(name);
    if name.first() == Some(&b':')
        && let Some(number) = number
        && let Some(more) = KNOWN[number - 1..]
            .iter()
            .take_while(|known| known.0.as_bytes() == name)
            .position(|known| known.1.as_bytes() == value && !value.is_empty())
    {
        return out.push(0x80 | (number + more) as u8);
    }
    // Literals that nobody is to remember.
    match number {
        Some(number) => write_integer(0, 4, number, out),
        None => {
            out.push(0);
            write_integer(0, 7, name.len(), out);
            out.extend_from_slice(name);
        }
    }
    write_integer(0, 7, value.len(), out);
    out.extend_from_slice(value);
}

/// Writes a number behind the first bits of a byte (5.1).
pub(crate) fn write_integer(first: u8, bits: u32, mut value: usize, out: &mut Vec<u8>) {
    let most = (1_usize << bits) - 1;
    if value < most {
        return out.push(first | value as u8);
    }
    out.push(first | most as u8);
    value -= most;
    while value >= 128 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
