//! `include` and its variants: pattern matching, and the checks that apply to the matches.

use std::path::{Path, PathBuf};

use findings::files::{FileSystem, ReadError};

use super::comment::is_space;

/// The conditions that an include enforces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Checks {
    /// Every file can be read.
    pub(super) read: bool,
    /// At least one file matches, or the directory of a wildcard exists.
    pub(super) any: bool,
    /// At least one file matches, even for a wildcard.
    pub(super) wildcard: bool,
    /// Every alternative in braces has its file, or the directory of its wildcard.
    pub(super) brace: bool,
}

impl Checks {
    pub(super) const ALL: Self = Self { read: true, any: true, wildcard: true, brace: true };
    pub(super) const READ: Self = Self { read: true, any: false, wildcard: false, brace: false };

    pub(super) fn and(self, other: Self) -> Self {
        Self {
            read: self.read || other.read,
            any: self.any || other.any,
            wildcard: self.wildcard || other.wildcard,
            brace: self.brace || other.brace,
        }
    }

    /// Applies an argument of `include_check`. Returns `false` if it is unknown.
    pub(super) fn set(&mut self, word: &str) -> bool {
        let (on, word) = match word.strip_prefix('-') {
            Some(rest) => (false, rest),
            None => (true, word.strip_prefix('+').unwrap_or(word)),
        };
        match word {
            "read" => self.read = on,
            "match" => self.any = on,
            "wildcard_match" => self.wildcard = on,
            "brace_match" => self.brace = on,
            _ => return false,
        }
        true
    }
}

/// Recognises an include line. Returns the checks that its keyword requires, and the offset of its pattern.
pub(super) fn recognise(text: &str) -> Option<(Checks, usize)> {
    let rest = text.strip_prefix("include")?;
    let (checks, length) = match rest.bytes().next()? {
        b'r' => (Checks::READ, 1),
        b'm' => (Checks { any: true, ..Checks::READ }, 1),
        b'w' => (Checks { any: true, wildcard: true, ..Checks::READ }, 1),
        b'b' => (Checks { brace: true, ..Checks::READ }, 1),
        b'a' => (Checks::ALL, 1),
        _ => (Checks::default(), 0),
    };
    let rest = &rest[length..];
    let pattern = rest.trim_start_matches(is_space);
    (pattern.len() < rest.len() && !pattern.is_empty())
        .then(|| (checks, text.len() - pattern.len()))
}

/// How many alternatives braces may expand to.
const MAX_ALTERNATIVES: usize = 1024;

const WILDCARDS: [char; 3] = ['*', '?', '['];

/// Translations from the C library's glob syntax to that of [`FileSystem::glob`].
const SPELLINGS: [(&str, &str); 7] = [
    ("[^", "[!"),
    ("[:alnum:]", "0-9A-Za-z"),
    ("[:alpha:]", "A-Za-z"),
    ("[:digit:]", "0-9"),
    ("[:lower:]", "a-z"),
    ("[:upper:]", "A-Z"),
    ("\\ ", " "),
];

/// The result of matching a pattern.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Found {
    /// The files, in the order of the alternatives, each sorted.
    pub(crate) paths: Vec<PathBuf>,
    /// Alternatives that match nothing.
    pub(super) empty: Vec<String>,
    /// Whether one of the empty alternatives has a wildcard.
    pub(super) empty_wildcard: bool,
    /// Whether one of them names a file or a directory that does not exist.
    pub(super) missing: bool,
    /// Whether there were several alternatives.
    pub(super) braces: bool,
}

/// Finds the files of a pattern; relative ones start from `directory`.
pub(crate) fn find(files: &dyn FileSystem, directory: &Path, pattern: &str) -> Found {
    let alternatives = alternatives(pattern);
    let mut found = Found { braces: alternatives.len() > 1, ..Found::default() };
    for alternative in alternatives {
        let plain =
            SPELLINGS.iter().fold(alternative.clone(), |text, (from, to)| text.replace(from, to));
        let path = directory.join(plain);
        let matched = files.glob(&path.to_string_lossy());
        if matched.is_empty() {
            let is_missing = |path| matches!(files.read(path), Err(ReadError::Missing));
            let named = path.ancestors().find(|it| !it.to_string_lossy().contains(WILDCARDS));
            found.empty_wildcard |= alternative.contains(WILDCARDS);
            found.missing |= named.is_some_and(is_missing);
            found.empty.push(alternative);
        } else {
            found.paths.extend(matched);
        }
    }
    found
}

/// Expands `{a,b}` as the C shell does; nested braces too.
fn alternatives(pattern: &str) -> Vec<String> {
    let mut done = Vec::new();
    let mut pending = vec![pattern.to_owned()];
    while let Some(next) = pending.pop() {
        match first_group(&next) {
            Some((open, close, parts)) if done.len() + pending.len() < MAX_ALTERNATIVES => {
                // Push in reverse, so that they are popped in the order in which they are written.
                for part in parts.into_iter().rev() {
                    pending.push(format!("{}{}{}", &next[..open], part, &next[close + 1..]));
                }
            }
            _ => done.push(next),
        }
    }
    done
}

/// The first complete group of braces with a comma in it.
fn first_group(pattern: &str) -> Option<(usize, usize, Vec<&str>)> {
    let open = pattern.find('{')?;
    let mut depth = 0usize;
    let mut start = open + 1;
    let mut parts = Vec::new();
    for (i, byte) in pattern.bytes().enumerate().skip(open) {
        match byte {
            b'{' => depth += 1,
            b',' if depth == 1 => {
                parts.push(&pattern[start..i]);
                start = i + 1;
            }
            b'}' => {
                depth -= 1;
                if depth == 0 {
                    parts.push(&pattern[start..i]);
                    return Some((open, i, parts));
                }
            }
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use findings::files::MemoryFiles;

    #[test]
    fn include_variants_select_their_checks() {
        assert_eq!(recognise("include a b"), Some((Checks::default(), 8)));
        assert_eq!(recognise("includea  x"), Some((Checks::ALL, 10)));
        assert!(recognise("includer x").is_some_and(|(c, _)| c.read && !c.any));
        assert!(recognise("includem x").is_some_and(|(c, _)| c.any && c.read && !c.wildcard));
        assert!(recognise("includew x").is_some_and(|(c, _)| c.wildcard));
        assert!(recognise("includeb x").is_some_and(|(c, _)| c.brace));
        assert_eq!(recognise("include"), None);
        assert_eq!(recognise("include "), None);
        assert_eq!(recognise("includes x"), None);
        assert_eq!(recognise("include_check read"), None);
    }

    #[test]
    fn braces_expand_in_order_up_to_a_limit() {
        assert_eq!(alternatives("a{b,{c,d}e,}f"), ["abf", "acef", "adef", "af"]);
        assert_eq!(alternatives("a{b"), ["a{b"]);
        assert_eq!(alternatives("}{"), ["}{"]);
        assert!(alternatives(&"{a,b}".repeat(60)).len() <= 2 * MAX_ALTERNATIVES);
    }

    #[test]
    fn files_are_found_from_the_including_directory() {
        let files = MemoryFiles::new().with("/e/d/2.conf", "").with("/e/d/1.conf", "");
        let found = find(&files, Path::new("/e"), "d/*.conf");
        assert_eq!(found.paths, [PathBuf::from("/e/d/1.conf"), PathBuf::from("/e/d/2.conf")]);
        assert_eq!(find(&files, Path::new("/e"), "[[:alpha:]]/[[:digit:]]*"), found);
        let found = find(&files, Path::new("/e"), "d/{2,3}.conf");
        assert_eq!(found.paths, [PathBuf::from("/e/d/2.conf")]);
        assert_eq!(found.empty, ["d/3.conf"]);
        assert!(found.braces && !found.empty_wildcard);
    }
}
