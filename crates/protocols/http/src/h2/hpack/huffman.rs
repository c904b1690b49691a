//! The Huffman code of HPACK (RFC 7541, appendix B). It is canonical: all codes follow from their
//! lengths.

/// The length of each symbol's code in bits. The last symbol, 256, is EOS and is never sent.
const LENGTHS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26, 30,
];
const MAX_CODE_LENGTH: usize = 30;
const EOS: u16 = 256;

/// Decoding tables derived from the lengths. Codes are left-aligned in 32 bits.
struct Table {
    /// Symbols in the order of their codes.
    symbols: [u16; 257],
    /// For each length: the first code after those of that length.
    ends: [u64; MAX_CODE_LENGTH + 1],
    /// For each length: where its symbols end in `symbols`.
    symbol_ends: [u16; MAX_CODE_LENGTH + 1],
    /// The symbol and length of codes of up to 8 bits, indexed by the next 8 bits. Length 0 marks a longer code.
    short: [(u8, u8); 256],
}

static TABLE: Table = table();

const fn table() -> Table {
    let mut table = Table {
        symbols: [0; 257],
        ends: [0; MAX_CODE_LENGTH + 1],
        symbol_ends: [0; MAX_CODE_LENGTH + 1],
        short: [(0, 0); 256],
    };
    let (mut code, mut index, mut length) = (0_u64, 0, 1);
    while length <= MAX_CODE_LENGTH {
        let mut symbol = 0;
        while symbol < LENGTHS.len() {
            if LENGTHS[symbol] as usize == length {
                let step = 1_u64 << (32 - length);
                let mut byte = code >> 24;
                while length <= 8 && byte < (code + step) >> 24 {
                    table.short[byte as usize] = (symbol as u8, length as u8);
                    byte += 1;
                }
                table.symbols[index] = symbol as u16;
                index += 1;
                code += step;
            }
            symbol += 1;
        }
        table.ends[length] = code;
        table.symbol_ends[length] = index as u16;
        length += 1;
    }
    table
}

/// The symbol at the start of these 32 bits, and the length of its code.
fn next(window: u32) -> (u16, u32) {
    let (symbol, length) = TABLE.short[(window >> 24) as usize];
    if length > 0 {
        return (symbol.into(), length.into());
    }
    let mut length = 9;
    while u64::from(window) >= TABLE.ends[length] {
        length += 1;
    }
    let back = (TABLE.ends[length] - 1 - u64::from(window)) >> (32 - length);
    (TABLE.symbols[usize::from(TABLE.symbol_ends[length]) - 1 - back as usize], length as u32)
}

/// Appends the decoded text to `out`. Returns `None` if the input is invalid.
pub(crate) fn decode(mut input: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // No code is shorter than five bits.
    out.reserve(input.len() * 8 / 5);
    // `count` unused bits, left-aligned.
    let (mut bits, mut count) = (0_u64, 0);
    loop {
        while count <= 56
            && let [byte, rest @ ..] = input
        {
            bits |= u64::from(*byte) << (56 - count);
            (input, count) = (rest, count + 8);
        }
        // Fast path for short codes: letters, digits and most punctuation.
        loop {
            let (symbol, length) = TABLE.short[(bits >> 56) as usize];
            if !(1..=count).contains(&u32::from(length)) {
                break;
            }
            out.push(symbol);
            (bits, count) = (bits << length, count - u32::from(length));
        }
        if count < 32 && !input.is_empty() {
            continue;
        }
        let window = (bits >> 32) as u32 | u32::MAX.unbounded_shr(count);
        let (symbol, length) = next(window);
        if length > count {
            // Valid padding is fewer than eight bits, all ones.
            return (count < 8 && window == u32::MAX).then_some(());
        }
        if symbol == EOS {
            return None;
        }
        out.push(symbol as u8);
        (bits, count) = (bits << length, count - length);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Encodes a text symbol by symbol.
    pub(in super::super) fn encode(text: &[u8]) -> Vec<u8> {
        let (mut out, mut bits, mut count) = (Vec::new(), 0_u64, 0);
        for byte in text {
            let length = usize::from(LENGTHS[usize::from(*byte)]);
            let from = usize::from(TABLE.symbol_ends[length - 1]);
            let to = usize::from(TABLE.symbol_ends[length]);
            let symbols = &TABLE.symbols[from..to];
            let index = symbols.iter().position(|it| *it == u16::from(*byte)).unwrap();
            let code = (TABLE.ends[length] >> (32 - length)) - (to - from - index) as u64;
            bits = bits << length | code;
            count += length;
            while count >= 8 {
                count -= 8;
                out.push((bits >> count) as u8);
            }
        }
        if count > 0 {
            out.push((bits << (8 - count)) as u8 | 0xff >> count);
        }
        out
    }

    fn text(code: &[u8]) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        decode(code, &mut out).map(|()| out)
    }

    #[test]
    fn every_byte_round_trips() {
        let all: Vec<u8> = (0..=255).chain((0..=255).rev()).collect();
        assert_eq!(text(&encode(&all)).unwrap(), all);
        for byte in 0..=255 {
            assert_eq!(text(&encode(&[byte])).unwrap(), [byte]);
        }
    }

    #[test]
    fn long_codes_decode_at_any_offset() {
        for (before, byte) in (0..20).flat_map(|before| (0..=255).map(move |it| (before, it))) {
            let all = [&b"a-0B/a-0B/a-0B/a-0B/"[..before], &[byte, b'e', byte]].concat();
            assert_eq!(text(&encode(&all)).unwrap(), all);
        }
        assert_eq!(text(b"").unwrap(), b"");
    }

    #[test]
    fn codes_match_the_rfc_example() {
        // C.4.1
        let host = [0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(text(&host).unwrap(), b"www.example.com");
        assert_eq!(encode(b"www.example.com"), host);
    }

    #[test]
    fn invalid_padding_is_rejected() {
        assert_eq!(text(&[0b0001_1111]).unwrap(), b"a");
        assert_eq!(text(&[0b0001_1110]), None, "a zero");
        assert_eq!(text(&[0b0001_1111, 0xff]), None, "a whole byte");
        assert_eq!(text(&[0xff; 4]), None, "EOS");
    }
}
