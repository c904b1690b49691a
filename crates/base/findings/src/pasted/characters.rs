//! Which characters count as pasted, their names and their replacements.

use std::fmt;

/// Both languages represent a byte that is not UTF-8 by this code point plus the byte.
const RAW_BYTE_BASE: u32 = 0xf700;

/// Whether a character is a space or tab, ASCII or not.
#[must_use]
pub fn is_blank(c: char) -> bool {
    c.is_whitespace() && !matches!(c, '\u{85}' | '\u{2028}' | '\u{2029}')
}

/// A pasted character. It is displayed as its name and code.
#[derive(Clone, Copy, Debug)]
pub(super) struct Character {
    code: u32,
    name: &'static str,
    pub(super) replacement: &'static str,
}

impl Character {
    pub(super) fn of(c: char) -> Option<Self> {
        // U+F791 to U+F7AD represent the Windows-1252 bytes for the same characters.
        let (name, replacement) = match c {
            _ if c.is_ascii() => return None,
            '\u{a0}' | '\u{2007}' | '\u{202f}' | '\u{f7a0}' => ("a no-break space", " "),
            _ if is_blank(c) => ("a Unicode space", " "),
            _ if c.is_whitespace() => ("a Unicode line break", "\n"),
            '\u{200b}' => ("a zero-width space", ""),
            '\u{feff}' => ("a byte order mark", ""),
            '\u{ad}' | '\u{f7ad}' => ("a soft hyphen", ""),
            '\u{61c}'
            | '\u{180e}'
            | '\u{200c}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' => ("an invisible character", ""),
            '\u{2018}'..='\u{201b}' | '\u{f791}' | '\u{f792}' => ("a curly quote", "'"),
            '\u{201c}'..='\u{201f}' | '\u{f793}' | '\u{f794}' => ("a curly quote", "\""),
            '\u{2032}' | '\u{2039}' | '\u{203a}' | '\u{ff07}' => ("a typographic quote", "'"),
            '\u{2033}' | '\u{ab}' | '\u{bb}' | '\u{ff02}' => ("a typographic quote", "\""),
            '\u{2013}' | '\u{f796}' => ("an en dash", "-"),
            '\u{2014}' | '\u{f797}' => ("an em dash", "-"),
            '\u{2212}' => ("a minus sign", "-"),
            '\u{2010}'..='\u{2015}' | '\u{fe58}' | '\u{fe63}' | '\u{ff0d}' => {
                ("a typographic dash", "-")
            }
            _ => return None,
        };
        Some(Self { code: c.into(), name, replacement })
    }

    /// Whether it can be part of the spelling of non-ASCII text: a joiner, as in Persian or an emoji, or a byte of a
    /// legacy encoding such as Shift JIS.
    pub(super) fn may_be_spelling(self) -> bool {
        matches!(self.code, 0x200c | 0x200d) || self.code & !0xff == RAW_BYTE_BASE
    }

    pub(super) fn is_quote(self) -> bool {
        matches!(self.replacement, "'" | "\"")
    }
}

impl fmt::Display for Character {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code.checked_sub(RAW_BYTE_BASE) {
            Some(byte @ ..=0xff) => write!(f, "{} (byte 0x{byte:02X} of Windows-1252)", self.name),
            _ => write!(f, "{} (U+{:04X})", self.name, self.code),
        }
    }
}
