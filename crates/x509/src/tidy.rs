//! The text of PEM files, made fit for readers that are stricter than OpenSSL.

/// PEM without what would hide a block: the byte order mark that Windows writes (files that were joined have several),
/// tabs, whatever cannot be seen at the end of a line, and the end of the block before it, where `cat` met a file
/// without a last line end. Blocks that are commented out lose their labels, so that no search finds them.
#[must_use]
pub fn tidy_pem(pem: &[u8]) -> Vec<u8> {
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
