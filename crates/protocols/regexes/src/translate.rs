//! Translates PCRE2 syntax to fancy-regex syntax.
//!
//! Common syntax passes through. This module rewrites what the two interpret differently or only PCRE2 supports:
//! literal braces and brackets, `$` before a final newline, classes, escapes, octal numbers, quoting and options.

mod classes;

use super::PatternError;

/// `regex_options`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) caseless: bool,
    pub(super) multiline: bool,
    pub(super) dotall: bool,
    pub(super) extended: bool,
    pub(super) extended_more: bool,
    pub(super) utf: bool,
    pub(super) ucp: bool,
    pub(super) firstline: bool,
    dollar_endonly: bool,
    ungreedy: bool,
    no_auto_capture: bool,
    allow_empty_class: bool,
    alt_bsux: bool,
    alt_circumflex: bool,
    match_unset_backref: bool,
    never_backslash_c: bool,
}

impl Options {
    /// Parses option names. Those that only affect PCRE2's speed, or concern unsupported features, are ignored:
    /// auto_callout, dupnames (duplicate group names are rejected), never_ucp, never_utf, no_auto_possess,
    /// no_dotstar_anchor, no_start_optimize, alt_verbnames, use_offset_limit.
    pub(super) fn of(names: &[String]) -> Self {
        let has = |name: &str| names.iter().any(|given| given == name);
        Self {
            caseless: has("caseless"),
            multiline: has("multiline"),
            dotall: has("dotall"),
            extended: has("extended") || has("extended_more"),
            extended_more: has("extended_more"),
            utf: has("utf"),
            ucp: has("ucp"),
            firstline: has("firstline"),
            dollar_endonly: has("dollar_endonly"),
            ungreedy: has("ungreedy"),
            no_auto_capture: has("no_auto_capture"),
            allow_empty_class: has("allow_empty_class"),
            alt_bsux: has("alt_bsux"),
            alt_circumflex: has("alt_circumflex"),
            match_unset_backref: has("match_unset_backref"),
            never_backslash_c: has("never_backslash_c"),
        }
    }

    /// These options, with `$` matching only at the very end.
    pub(super) fn dollar_endonly(self) -> Self {
        Self { dollar_endonly: true, ..self }
    }
}

/// A pattern in fancy-regex syntax.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Translated {
    pub(super) pattern: String,
    /// The pattern needs backtracking, so a search may be slow.
    pub(super) slow: bool,
    /// The pattern has a `$` that needs backtracking.
    pub(super) dollar: bool,
}

/// `\b` and `\B` with ASCII word characters, for UTF-8 text.
const WORD_BOUNDARY: &str =
    "(?:(?<=[0-9A-Za-z_])(?![0-9A-Za-z_])|(?<![0-9A-Za-z_])(?=[0-9A-Za-z_]))";
const NOT_WORD_BOUNDARY: &str =
    "(?:(?<=[0-9A-Za-z_])(?=[0-9A-Za-z_])|(?<![0-9A-Za-z_])(?![0-9A-Za-z_]))";

/// Translates a pattern to fancy-regex syntax.
pub(super) fn translate(pattern: &str, options: Options) -> Result<Translated, PatternError> {
    let chars: Vec<char> = pattern.chars().collect();
    let mut translator = Translator {
        groups: capturing_groups(&chars),
        rest: &chars,
        options,
        out: String::with_capacity(pattern.len() + 16),
        slow: false,
        dollar: false,
        settings: vec![Settings {
            caseless: options.caseless,
            dotall: options.dotall,
            extended: options.extended,
            multiline: options.multiline,
            ungreedy: options.ungreedy,
        }],
    };
    translator.run()?;
    let Translator { out: pattern, slow, dollar, .. } = translator;
    Ok(Translated { pattern, slow, dollar })
}

/// The approximate number of capturing groups: enough to distinguish a back reference from an octal escape.
fn capturing_groups(chars: &[char]) -> u32 {
    let (mut count, mut rest) = (0, chars);
    loop {
        rest = match rest {
            [] => return count,
            ['\\', _, rest @ ..] => rest,
            ['(', '?', 'P', '<', rest @ ..] | ['(', '?', '\'', rest @ ..] => {
                count += 1;
                rest
            }
            ['(', '?', '<', c, rest @ ..] => {
                count += u32::from(!matches!(c, '=' | '!'));
                rest
            }
            ['(', '?' | '*', rest @ ..] => rest,
            ['(', rest @ ..] => {
                count += 1;
                rest
            }
            [_, rest @ ..] => rest,
        };
    }
}

struct Translator<'a> {
    rest: &'a [char],
    options: Options,
    groups: u32,
    out: String,
    slow: bool,
    dollar: bool,
    /// The settings of the open groups, innermost last. Never empty.
    settings: Vec<Settings>,
}

/// The flags that `(?x)` and similar change for the rest of a group.
#[derive(Clone, Copy, Debug, Default)]
struct Settings {
    caseless: bool,
    dotall: bool,
    extended: bool,
    multiline: bool,
    ungreedy: bool,
}

impl<'a> Translator<'a> {
    fn run(&mut self) -> Result<(), PatternError> {
        while let [first, rest @ ..] = self.rest {
            match first {
                '\\' => self.escape(false)?,
                '[' => self.class()?,
                '(' => self.group()?,
                ')' => self.close(),
                '$' => self.dollar(),
                '^' if self.current().multiline && !self.options.alt_circumflex => {
                    // Does not match after a trailing newline.
                    self.slow = true;
                    self.out.push_str(r"(?:\A|^(?!\z))");
                    self.rest = rest;
                }
                '*' | '+' | '?' => {
                    self.pass(1);
                    self.quantifier_suffix();
                }
                '{' => self.brace(),
                '}' | ']' => {
                    self.literal(*first);
                    self.rest = rest;
                }
                '#' if self.current().extended => {
                    let end = self.rest.iter().position(|c| *c == '\n');
                    self.rest = end.map_or(&[], |end| &self.rest[end..]);
                }
                c if c.is_ascii() => self.pass(1),
                c => {
                    self.literal(*c);
                    self.rest = rest;
                }
            }
        }
        Ok(())
    }

    fn current(&self) -> Settings {
        self.settings.last().copied().unwrap_or_default()
    }

    /// Copies `count` characters unchanged.
    fn pass(&mut self, count: usize) {
        let (now, rest) = self.rest.split_at(count.min(self.rest.len()));
        self.out.extend(now);
        self.rest = rest;
    }

    /// Writes a literal character, inside or outside a class. Without `utf`, a non-ASCII character is a sequence of
    /// bytes, as in PCRE2.
    fn literal(&mut self, c: char) {
        if c.is_ascii_alphanumeric() {
            self.out.push(c);
        } else if self.options.utf && !c.is_ascii() {
            self.out.push_str(&format!("\\x{{{:X}}}", u32::from(c)));
        } else {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                self.byte(byte);
            }
        }
    }

    fn byte(&mut self, byte: u8) {
        let digits = [byte >> 4, byte & 15].map(|it| b"0123456789ABCDEF"[usize::from(it)]);
        self.out.push_str("\\x");
        self.out.extend(digits.map(char::from));
    }

    /// Writes a character given by its code point.
    fn code(&mut self, code: u32) -> Result<(), PatternError> {
        match (self.options.utf, u8::try_from(code), char::from_u32(code)) {
            (false, Ok(byte), _) => self.byte(byte),
            (true, _, Some(_)) => self.out.push_str(&format!("\\x{{{code:X}}}")),
            _ => {
                return Err(PatternError::Syntax(format!("invalid code point {code:#x}")));
            }
        }
        Ok(())
    }

    /// `$` also matches before a trailing newline.
    fn dollar(&mut self) {
        if self.options.dollar_endonly || self.current().multiline {
            self.out.push('$');
        } else {
            self.dollar = true;
            self.out.push_str(r"(?:$|(?=\n\z))");
        }
        self.rest = &self.rest[1..];
    }

    /// Translates the suffix of a quantifier: `?` inverts its greediness, and `+` makes it possessive.
    fn quantifier_suffix(&mut self) {
        self.skip_comments();
        match (self.rest.first(), self.current().ungreedy) {
            (Some('+'), _) => {
                self.slow = true;
                self.pass(1);
            }
            (Some('?'), true) => {
                self.rest = &self.rest[1..];
                self.prevent_merge();
            }
            (Some('?'), false) => self.pass(1),
            (_, true) => self.out.push('?'),
            (_, false) => self.prevent_merge(),
        }
    }

    /// Skips comments and other ignored syntax.
    fn skip_comments(&mut self) {
        let extended = self.current().extended;
        loop {
            let through = |end: char| self.rest.iter().position(|c| *c == end).map(|at| at + 1);
            let length = match self.rest {
                ['(', '?', '#', ..] => through(')'),
                ['#', ..] if extended => through('\n'),
                [c, ..] if extended && c.is_ascii_whitespace() => Some(1),
                ['\\', 'E', ..] => Some(2),
                ['\\', 'Q', '\\', 'E', ..] => Some(4),
                _ => None,
            };
            let Some(length) = length else { return };
            self.rest = &self.rest[length..];
        }
    }

    /// fancy-regex 0.20 turns `a+b?a+` into `a+(?:ba+)?` and `(?:a+b?a*)+` into `a+(?:ba*)*`, which match more. A
    /// zero-length element after the first repetition prevents that.
    fn prevent_merge(&mut self) {
        let later = self.rest.iter().filter(|c| matches!(c, '*' | '+' | '?' | '{'));
        if (self.out.ends_with('+') || self.out.ends_with("{1,}")) && later.take(2).count() == 2 {
            self.out.push_str("x{0}");
        }
    }

    /// `{n}`, `{n,}` and `{n,m}` are quantifiers; any other brace is a literal.
    fn brace(&mut self) {
        let end = self.rest.iter().position(|c| *c == '}');
        let inside = end.map_or(&[][..], |end| &self.rest[1..end]);
        let mut parts = inside.split(|c| *c == ',');
        let number = |part: &[char]| part.iter().all(char::is_ascii_digit);
        let quantifier = match (parts.next(), parts.next(), parts.next()) {
            (Some(min), max, None) => !min.is_empty() && number(min) && max.is_none_or(number),
            _ => false,
        };
        if quantifier {
            self.pass(inside.len() + 2);
            self.quantifier_suffix();
        } else {
            self.literal('{');
            self.rest = &self.rest[1..];
        }
    }

    fn group(&mut self) -> Result<(), PatternError> {
        let unsupported = |what| Err(PatternError::Unsupported(what));
        let now = self.current();
        let all = self.rest;
        match &all[1..] {
            ['*', ..] => return unsupported("a verb, (*…),"),
            ['?', '#', rest @ ..] => {
                let end = rest.iter().position(|c| *c == ')');
                self.rest = end.map_or(&[], |end| &rest[end + 1..]);
            }
            ['?', '|', ..] => return unsupported("a branch reset, (?|…),"),
            ['?', 'R' | '&' | '0'..='9' | '+', ..] | ['?', 'P', '>', ..] => {
                return unsupported("recursion");
            }
            ['?', '-', '0'..='9', ..] => return unsupported("recursion"),
            ['?', 'C', ..] => return unsupported("a callout, (?C…),"),
            ['?', '^' | 'J' | 'n', ..] => return unsupported("a setting such as (?^), (?J), (?n)"),
            ['?', '(', '?', ..] => return unsupported("a lookaround as a condition"),
            ['?', '(', rest @ ..] => {
                let end = rest.iter().position(|c| *c == ')').unwrap_or(rest.len());
                if matches!(rest.first(), Some('R' | 'D' | 'V')) {
                    return unsupported("this condition");
                }
                self.slow = true;
                self.settings.push(now);
                self.pass(3 + end + 1);
            }
            ['?', ':', ..] => self.open(3),
            ['?', '=' | '!' | '>', ..] => {
                self.slow = true;
                self.open(3);
            }
            ['?', '<', '=' | '!', ..] => {
                self.slow = true;
                self.open(4);
            }
            ['?', 'P', '=', rest @ ..] => {
                let end = rest.iter().position(|c| *c == ')').unwrap_or(rest.len());
                let name: String = rest[..end].iter().collect();
                self.back_reference(&format!("\\k<{name}>"))?;
                self.rest = rest.get(end + 1..).unwrap_or_default();
            }
            ['?', '\'', rest @ ..] => {
                let end = rest.iter().position(|c| *c == '\'').unwrap_or(rest.len());
                let name: String = rest[..end].iter().collect();
                self.out.push_str(&format!("(?<{name}>"));
                self.rest = rest.get(end + 1..).unwrap_or_default();
                self.settings.push(now);
            }
            ['?', '<', ..] => self.open(3),
            ['?', 'P', '<', ..] => self.open(4),
            ['?', flags @ ..] => self.flags(flags)?,
            _ if self.options.no_auto_capture => {
                self.out.push_str("(?:");
                self.rest = &self.rest[1..];
                self.settings.push(now);
            }
            _ => self.open(1),
        }
        Ok(())
    }

    /// Opens a group whose opening syntax has `count` characters.
    fn open(&mut self, count: usize) {
        self.settings.push(self.current());
        self.pass(count);
    }

    /// Settings end with their group. fancy-regex would keep those of a capturing group or a look-around.
    fn close(&mut self) {
        let flags = |it: Settings| [it.caseless, it.dotall, it.extended, it.multiline];
        let inner = flags(self.current());
        if self.settings.len() > 1 {
            self.settings.pop();
        }
        for ((letter, inner), outer) in "isxm".chars().zip(inner).zip(flags(self.current())) {
            if inner != outer {
                self.out.push_str(if outer { "(?" } else { "(?-" });
                self.out.extend([letter, ')']);
            }
        }
        self.pass(1);
    }

    /// `(?i)`, `(?i-s:…)`.
    fn flags(&mut self, flags: &'a [char]) -> Result<(), PatternError> {
        let end = flags.iter().position(|c| matches!(c, ')' | ':'));
        let Some(end) = end else {
            return Err(PatternError::Syntax("unclosed group".to_owned()));
        };
        let (mut on, mut now) = (true, self.current());
        for (at, flag) in flags[..end].iter().enumerate() {
            match flag {
                '-' => on = false,
                'x' if flags.get(at + 1) == Some(&'x') => {
                    return Err(PatternError::Unsupported("the setting (?xx)"));
                }
                'x' => now.extended = on,
                'm' => now.multiline = on,
                'U' => now.ungreedy = on,
                'i' => now.caseless = on,
                's' => now.dotall = on,
                other => return Err(PatternError::Syntax(format!("unknown setting `{other}`"))),
            }
        }
        // `U` is applied to each quantifier instead.
        let text: String = flags[..end].iter().filter(|flag| **flag != 'U').collect();
        let text = text.trim_end_matches('-');
        let whole = flags[end] == ':';
        match whole {
            true => self.out.push_str(&format!("(?{text}:")),
            false if text.is_empty() => {}
            false => self.out.push_str(&format!("(?{text})")),
        }
        self.rest = &flags[end + 1..];
        if whole {
            self.settings.push(now);
        } else if let Some(innermost) = self.settings.last_mut() {
            *innermost = now;
        }
        Ok(())
    }

    fn back_reference(&mut self, text: &str) -> Result<(), PatternError> {
        if self.options.match_unset_backref {
            return Err(PatternError::Unsupported("a back reference with `match_unset_backref`"));
        }
        self.slow = true;
        self.out.push_str(text);
        Ok(())
    }

    fn escape(&mut self, in_class: bool) -> Result<(), PatternError> {
        let Some((letter, rest)) = self.rest[1..].split_first() else {
            return Err(PatternError::Syntax("a trailing \\".to_owned()));
        };
        self.rest = rest;
        let unicode = self.options.ucp;
        match letter {
            'Q' => self.quote(),
            'E' => {}
            'd' | 'D' | 'w' | 'W' | 's' | 'S' if !self.options.utf || unicode => {
                self.out.extend(['\\', *letter]);
            }
            'd' => self.set("0-9", false, in_class),
            'D' => self.set("0-9", true, in_class),
            'w' => self.set("0-9A-Za-z_", false, in_class),
            'W' => self.set("0-9A-Za-z_", true, in_class),
            's' => self.set(r"\t\n\x0B\f\r\x20", false, in_class),
            'S' => self.set(r"\t\n\x0B\f\r\x20", true, in_class),
            'h' => self.set(self.horizontal(), false, in_class),
            'H' => self.set(self.horizontal(), true, in_class),
            'v' => self.set(self.vertical(), false, in_class),
            'V' => self.set(self.vertical(), true, in_class),
            'n' | 't' | 'r' | 'f' => self.out.extend(['\\', *letter]),
            'a' => self.byte(7),
            'e' => self.byte(0x1B),
            'b' if in_class => self.byte(8),
            'c' => match self.rest {
                [c @ ' '..='~', rest @ ..] => {
                    self.rest = rest;
                    self.code(u32::from(c.to_ascii_uppercase()) ^ 0x40)?;
                }
                _ => return Err(PatternError::Syntax("\\c without a character".to_owned())),
            },
            'x' => self.hexadecimal()?,
            'o' => self.braced(8)?,
            'u' if self.options.alt_bsux => {
                let digits = self.rest.iter().take(4).map_while(|c| c.to_digit(16)).count();
                match digits {
                    4 => self.number(4, 16)?,
                    _ => self.literal('u'),
                }
            }
            'U' if self.options.alt_bsux => self.literal('U'),
            '0' => self.number(2, 8)?,
            '1'..='9' => self.digits(*letter, in_class)?,
            'R' if !in_class => {
                self.slow = true;
                self.out.push_str(&format!(r"(?:\r\n|(?!\r\n)[{}])", self.vertical()));
            }
            'N' if !in_class && !self.rest.starts_with(&['{', 'U']) => self.out.push_str(r"[^\n]"),
            'C' if self.options.never_backslash_c => return Err(PatternError::BackslashC),
            'C' if !in_class && !self.options.utf => self.out.push_str("(?s:.)"),
            'Z' if !in_class => {
                self.slow = true;
                self.out.push_str(r"(?=\n?\z)");
            }
            'K' | 'G' if !in_class => {
                self.slow = true;
                self.out.extend(['\\', *letter]);
            }
            'b' | 'B' if !in_class && self.options.utf && !unicode => {
                self.slow = true;
                self.out.push_str(if *letter == 'b' { WORD_BOUNDARY } else { NOT_WORD_BOUNDARY });
            }
            'A' | 'z' | 'b' | 'B' if !in_class => self.out.extend(['\\', *letter]),
            'k' if !in_class => self.named_reference()?,
            'g' if !in_class => self.group_reference()?,
            'p' | 'P' if self.options.utf => self.out.extend(['\\', *letter]),
            'p' | 'P' => self.property(*letter == 'P', in_class)?,
            'X' => return Err(PatternError::Unsupported("\\X")),
            c if c.is_ascii_alphanumeric() => {
                return Err(PatternError::Syntax(format!("unknown escape \\{c}")));
            }
            c => self.literal(*c),
        }
        Ok(())
    }

    /// `\Q…\E`
    fn quote(&mut self) {
        while let [c, rest @ ..] = self.rest {
            if *c == '\\' && rest.first() == Some(&'E') {
                self.rest = &rest[1..];
                return;
            }
            self.literal(*c);
            self.rest = rest;
        }
    }

    /// `\x`, `\xh`, `\xhh` or `\x{…}`. With `alt_bsux`, it needs two digits and is otherwise a literal `x`.
    fn hexadecimal(&mut self) -> Result<(), PatternError> {
        let digits = self.rest.iter().take(2).map_while(|c| c.to_digit(16)).count();
        match self.rest.first() {
            _ if self.options.alt_bsux => match digits {
                2 => self.number(2, 16)?,
                _ => self.literal('x'),
            },
            Some('{') => self.braced(16)?,
            _ => self.number(2, 16)?,
        }
        Ok(())
    }

    /// A code point in braces.
    fn braced(&mut self, radix: u32) -> Result<(), PatternError> {
        let bad = || PatternError::Syntax("expected a code point in braces".to_owned());
        let end = self.rest.iter().position(|c| *c == '}').ok_or_else(bad)?;
        let digits: String = self.rest.get(1..end).ok_or_else(bad)?.iter().collect();
        if self.rest.first() != Some(&'{') {
            return Err(bad());
        }
        let code = u32::from_str_radix(digits.trim(), radix).map_err(|_| bad())?;
        self.rest = &self.rest[end + 1..];
        self.code(code)
    }

    /// A code point of up to `max_digits` digits. Without digits it is 0.
    fn number(&mut self, max_digits: usize, radix: u32) -> Result<(), PatternError> {
        let mut code = 0;
        for _ in 0..max_digits {
            let Some(digit) = self.rest.first().and_then(|c| c.to_digit(radix)) else { break };
            code = code * radix + digit;
            self.rest = &self.rest[1..];
        }
        self.code(code)
    }

    /// `\1`: a back reference, or an octal escape if the pattern has fewer groups.
    fn digits(&mut self, first: char, in_class: bool) -> Result<(), PatternError> {
        let more = self.rest.iter().take_while(|c| c.is_ascii_digit()).count();
        let text: String = std::iter::once(&first).chain(&self.rest[..more]).collect();
        let number: u32 = text.parse().unwrap_or(u32::MAX);
        if !in_class && (number < 10 || number <= self.groups) {
            self.rest = &self.rest[more..];
            // Wrap it in a group, so that a following digit does not become part of the number.
            return self.back_reference(&format!("(?:\\{number})"));
        }
        let Some(mut code) = first.to_digit(8) else {
            return Err(PatternError::Syntax(format!("group {text} does not exist")));
        };
        for _ in 0..2 {
            let Some(digit) = self.rest.first().and_then(|c| c.to_digit(8)) else { break };
            code = code * 8 + digit;
            self.rest = &self.rest[1..];
        }
        self.code(code)
    }

    /// `\k<name>`, `\k'name'`, `\k{name}`
    fn named_reference(&mut self) -> Result<(), PatternError> {
        let close = match self.rest.first() {
            Some('<') => '>',
            Some('\'') => '\'',
            Some('{') => '}',
            _ => return Err(PatternError::Syntax("\\k without a name".to_owned())),
        };
        let name: String = self.rest[1..].iter().take_while(|c| **c != close).collect();
        self.rest = self.rest.get(name.chars().count() + 2..).unwrap_or_default();
        self.back_reference(&format!("\\k<{name}>"))
    }

    /// `\g1`, `\g{1}` or `\g{name}`. Relative references and recursion are not supported.
    fn group_reference(&mut self) -> Result<(), PatternError> {
        let (name, used): (String, usize) = match self.rest {
            ['{', rest @ ..] => {
                let name: String = rest.iter().take_while(|c| **c != '}').collect();
                let used = name.chars().count() + 2;
                (name, used)
            }
            ['<' | '\'', ..] => return Err(PatternError::Unsupported("recursion")),
            rest => {
                let name: String = rest.iter().take_while(|c| c.is_ascii_digit()).collect();
                let used = name.len();
                (name, used)
            }
        };
        self.rest = self.rest.get(used..).unwrap_or_default();
        match name.chars().next() {
            Some('-' | '+') => Err(PatternError::Unsupported("a relative back reference")),
            Some('0'..='9') => self.back_reference(&format!("(?:\\{name})")),
            Some(_) => self.back_reference(&format!("\\k<{name}>")),
            None => Err(PatternError::Syntax("\\g without a group".to_owned())),
        }
    }
}
