//! Checks for suspicious text: placeholders, look-alike letters, stray punctuation and joined lines.

use findings::meant::replace_homoglyphs;

use super::Subject;
use crate::diagnostic::{Diagnostics, IntoDiagnostic, Wording};
use crate::keywords::{self, BlockId, Content, Value};
use crate::nesting::child;
use crate::tree::{Item, Token};

pub(super) fn check(subject: &Subject<'_>, found: &mut Diagnostics) {
    items(&subject.tree.items, Some(BlockId::Root), found);
}

fn items(list: &[Item], at: Option<BlockId>, found: &mut Diagnostics) {
    let lines = at.is_some_and(|id| matches!(keywords::block(id).content, Content::Lines { .. }));
    for item in list {
        // Skip the later checks if a word has a finding: they would have the same cause.
        let before = found.len();
        for (i, word) in item.words().enumerate() {
            let value = i > 0 || lines;
            let classes = CharClasses::of(word);
            // A keyword can be a placeholder only if it has a bracket; underscores are normal there.
            if !value && !classes.has(CharClasses::BRACKET) {
                continue;
            }
            if let Some(what) = placeholder_in(word, classes, value && item.block.is_none()) {
                Wording::Placeholder
                    .warning(format!("`{what}` looks like a placeholder"))
                    .at(word.span, "not replaced by a value")
                    .report_to(found);
            }
            if value && classes.has(CharClasses::NON_ASCII) && !free_text(&item.keyword) {
                non_ascii(word, found);
            }
        }
        if found.len() == before {
            punctuation(item, found);
        }
        if found.len() == before
            && let Some(id) = at
        {
            several_keywords(item, id, found);
        }
        if item.block.is_some() {
            items(item.items(), child(at, &item.keyword), found);
        }
    }
}

/// Whether a keyword's value may contain any character.
fn free_text(keyword: &str) -> bool {
    keyword.starts_with("notify")
        || matches!(
            keyword,
            "auth_pass"
                | "script"
                | "router_id"
                | "password"
                | "smtp_login"
                | "webhook"
                | "regex"
                | "misc_path"
                | "path"
                | "key"
                | "startup_script"
                | "shutdown_script"
                | "quorum_up"
                | "quorum_down"
                | "digest"
                | "payload"
                | "require_reply"
                | "virtualhost"
                | "helo_name"
        )
}

/// The character classes in a word, computed in one pass so that most words can skip the slower tests.
#[derive(Clone, Copy)]
struct CharClasses(u8);

impl CharClasses {
    /// `<`, `{`, `@` or `%`.
    const BRACKET: u8 = 1;
    /// A character that joins or encloses the parts of a placeholder.
    const SEPARATOR: u8 = 2;
    const DOT: u8 = 4;
    /// A letter, or `*` or `?`.
    const LETTER: u8 = 8;
    /// Part of a character that is not ASCII.
    const NON_ASCII: u8 = 16;

    const fn of_byte(byte: u8) -> u8 {
        match byte {
            b'<' | b'{' | b'@' => Self::BRACKET | Self::SEPARATOR,
            b'%' => Self::BRACKET,
            b'_' | b'-' => Self::SEPARATOR,
            b'.' => Self::DOT,
            b'*' | b'?' => Self::LETTER,
            _ if byte.is_ascii_alphabetic() => Self::LETTER,
            _ if !byte.is_ascii() => Self::NON_ASCII,
            _ => 0,
        }
    }

    const TABLE: [u8; 256] = {
        let mut table = [0; 256];
        let mut byte = u8::MAX;
        loop {
            table[byte as usize] = Self::of_byte(byte);
            if byte == 0 {
                break table;
            }
            byte -= 1;
        }
    };

    fn of(word: &str) -> Self {
        Self(word.bytes().fold(0, |classes, byte| classes | Self::TABLE[usize::from(byte)]))
    }

    /// Whether the word has any of these classes.
    const fn has(self, classes: u8) -> bool {
        self.0 & classes != 0
    }
}

/// The part of a word that looks like a placeholder. An upper-case word counts only as a value, because instance names
/// are often in upper case.
fn placeholder_in(word: &str, classes: CharClasses, value: bool) -> Option<&str> {
    let bytes = word.as_bytes();
    let may_be_marker =
        matches!(bytes.first(), Some(b'c' | b'C' | b'r' | b'R' | b'p' | b'P' | b'f' | b'F'))
            && bytes.len() >= 5;
    let dotted = classes.has(CharClasses::DOT) && classes.has(CharClasses::LETTER);
    if !classes.has(CharClasses::SEPARATOR) && !may_be_marker && !dotted {
        return None;
    }
    for (open, close) in [("<", ">"), ("{{", "}}"), ("{%", "%}"), ("__", "__"), ("@@", "@@")] {
        if let Some(start) = word.find(open)
            && let Some(length) = word[start + open.len()..].find(close)
        {
            let inner = &word[start + open.len()..start + open.len() + length];
            let letters = inner.chars().any(char::is_alphabetic);
            // Exclude mail addresses and arrows. The `>` and `<` of a shell command are separate words.
            if letters && !inner.contains('@') && !word.contains("->") {
                return Some(&word[start..start + open.len() + length + close.len()]);
            }
        }
    }
    let lower = word.to_lowercase();
    const MARKERS: [&str; 9] = [
        "changeme",
        "change_me",
        "change-me",
        "replace_me",
        "replaceme",
        "your_",
        "your-",
        "placeholder",
        "fixme",
    ];
    if MARKERS.iter().any(|part| lower.contains(part)) {
        return Some(word);
    }
    let address = word.split('/').next().unwrap_or(word);
    let parts: Vec<&str> = address.split('.').collect();
    let blank =
        |part: &&str| !part.is_empty() && part.chars().all(|c| matches!(c, 'x' | 'X' | '*' | '?'));
    if parts.len() == 4
        && parts.iter().any(blank)
        && parts.iter().all(|p| blank(p) || p.chars().all(|c| c.is_ascii_digit()))
    {
        return Some(word);
    }
    if parts.len() == 4 && parts.join("") == "abcd" {
        return Some(word);
    }
    const NOUNS: [&str; 14] = [
        "VIP",
        "IP",
        "ADDRESS",
        "ADDR",
        "INTERFACE",
        "IFACE",
        "PRIORITY",
        "STATE",
        "ROUTER",
        "PASS",
        "PASSWORD",
        "SERVER",
        "HOST",
        "PEER",
    ];
    let capitals = word.len() > 3
        && word.contains('_')
        && word.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
        && word.split('_').any(|part| NOUNS.contains(&part));
    (value && capitals).then_some(word)
}

fn non_ascii(word: &Token, found: &mut Diagnostics) {
    const FULLWIDTH: &str = "，：；（）＝。！、＃｛｝";
    if let Some(mark) = word.chars().find(|c| FULLWIDTH.contains(*c)) {
        Wording::Fullwidth
            .warning(format!("`{mark}` is not an ASCII character"))
            .at(word.span, "it is part of the word")
            .help("retype it in ASCII, or remove it; a comment starts with `#`")
            .report_to(found);
        return;
    }
    let twin = replace_homoglyphs(word);
    if twin.is_ascii() && word.chars().any(|c| c.is_ascii_alphabetic()) {
        Wording::Homoglyph
            .warning(format!("`{}` contains non-Latin letters", word.as_str()))
            .at(word.span, "contains letters that only look Latin")
            .suggest(word.span, twin)
            .report_to(found);
    }
}

fn punctuation(item: &Item, found: &mut Diagnostics) {
    let odd = |word: &Token| matches!(word.as_bytes().last(), Some(b';' | b',' | b'=' | b':'));
    if !(odd(&item.keyword) || item.args.iter().any(odd)) || free_text(&item.keyword) {
        return;
    }
    for (i, word) in item.words().enumerate().filter(|(_, word)| !word.quoted) {
        let text = word.as_str();
        if i > 0 && matches!(text, "=" | ":=" | ":") {
            Wording::Equals
                .warning(format!("`{text}` is taken as the value"))
                .at(word.span, "a value follows its keyword, separated only by white space")
                .help("remove it")
                .suggest(word.span, "")
                .report_to(found);
            return;
        }
        let bare = text.trim_end_matches([';', ',']);
        if bare.len() < text.len() && !bare.is_empty() {
            let mut diagnostic = Wording::Punctuation
                .warning(format!("`{}` is part of the word here", &text[bare.len()..]))
                .at(
                    word.span,
                    "keepalived.conf uses no punctuation to end lines or separate words",
                );
            diagnostic = diagnostic.suggest(word.span, bare);
            diagnostic.report_to(found);
            return;
        }
        if i == 0
            && text.len() > 1
            && text.ends_with(['=', ':'])
            && text.is_ascii()
            && text.parse::<std::net::IpAddr>().is_err()
        {
            Wording::Equals
                .warning(format!("`{text}` is taken as the keyword"))
                .at(word.span, "a value follows its keyword, separated only by white space")
                .suggest(word.span, text.trim_end_matches(['=', ':']))
                .report_to(found);
            return;
        }
    }
}

/// Reports a keyword of the block that follows another keyword's argument on the same line.
fn several_keywords(item: &Item, at: BlockId, found: &mut Diagnostics) {
    // Quick test: keywords are in lower case and have more than three characters.
    let word = |word: &&Token| word.len() > 3 && word.as_bytes()[0].is_ascii_lowercase();
    if !item.args.iter().any(|arg| word(&arg)) {
        return;
    }
    let block = keywords::block(at);
    let Some(keyword) = block.find(&item.keyword) else { return };
    let takes = match keyword.value {
        Value::Flag => 0,
        Value::Int { .. } | Value::Seconds { .. } | Value::Millis { .. } => 1,
        Value::Choice(_) | Value::Interface => 1,
        Value::Address { .. } => 1,
        Value::Special { .. } if matches!(keyword.name, "state" | "virtual_router_id") => 1,
        _ => return,
    };
    let Some(next) = item.args.iter().skip(takes).find(|word| block.find(word).is_some()) else {
        return;
    };
    Wording::SeveralKeywords
        .warning(format!("`{}` and `{}` are on the same line", keyword.name, next.as_str()))
        .at(next.span, format!("read as an argument of `{}` and ignored", keyword.name))
        .help("put each keyword on its own line")
        .report_to(found);
}

#[cfg(test)]
mod tests {
    fn placeholder_in(word: &str, value: bool) -> Option<&str> {
        super::placeholder_in(word, super::CharClasses::of(word), value)
    }

    #[test]
    fn placeholders_are_distinguished_from_values() {
        for (word, found) in [
            ("<interface>", "<interface>"),
            ("<<MASTER/BACKUP>>", "<<MASTER/BACKUP>"),
            ("VI_<name>", "<name>"),
            ("{{vip}}/24", "{{vip}}"),
            ("YOUR_VIP", "YOUR_VIP"),
            ("192.168.1.xx", "192.168.1.xx"),
            ("x.x.x.x/24", "x.x.x.x/24"),
            ("KEEPALIVE_VIP", "KEEPALIVE_VIP"),
            ("__IFACE__", "__IFACE__"),
        ] {
            assert_eq!(placeholder_in(word, true), Some(found));
        }
        for word in
            ["VI_1", "10.0.0.1/24", "eth0", "->", "80->10.0.0.1:80", "<root@localhost>", "MASTER"]
        {
            assert_eq!(placeholder_in(word, true), None);
        }
        assert_eq!(placeholder_in("WEB_VIP", false), None);
    }
}
