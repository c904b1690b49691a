//! HPACK (RFC 7541): HTTP/2 header compression.
//!
//! The encoder is stateless: it writes known names as static table indexes and everything else as literals. Heads
//! can therefore be encoded at any time and sent in any order.

mod decoder;
pub(crate) mod huffman;

pub(super) use decoder::Decoder;
pub(crate) use decoder::{DecodeError, HeaderList, end_name, integer, string};

macro_rules! static_table {
    ($(($name:literal, $value:literal),)*) => {
        [$(($name, $value, concat!($name, ": ", $value, "\r\n"))),*]
    };
}

/// The static table, from index 1 (appendix A), with each entry's HTTP/1 header line.
const STATIC_TABLE: [(&str, &str, &str); 61] = static_table![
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

/// The length of the longest name in the static table.
const LONGEST_NAME: usize = 27;

/// Static table indexes by name length, terminated by 0. A name with several values has its first index.
static BY_LENGTH: [[u8; 8]; LONGEST_NAME + 1] = by_length();

const fn by_length() -> [[u8; 8]; LONGEST_NAME + 1] {
    let mut all = [[0; 8]; LONGEST_NAME + 1];
    let mut index = 0;
    while index < STATIC_TABLE.len() {
        let name = STATIC_TABLE[index].0.as_bytes();
        // Entries with the same name are adjacent. Adjacent different pseudo-headers differ in length or in the third
        // byte.
        let repeated = index > 0 && {
            let before = STATIC_TABLE[index - 1].0.as_bytes();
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

/// The static table index of a name.
fn static_index(name: &[u8]) -> Option<usize> {
    let same = BY_LENGTH.get(name.len())?.iter().map(|index| usize::from(*index));
    same.take_while(|index| *index > 0).find(|index| STATIC_TABLE[index - 1].0.as_bytes() == name)
}

/// Writes a dynamic table size update to 0. It must precede all headers of a block.
pub(super) fn write_no_table(out: &mut Vec<u8>) {
    out.push(0x20);
}

/// Writes one header.
pub(super) fn write(name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    let index = static_index(name);
    if name.first() == Some(&b':')
        && let Some(index) = index
        && let Some(more) = STATIC_TABLE[index - 1..]
            .iter()
            .take_while(|entry| entry.0.as_bytes() == name)
            .position(|entry| entry.1.as_bytes() == value && !value.is_empty())
    {
        return out.push(0x80 | (index + more) as u8);
    }
    // Literals without indexing (6.2.2).
    match index {
        Some(index) => write_integer(0, 4, index, out),
        None => {
            out.push(0);
            write_integer(0, 7, name.len(), out);
            out.extend_from_slice(name);
        }
    }
    write_integer(0, 7, value.len(), out);
    out.extend_from_slice(value);
}

/// Encodes an integer with a prefix of `bits` bits (5.1). `first` has the other bits of the first byte.
pub(crate) fn write_integer(first: u8, bits: u32, mut value: usize, out: &mut Vec<u8>) {
    let mask = (1_usize << bits) - 1;
    if value < mask {
        return out.push(first | value as u8);
    }
    out.push(first | mask as u8);
    value -= mask;
    while value >= 128 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
