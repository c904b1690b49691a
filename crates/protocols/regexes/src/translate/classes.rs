//! Character classes: brackets, POSIX names, Unicode properties and whitespace.

use super::Translator;
use crate::PatternError;

impl Translator<'_> {
    pub(super) fn class(&mut self) -> Result<(), PatternError> {
        // BSD's syntax for the start and the end of a word.
        if let ['[', '[', ':', side @ ('<' | '>'), ':', ']', ']', rest @ ..] = self.rest {
            let word = if self.options.ucp { r"\w" } else { "[0-9A-Za-z_]" };
            let (before, behind) = if *side == '<' { ('!', '=') } else { ('=', '!') };
            self.out.push_str(&format!("(?:(?<{before}{word})(?{behind}{word}))"));
            self.slow = true;
            self.rest = rest;
            return Ok(());
        }
        let mut rest = &self.rest[1..];
        let negated = rest.first() == Some(&'^');
        if negated {
            rest = &rest[1..];
        }
        self.rest = rest;
        if self.options.allow_empty_class && rest.first() == Some(&']') {
            self.rest = &rest[1..];
            self.out.push_str(if negated { "(?s:.)" } else { "(?:(?!))" });
            self.slow |= !negated;
            return Ok(());
        }
        self.out.push_str(if negated { "[^" } else { "[" });
        let mut first = true;
        loop {
            match self.rest {
                [] => return Err(PatternError::Syntax("unclosed character class `[…`".to_owned())),
                [']', ..] if !first => {
                    self.pass(1);
                    return Ok(());
                }
                ['\\', ..] => self.escape(true)?,
                ['[', kind @ (':' | '.' | '='), ..] => {
                    let name = self.rest[2..]
                        .iter()
                        .take_while(|c| c.is_ascii_alphabetic() || **c == '^')
                        .count();
                    match self.rest[2 + name..] {
                        [end, ']', ..] if end == *kind => match kind {
                            ':' => self.posix(name)?,
                            _ => return Err(PatternError::Unsupported("a collating element")),
                        },
                        _ => {
                            self.literal('[');
                            self.rest = &self.rest[1..];
                        }
                    }
                }
                [' ' | '\t', rest @ ..] if self.options.extended_more => self.rest = rest,
                ['-', rest @ ..] => {
                    // A range, or a literal hyphen at either end.
                    if first || rest.first() == Some(&']') {
                        self.literal('-');
                    } else {
                        self.out.push('-');
                    }
                    self.rest = rest;
                }
                [c, rest @ ..] => {
                    self.literal(*c);
                    self.rest = rest;
                }
            }
            first = false;
        }
    }

    /// `[:alpha:]` or `[:^alpha:]`, whose name has `length` characters.
    fn posix(&mut self, length: usize) -> Result<(), PatternError> {
        let name: String = self.rest[2..2 + length].iter().collect();
        let plain = name.trim_start_matches('^');
        let known = [
            "alpha", "lower", "upper", "alnum", "ascii", "blank", "cntrl", "digit", "graph",
            "print", "punct", "space", "word", "xdigit",
        ];
        if !known.contains(&plain) {
            return Err(PatternError::Syntax(format!("unknown class [:{name}:]")));
        }
        let unicode = match plain {
            "alpha" => r"\p{L}",
            "lower" => r"\p{Ll}",
            "upper" => r"\p{Lu}",
            "alnum" => r"\p{L}\p{N}",
            "digit" => r"\d",
            "space" => r"\s",
            "word" => r"\w",
            _ => "",
        };
        if self.options.ucp && !unicode.is_empty() {
            self.set(unicode, name != plain, true);
        } else {
            self.out.push_str(&format!("[:{name}:]"));
        }
        self.rest = &self.rest[length + 4..];
        Ok(())
    }

    /// `\p{Lu}`, `\pL` or `\P{^L}`. Without `utf`, bytes are Latin-1 characters, as in PCRE2.
    pub(super) fn property(&mut self, negated: bool, in_class: bool) -> Result<(), PatternError> {
        let unknown = |name: &str| PatternError::Syntax(format!("unknown property \\p{{{name}}}"));
        let (name, rest): (String, _) = match self.rest {
            ['{', rest @ ..] => {
                let end = rest.iter().position(|c| *c == '}').ok_or_else(|| unknown(""))?;
                (rest[..end].iter().collect(), &rest[end + 1..])
            }
            [letter, rest @ ..] => (letter.to_string(), rest),
            [] => return Err(unknown("")),
        };
        self.rest = rest;
        let plain = name.trim_start_matches('^');
        let negated = negated != (plain.len() < name.len());
        let known = fancy_regex::Regex::new(&format!(r"\A\p{{{plain}}}\z"));
        let known = known.map_err(|_| unknown(&name))?;
        let is_member = |byte: &u8| {
            known.is_match(char::from(*byte).encode_utf8(&mut [0; 4])).unwrap_or(false) != negated
        };
        let members: Vec<u8> = (0..=u8::MAX).filter(is_member).collect();
        // `\p{Lu}` matches only upper case, even with `caseless`.
        let has_case = |byte: &u8| byte.is_ascii_alphabetic() && !members.contains(&(byte ^ 0x20));
        let is_exact = self.options.caseless && members.iter().any(has_case);
        if is_exact && in_class {
            return Err(PatternError::Unsupported(
                "\\p{Lu} or \\p{Ll} in a case-insensitive class",
            ));
        }
        self.out.push_str(if is_exact { "(?-i:" } else { "" });
        let text: String = members.iter().map(|byte| format!("\\x{byte:02X}")).collect();
        match members.is_empty() {
            true => self.set(r"\x00-\xFF", true, in_class),
            false => self.set(&text, false, in_class),
        }
        self.out.push_str(if is_exact { ")" } else { "" });
        Ok(())
    }

    /// Writes a set of characters, or its complement.
    pub(super) fn set(&mut self, members: &str, negated: bool, in_class: bool) {
        let text = match (in_class, negated) {
            (true, false) => members.to_owned(),
            (false, false) => format!("[{members}]"),
            (_, true) => format!("[^{members}]"),
        };
        self.out.push_str(&text);
    }

    pub(super) fn horizontal(&self) -> &'static str {
        match self.options.utf {
            false => r"\t\x20\xA0",
            true => r"\t\x20\xA0\x{1680}\x{180E}\x{2000}-\x{200A}\x{202F}\x{205F}\x{3000}",
        }
    }

    pub(super) fn vertical(&self) -> &'static str {
        match self.options.utf {
            false => r"\n\x0B\f\r\x85",
            true => r"\n\x0B\f\r\x{85}\x{2028}\x{2029}",
        }
    }
}
