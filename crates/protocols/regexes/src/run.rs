//! Patterns that test a length, such as `.{2048,}` and `id=[^&]{4096}`. The engine tracks a match from every byte
//! at once. Above about 2,000 repetitions its cache overflows and a search takes tenths of a second, so this module
//! counts bytes instead.

use std::sync::LazyLock;

use fancy_regex::Regex;

use crate::{Expression, Pattern};

/// Matches patterns of this form: a literal, a byte class, and its minimum count.
static FORM: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let word = r"((?:[A-Za-z0-9/=&_-]|\\[?./])*)";
    let class = r"(\.|\\[dDsSwW]|\[\^?(?:[^\[\]\\^]|\\[dDsSwWrn?./-])+\])";
    Regex::new(&["^", word, class, r"\{([0-9]{3,})(?:,[0-9]*)?\}$"].concat()).ok()
});

/// A literal followed by many bytes of one class.
pub(crate) struct Run {
    word: Vec<u8>,
    caseless: bool,
    class: [bool; 256],
    min_count: usize,
}

impl Run {
    /// `None`: the pattern has another form.
    pub(crate) fn of(pattern: &Pattern) -> Option<Self> {
        if !pattern.text.ends_with('}') || pattern.options.iter().any(|it| it != "caseless") {
            return None;
        }
        let parts = FORM.as_ref()?.captures(pattern.text.as_str()).ok()??;
        let text = parts.get(2)?.as_str().to_owned();
        let options = pattern.options.clone();
        let class = Expression::new(&Pattern { text, options, ..Pattern::default() }).ok()?;
        Some(Self {
            word: parts.get(1)?.as_str().replace('\\', "").into_bytes(),
            caseless: !pattern.options.is_empty(),
            class: std::array::from_fn(|byte| class.matches(&[byte as u8]) == Ok(true)),
            min_count: parts
                .get(3)?
                .as_str()
                .parse::<usize>()
                .ok()
                .filter(|min_count| *min_count > 0)?,
        })
    }

    pub(crate) fn is_in(&self, text: &[u8]) -> bool {
        let mut length = 0;
        (self.word.len()..text.len()).rev().any(|at| {
            length = if self.class[usize::from(text[at])] { length + 1 } else { 0 };
            length >= self.min_count && self.is_word(&text[at - self.word.len()..at])
        })
    }

    fn is_word(&self, text: &[u8]) -> bool {
        if self.caseless { text.eq_ignore_ascii_case(&self.word) } else { text == self.word }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compiled(text: &str, caseless: bool) -> Expression {
        let options = if caseless { vec!["caseless".to_owned()] } else { Vec::new() };
        Expression::new(&Pattern { text: text.to_owned(), options, ..Pattern::default() }).unwrap()
    }

    #[test]
    fn counting_agrees_with_the_engine() {
        let around = ["", "id=", "ID=", "?", "&", "\n", "\naa", "é"];
        for pattern in [".{100,}", "id=[^&]{100}", r"\?\S{100,101}", "[A-Z]{100}"] {
            for expression in [false, true].map(|caseless| compiled(pattern, caseless)) {
                assert!(expression.run.is_some(), "{pattern}");
                for (before, after) in around.iter().flat_map(|a| around.map(|b| (a, b))) {
                    for length in [0, 98, 99, 100, 102] {
                        let text = format!("{before}{}{after}", "a".repeat(length));
                        let found = expression.find(text.as_bytes()).map(|at| at.is_some());
                        assert_eq!(expression.matches(text.as_bytes()), found, "{pattern} {text}");
                    }
                }
            }
        }
    }

    #[test]
    fn other_forms_are_left_to_the_engine() {
        for pattern in ["^.{100}", "a|.{100}", r"\.{100}", "[a][b]{100}", ".{100}$", r"\\d{100}"] {
            assert!(compiled(pattern, false).run.is_none(), "{pattern}");
        }
    }
}
