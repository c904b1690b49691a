//! Locates passwords in lines of keepalived.conf.

use std::ops::Range;

/// The byte range of the password in a line. The keyword may follow a condition, a brace or a comment character.
pub(super) fn of(line: &str) -> Option<Range<usize>> {
    let position = |part: &str| part.as_ptr().addr() - line.as_ptr().addr();
    let mut words = line.split_ascii_whitespace();
    let start = loop {
        let keyword = words.next()?.trim_start_matches(['#', '!', '{']);
        let mut arguments = words.clone();
        break match (keyword, arguments.next()?, arguments.next()) {
            ("auth_pass" | "password", password, _) | ("smtp_login", _, Some(password)) => {
                position(password)
            }
            // In the `SSL` block, `key` has no id and names a file.
            ("key", id, Some(key)) if id.parse::<u8>().is_ok() && !key.starts_with("file:") => {
                position(key)
            }
            // Services take their token in the path or the query.
            ("webhook", url, _) => {
                let host = url.find("://")? + "://".len();
                let end = host + url[host..].find(['/', '?', '@'])?;
                position(url) + if url[end..].starts_with('@') { host } else { end + 1 }
            }
            _ => continue,
        };
    };
    Some(start..start + length(&line[start..]))
}

/// The length of the password at the start of `rest`. It ends at a comment or closing brace that follows white space.
/// Further words, and a comment character in or before the first word, may be intended as part of it.
fn length(rest: &str) -> usize {
    let (mut quoted, mut escaped, mut after_space) = (false, false, false);
    let first = rest.len() - rest.trim_start().len();
    for (at, c) in rest.char_indices().skip_while(|(at, _)| *at < first) {
        if !quoted && after_space && matches!(c, '#' | '!' | '}') {
            return at;
        }
        quoted ^= c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        after_space = c.is_whitespace();
    }
    rest.len()
}
