//! Headers that are token lists: `Connection`, `Upgrade`, `Vary`.

/// Whether a text is a token, as a method or a header name must be.
pub fn is_token(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(|&byte| crate::h1::is_token(byte))
}

/// Removes surrounding spaces and tabs. Other white space, such as a form feed, is significant in HTTP: removing it
/// would give a different value than the next parser sees.
pub fn trim(text: &[u8]) -> &[u8] {
    let visible = |byte: &u8| !matches!(byte, b' ' | b'\t');
    let Some(first) = text.iter().position(visible) else { return b"" };
    let last = text.iter().rposition(visible).unwrap_or(first);
    &text[first..=last]
}

/// The non-empty elements of a list, trimmed.
pub fn words(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|&byte| byte == b',').map(trim).filter(|word| !word.is_empty())
}

/// The trimmed values of a header, split at commas outside quotes.
pub fn values(header: &[u8]) -> impl Iterator<Item = &[u8]> {
    parts(header).map(<[u8]>::trim_ascii)
}

/// Like [`values`], without trimming.
pub fn parts(header: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(header);
    std::iter::from_fn(move || {
        let text = rest?;
        let (mut quoted, mut escaped) = (false, false);
        let comma = text.iter().position(|&byte| {
            let ends = byte == b',' && !quoted;
            if byte == b'"' && !escaped {
                quoted = !quoted;
            }
            escaped = quoted && byte == b'\\' && !escaped;
            ends
        });
        rest = comma.map(|at| &text[at + 1..]);
        Some(&text[..comma.unwrap_or(text.len())])
    })
}

/// Whether the list contains a word, ignoring case.
pub fn has(value: &[u8], wanted: &[u8]) -> bool {
    words(value).any(|word| word.eq_ignore_ascii_case(wanted))
}

/// The list without some words.
pub fn without(value: &[u8], unwanted: &[&[u8]]) -> Vec<u8> {
    let mut rest = Vec::new();
    for word in words(value) {
        if !unwanted.iter().any(|unwanted| word.eq_ignore_ascii_case(unwanted)) {
            if !rest.is_empty() {
                rest.extend_from_slice(b", ");
            }
            rest.extend_from_slice(word);
        }
    }
    rest
}
