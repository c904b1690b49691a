//! Normalises PEM text for parsers that are stricter than OpenSSL.

/// Removes from PEM text what would hide a block: tabs, non-ASCII characters (editors and `cat` leave invisible ones
/// anywhere) and trailing blanks. Separates blocks that `cat` joined because a file had no final newline. Blocks that
/// are commented out lose their labels, so that no search finds them.
#[must_use]
pub fn tidy_pem(pem: &[u8]) -> Vec<u8> {
    if is_tidy(pem) {
        return pem.to_vec();
    }
    let ascii = |it: char| match it {
        '\r' | '\n' => Some(it),
        _ if it.is_whitespace() => Some(' '),
        _ => it.is_ascii().then_some(it),
    };
    let text: String = String::from_utf8_lossy(pem).chars().filter_map(ascii).collect();
    let mut tidy = String::with_capacity(text.len());
    for whole in text.split_inclusive(['\r', '\n']) {
        let line = whole.trim_end_matches(['\r', '\n']);
        tidy.push_str(match line.trim_start().starts_with('#') {
            true if line.contains("-----") => "#",
            true => line,
            false => line.trim_end_matches(|it: char| !it.is_ascii_graphic()),
        });
        tidy.push_str(&whole[line.len()..]);
    }
    tidy.replace("----------BEGIN ", "-----\n-----BEGIN ").into_bytes()
}

/// Whether the text certainly needs no change. This takes one pass, because a CRL may have many megabytes.
fn is_tidy(pem: &[u8]) -> bool {
    let (mut last, mut dashes) = (b'\n', 0_u8);
    for &byte in pem {
        dashes = if byte == b'-' { dashes + 1 } else { 0 };
        match byte {
            b'\r' | b'\n' if last != b' ' => {}
            b' '..=b'~' if byte != b'#' && dashes < 10 => {}
            _ => return false,
        }
        last = byte;
    }
    last != b' '
}

#[cfg(test)]
mod tests {
    use super::{is_tidy, tidy_pem};

    #[test]
    fn the_fast_path_gives_the_same_result() {
        assert!(is_tidy(b"-----BEGIN X509 CRL-----\r\nAA+/\n-----END X509 CRL-----\n"));
        let parts = ["-----", "BEGIN ", "A", " ", "\t", "\r", "\n", "#", "\0", "\u{a0}"];
        for number in 0..10_000 {
            let text = [1, 10, 100, 1000].map(|place| parts[number / place % 10]).concat();
            // A zero-width space disables the fast path.
            let long = tidy_pem(format!("\u{200b}{text}").as_bytes());
            assert_eq!(tidy_pem(text.as_bytes()), long, "{text:?}");
        }
    }
}
