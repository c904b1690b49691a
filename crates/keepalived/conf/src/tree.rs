//! The syntax tree: the structure of the text, before keywords are interpreted.
//!
//! ```text
//! vrrp_instance VI_1 {          Item { keyword, args: [VI_1], block: Some }
//!     virtual_ipaddress {           Item { keyword, args: [], block: Some }
//!         10.0.0.1/24 dev eth0          Item { keyword: 10.0.0.1/24, args: [dev, eth0] }
//!     }
//! }
//! ```
//!
//! Every token keeps its span, so that findings can point at it.

use std::fmt;

use findings::source::Span;
use smol_str::SmolStr;

/// A word of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The word as Keepalived sees it: expanded, without its quotes and escapes.
    /// Nearly all words are short enough to be stored inline.
    pub text: SmolStr,
    /// The word as it is written, quotes included.
    pub span: Span,
    /// Whether it was written in double quotes.
    pub quoted: bool,
}

impl Token {
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl std::ops::Deref for Token {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

/// The words after a keyword. Most keywords have a single one, which needs no allocation.
#[derive(Clone, Debug)]
pub enum Words {
    None,
    One(Token),
    Many(Box<[Token]>),
}

impl std::ops::Deref for Words {
    type Target = [Token];

    fn deref(&self) -> &[Token] {
        match self {
            Self::None => &[],
            Self::One(word) => std::slice::from_ref(word),
            Self::Many(words) => words,
        }
    }
}

impl<'a> IntoIterator for &'a Words {
    type Item = &'a Token;
    type IntoIter = std::slice::Iter<'a, Token>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl PartialEq for Words {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Words {}

/// The words after a keyword when split as a command, or the span of an unclosed quote.
pub(crate) type Script = Result<Vec<Token>, Span>;

/// A line with its words, and the block that it opens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The first word.
    pub keyword: Token,
    /// The words after it, braces excluded.
    pub args: Words,
    pub block: Option<Box<Block>>,
    /// From the first word to the last one.
    pub line_span: Span,
    /// The words when split as a command, if the line has quotes or backslashes.
    pub(crate) script: Option<Box<Script>>,
}

// A large file has hundreds of thousands of them.
#[cfg(target_pointer_width = "64")]
const _: () = assert!(size_of::<Token>() == 48 && size_of::<Item>() == 128);

impl Item {
    /// The argument at `index`, from 0.
    #[must_use]
    pub fn arg(&self, index: usize) -> Option<&Token> {
        self.args.get(index)
    }

    /// The items of the block; none when there is no block.
    #[must_use]
    pub fn items(&self) -> &[Item] {
        self.block.as_ref().map_or(&[], |block| &block.items)
    }

    /// All words, the keyword first.
    pub fn words(&self) -> impl Iterator<Item = &Token> {
        std::iter::once(&self.keyword).chain(&self.args)
    }

    /// The words after the keyword, split as a command: `'…'` and `"…"` group words and may adjoin other text, and
    /// backslash escapes apply. The first word is the command, which is split the same way again before it is run.
    ///
    /// # Errors
    /// The span of an unclosed quote.
    pub fn script_args(&self) -> Result<&[Token], Span> {
        match self.script.as_deref() {
            None => Ok(&self.args),
            Some(Ok(words)) => Ok(words),
            Some(Err(quote)) => Err(*quote),
        }
    }

    /// The empty span after the last word, for pointing at something missing.
    #[must_use]
    pub fn end(&self) -> Span {
        let last = self.args.last().unwrap_or(&self.keyword).span;
        Span { start: last.end, ..last }
    }
}

/// A pair of braces and its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The opening brace.
    pub open: Span,
    /// The closing brace; `None` when the text ended before it.
    pub close: Option<Span>,
    /// The lines between them.
    pub items: Box<[Item]>,
}

/// A whole configuration.
///
/// Its `Display` writes one item per line. Loading that text gives the same tree, except for spans, provided that no
/// word contains a backslash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    /// The root level.
    pub items: Vec<Item>,
}

impl Tree {
    /// The `vrrp_instance` block of that name.
    #[must_use]
    pub fn instance(&self, name: &str) -> Option<&Item> {
        self.items.iter().find(|item| {
            item.keyword.as_str() == "vrrp_instance"
                && item.arg(0).is_some_and(|word| word.as_str() == name)
        })
    }
}

impl fmt::Display for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_items(f, &self.items, 0)
    }
}

fn write_items(f: &mut fmt::Formatter<'_>, items: &[Item], depth: usize) -> fmt::Result {
    for item in items {
        write!(f, "{:1$}", "", depth * 4)?;
        write_word(f, &item.keyword)?;
        for arg in &item.args {
            f.write_str(" ")?;
            write_word(f, arg)?;
        }
        match &item.block {
            None => f.write_str("\n")?,
            Some(block) => {
                f.write_str(" {\n")?;
                write_items(f, &block.items, depth + 1)?;
                writeln!(f, "{:1$}}}", "", depth * 4)?;
            }
        }
    }
    Ok(())
}

fn write_word(f: &mut fmt::Formatter<'_>, word: &Token) -> fmt::Result {
    let special = |c: char| {
        matches!(c, '{' | '}' | '#' | '!' | '$' | '@' | '~' | '\u{feff}') || c.is_whitespace()
    };
    let directive = word.text.starts_with("include");
    if word.quoted || directive || word.text.is_empty() || word.text.contains(special) {
        write!(f, "\"{}\"", word.text)
    } else {
        f.write_str(&word.text)
    }
}
