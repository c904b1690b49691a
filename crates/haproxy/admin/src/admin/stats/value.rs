//! Values of the statistics, and how each output writes them.

use std::fmt::{self, Write as _};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// The object has no such value: an empty cell.
    None,
    Number(i64),
    Text(String),
}

pub(super) fn of(number: impl Into<i64>) -> Value {
    Value::Number(number.into())
}

pub(super) fn some(number: Option<u32>) -> Value {
    number.map_or(Value::None, of)
}

/// A limit, for which 0 means that there is none.
pub(super) fn positive(number: u32) -> Value {
    some((number > 0).then_some(number))
}

pub(super) fn count(number: u64) -> Value {
    Value::Number(i64::try_from(number).unwrap_or(i64::MAX))
}

pub(super) fn number(counter: &AtomicU64) -> Value {
    count(counter.load(Relaxed))
}

/// The total less these parts.
pub(super) fn remainder(total: &AtomicU64, parts: &[AtomicU64]) -> Value {
    count(total.load(Relaxed).saturating_sub(parts.iter().map(|it| it.load(Relaxed)).sum()))
}

pub(super) fn gauge(atomic: &AtomicU32) -> Value {
    of(atomic.load(Relaxed))
}

/// Text, which may come from a server: it cannot control a terminal or start another line.
pub(super) fn text(text: &str) -> Value {
    Value::Text(sys::terminal::one_line(text))
}

impl Value {
    /// As a cell of CSV: quoted where it must be. A text that a spreadsheet would run as a formula starts with `'`.
    pub(super) fn csv(&self, out: &mut String) {
        match self {
            Self::Text(text) => {
                let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']);
                let mark = if is_formula { "'" } else { "" };
                match text.contains(['"', ',']) {
                    true => out.extend(["\"", mark, &text.replace('"', "\"\""), "\""]),
                    false => out.extend([mark, text]),
                }
            }
            Self::Number(number) => {
                // Writing to a string cannot fail.
                let _ = write!(out, "{number}");
            }
            Self::None => {}
        }
    }

    /// As a value of JSON.
    pub(super) fn json(&self) -> serde_json::Value {
        match self {
            Self::None => serde_json::Value::Null,
            Self::Number(number) => (*number).into(),
            Self::Text(text) => text.as_str().into(),
        }
    }
}

/// Formats the value without quoting.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => Ok(()),
            Self::Number(number) => number.fmt(f),
            Self::Text(text) => text.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_cell_is_neither_a_formula_nor_a_command() {
        for (value, expected) in [
            (text("=1+1"), "'=1+1"),
            (text("+1"), "'+1"),
            (text("-ERR"), "'-ERR"),
            (text("\t@A1"), "' @A1"),
            (text("\r=F(\"a\",1)"), r#""' =F(""a"",1)""#),
            (text("a\x1b[2J\u{9b}\u{202e}\nb=1"), "a [2J   b=1"),
            (of(-1), "-1"),
        ] {
            let mut cell = String::new();
            value.csv(&mut cell);
            assert_eq!(cell, expected);
        }
    }
}
