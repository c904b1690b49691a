//! `h1-case-adjust` and its file: header name spelling for peers that are case-sensitive.

use crate::arguments::{Fault, bad};
use crate::context::Context;
use crate::lexer::Word;

/// A header name in lower case, and the spelling to send. A typo must not rename a header, because
/// that header may be `Content-Length`.
pub(crate) fn pair(from: &str, to: &str, word: &Word) -> Result<(String, String), Fault> {
    if !from.eq_ignore_ascii_case(to) {
        return Err(bad(word, format!("'{from}' and '{to}' must differ only in case")));
    }
    Ok((from.to_ascii_lowercase(), to.to_owned()))
}

/// The pairs in the file that `word` names, one on each line.
pub(crate) fn file(context: &Context<'_>, word: &Word) -> Result<Vec<(String, String)>, Fault> {
    let text = context.file(word, &word.text)?;
    let text = String::from_utf8_lossy(&text);
    let pairs = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let from = words.next().filter(|from| !from.starts_with('#'))?;
        Some(pair(from, words.next()?, word))
    });
    pairs.collect()
}
