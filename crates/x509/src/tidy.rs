//! The text of PEM files, made fit for readers that are stricter than OpenSSL.

/// PEM without what would hide a block: the byte order mark that Windows writes (files that were joined have several),
/// tabs, whatever cannot be seen at the end of a line, and the end of the block before it, where `cat` met a file
/// without a last line end. Blocks that are commented out lose their labels, so that no search finds them.
#[must_use]
pub fn tidy_pem(pem: &[u8]) -> Vec<u8> {
    if is_tidy(pem) {
        return pem.to_vec();
    }
    let text = String::from_utf8_lossy(pem).replace('\u{feff}', "").replace(['\t', '\u{a0}'], " ");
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

/// There is surely nothing to do. One pass tells it: a revocation list may have many megabytes.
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
    fn what_passes_for_tidy_would_not_have_changed() {
        assert!(is_tidy(b"-----BEGIN X509 CRL-----\r\nAA+/\n-----END X509 CRL-----\n"));
        let parts = ["-----", "BEGIN ", "A", " ", "\t", "\r", "\n", "#", "\0", "\u{a0}"];
        for number in 0..10_000 {
            let text = [1, 10, 100, 1000].map(|place| parts[number / place % 10]).concat();
            // The mark makes it go the long way.
            let long = tidy_pem(format!("\u{feff}{text}").as_bytes());
            assert_eq!(tidy_pem(text.as_bytes()), long, "{text:?}");
        }
    }
}
