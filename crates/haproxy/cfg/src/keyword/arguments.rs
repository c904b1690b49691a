//! Reads the arguments of a keyword in order, as words, numbers, times or sizes.

use std::ops::RangeInclusive;
use std::time::Duration;

use findings::source::Span;

use crate::diagnostics::{Finding, HaproxyLevel, Usage};
use crate::syntax::lexer::Word;
use crate::syntax::reader::Prefix;

/// An error that invalidates a line.
pub(crate) type Fault = Box<Finding>;

/// The maximum time: 2³¹−1 milliseconds.
const MAX_TIME: u64 = 2_147_483_647;

/// The arguments of a keyword.
pub(crate) struct Args<'l> {
    /// The keyword, for messages.
    pub(crate) keyword: String,
    /// The location of the keyword.
    pub(crate) span: Span,
    /// `no`, `default`
    pub(crate) prefix: Prefix,
    /// Findings that do not invalidate the line.
    pub(crate) warnings: Vec<Finding>,
    /// The text in parentheses after the keyword, as in `set-var(txn.a)`.
    pub(crate) inside: Option<Word>,
    words: &'l [Word],
    at: usize,
}

impl<'l> Args<'l> {
    pub(crate) fn new(keyword: &str, span: Span, words: &'l [Word], prefix: Prefix) -> Self {
        let (keyword, warnings) = (keyword.to_owned(), Vec::new());
        Self { keyword, span, prefix, warnings, inside: None, words, at: 0 }
    }

    /// Assigns the remaining arguments to another keyword on the same line.
    pub(crate) fn start_keyword(&mut self, keyword: &str, span: Span) {
        keyword.clone_into(&mut self.keyword);
        self.span = span;
    }

    /// Whether the keyword has neither a `no` nor a `default` prefix.
    pub(crate) fn on(&self) -> bool {
        self.prefix == Prefix::None
    }

    /// Returns the next word without consuming it.
    pub(crate) fn peek(&self) -> Option<&'l str> {
        self.words.get(self.at).map(|word| word.text.as_str())
    }

    /// Consumes the next word.
    pub(crate) fn word(&mut self) -> Option<&'l Word> {
        let word = self.words.get(self.at)?;
        self.at += 1;
        Some(word)
    }

    /// Consumes the next word if it equals `text`.
    pub(crate) fn flag(&mut self, text: &str) -> bool {
        let found = self.peek() == Some(text);
        self.at += usize::from(found);
        found
    }

    /// Consumes the next word. A missing or empty word is an error.
    pub(crate) fn need(&mut self, what: &str) -> Result<&'l Word, Fault> {
        match self.words.get(self.at) {
            Some(word) if !word.text.is_empty() => {
                self.at += 1;
                Ok(word)
            }
            _ => Err(self.missing(what)),
        }
    }

    /// Like [`Self::need`], but returns the word's text.
    pub(crate) fn text(&mut self, what: &str) -> Result<String, Fault> {
        self.need(what).map(|word| word.text.clone())
    }

    /// Consumes all remaining words.
    pub(crate) fn rest(&mut self) -> &'l [Word] {
        let rest = &self.words[self.at..];
        self.at = self.words.len();
        rest
    }

    /// Consumes the next word of a list that extends to the end of the line. As in HAProxy, an
    /// empty word ends the line.
    pub(crate) fn word_of_list(&mut self) -> Option<&'l Word> {
        let word = self.word()?;
        if !word.text.is_empty() {
            return Some(word);
        }
        self.rest();
        let message = "the rest of the line after an empty argument is ignored";
        // HAProxy 2.6 has no such warning, so `zero-warning` must not count it.
        let finding = Finding::warning(Usage::Arguments, message).class(HaproxyLevel::Notice);
        self.warnings.push(finding.at(word.span, "").help("check for an unset variable"));
        None
    }

    /// Whether [`Self::word_of_list`] would return another word. That word is not consumed.
    pub(crate) fn has_more(&mut self) -> bool {
        match self.peek() {
            Some("") => self.word_of_list().is_some(),
            next => next.is_some(),
        }
    }

    /// Whether the remaining words include `if` or `unless`.
    pub(crate) fn has_condition(&self) -> bool {
        self.words[self.at..].iter().any(|word| matches!(word.text.as_str(), "if" | "unless"))
    }

    /// Consumes all words that [`Self::word_of_list`] would return.
    pub(crate) fn list(&mut self) -> &'l [Word] {
        let rest = &self.words[self.at..];
        &rest[..std::iter::from_fn(|| self.word_of_list()).count()]
    }

    /// Consumes the words before the first one that is in `ends`.
    pub(crate) fn until(&mut self, ends: &[&str]) -> &'l [Word] {
        let rest = &self.words[self.at..];
        let length =
            rest.iter().position(|word| ends.contains(&word.text.as_str())).unwrap_or(rest.len());
        self.at += length;
        &rest[..length]
    }

    /// Parses one of the `known` words.
    pub(crate) fn choice<T: Copy>(&mut self, known: &[(&str, T)]) -> Result<T, Fault> {
        let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        let word = self.need(&format!("one of {}", crate::keyword::listed(&names)))?;
        match known.iter().find(|(name, _)| *name == word.text) {
            Some((_, value)) => Ok(*value),
            None => {
                let message = format!(
                    "'{}' only supports {} (got '{}')",
                    self.keyword,
                    crate::keyword::listed(&names),
                    word.text
                );
                Err(Box::new(crate::keyword::similar(message, word, names)))
            }
        }
    }

    /// Parses an integer in `range`.
    pub(crate) fn number<T>(&mut self, range: RangeInclusive<T>) -> Result<T, Fault>
    where
        T: std::str::FromStr + PartialOrd + std::fmt::Display,
    {
        let word = self.need("an integer argument")?;
        // HAProxy ignores whatever follows the digits.
        let end = word.text.find(|character: char| !character.is_ascii_digit());
        let (digits, rest) = word.text.split_at(end.unwrap_or(word.text.len()));
        let text = if word.text.starts_with('$') {
            Some(("0", "variables are expanded only inside double quotes"))
        } else if !digits.is_empty() && rest.starts_with(|it: char| it.is_ascii_alphabetic()) {
            Some((digits, "this number takes no unit"))
        } else if !digits.is_empty() && !rest.is_empty() {
            Some((digits, "characters after the number are ignored"))
        } else {
            None
        };
        if let Some((number, why)) = text {
            self.read_as(word, number, why);
        }
        match text.map_or(&*word.text, |(number, _)| number).parse::<T>() {
            Ok(number) if range.contains(&number) => Ok(number),
            Ok(_) => {
                let message = format!(
                    "'{}' value must be between {} and {} (was {})",
                    self.keyword,
                    range.start(),
                    range.end(),
                    word.text
                );
                Err(Box::new(bad(word, message).naming(digits)))
            }
            Err(_) => {
                let message =
                    format!("'{}' expects an integer argument (got '{}')", self.keyword, word.text);
                Err(Box::new(bad(word, message).naming(digits)))
            }
        }
    }

    /// Parses a limit. As in HAProxy, a negative number means 0, and a number above `max` means `max`.
    pub(crate) fn amount(&mut self, max: u64) -> Result<u64, Fault> {
        self.amount_or(0, max)
    }

    /// Like [`Self::amount`], but a negative number means `negative`.
    pub(crate) fn amount_or(&mut self, negative: u64, max: u64) -> Result<u64, Fault> {
        let at = self.at;
        let written = self.number(i128::MIN..=i128::MAX)?;
        let amount = match written {
            ..0 => negative,
            _ => u64::try_from(written).unwrap_or(max).min(max),
        };
        if i128::from(amount) != written {
            self.read_as(&self.words[at], amount, "the value is out of range for this keyword");
        }
        Ok(amount)
    }

    /// Consumes the next word if it is empty, as an unset variable is, and warns that it is read as
    /// `value`. Such a word has already been removed from the end of a line, so a missing word
    /// counts as empty.
    pub(crate) fn take_empty(&mut self, value: &str) -> bool {
        if self.peek().is_some_and(|text| !text.is_empty()) {
            return false;
        }
        let span = self.word().map_or(self.span, |word| word.span);
        self.read_as(&Word::synthetic("", span), value, "check for an unset variable");
        true
    }

    /// Warns that a word is read as `value`. HAProxy has no such warning, so `zero-warning` must not count it.
    fn read_as(&mut self, word: &Word, value: impl std::fmt::Display, why: &'static str) {
        let message = format!("'{}' : '{}' is read as {value}", self.keyword, word.text);
        let finding = Finding::warning(Usage::Value, message).class(HaproxyLevel::Notice);
        self.warnings.push(finding.at(word.span, "").help(why));
    }

    /// Parses one of the `known` numbers.
    pub(crate) fn number_among(&mut self, known: &[u16]) -> Result<u16, Fault> {
        let at = self.at;
        let number = self.number(0..=u16::MAX)?;
        if known.contains(&number) {
            return Ok(number);
        }
        let known: Vec<String> = known.iter().map(u16::to_string).collect();
        let known = crate::keyword::listed(&known.iter().map(String::as_str).collect::<Vec<_>>());
        let message = format!("'{}' only supports {known} (got '{number}')", self.keyword);
        Err(Box::new(bad(&self.words[at], message).naming(known).naming(number.to_string())))
    }

    /// Parses a time whose default unit is milliseconds.
    pub(crate) fn time(&mut self) -> Result<Duration, Fault> {
        self.time_in(1_000)
    }

    /// Parses a time whose default unit is seconds.
    pub(crate) fn seconds(&mut self) -> Result<Duration, Fault> {
        self.time_in(1_000_000)
    }

    /// Parses a time for which 0 means disabled.
    pub(crate) fn time_or_never(&mut self) -> Result<Option<Duration>, Fault> {
        self.time().map(|time| (!time.is_zero()).then_some(time))
    }

    fn time_in(&mut self, unit: u64) -> Result<Duration, Fault> {
        let word = self.need("an integer value (in milliseconds), or one with a unit")?;
        let invalid = |message: String| bad(word, message);
        let (time, rest) = time(&word.text, unit).map_err(|character| {
            invalid(match character {
                Some(it) => format!("unexpected character '{it}' in '{}'", self.keyword),
                None => format!(
                    "timer overflow in argument '{}' to '{}' (maximum value is 2147483647 ms or ~24.8 days)",
                    word.text, self.keyword
                ),
            })
        })?;
        if let Some(character) = rest.chars().next() {
            let message = format!(
                "unexpected character '{character}' after the timer value '{}', only (us=microseconds,\
                 ms=milliseconds,s=seconds,m=minutes,h=hours,d=days) are supported",
                word.text
            );
            self.warnings.push(Finding::warning(Usage::Value, message).at(word.span, ""));
        }
        Ok(time)
    }

    /// Parses a size in bytes: `16k`, `1m`, `1g`.
    pub(crate) fn size(&mut self) -> Result<usize, Fault> {
        let word = self.need("a size")?;
        // As with other numbers, HAProxy ignores the statement terminators of other languages.
        let text = word.text.trim_end_matches([';', ',']);
        if let Some(size) = text.strip_suffix(['b', 'B']).and_then(size) {
            self.read_as(word, size, "write a size as 16384 or 16k");
            return Ok(size);
        }
        size(text).ok_or_else(|| {
            bad(
                word,
                format!(
                    "'{}' expects a size such as 16384 or 16k (got '{}')",
                    self.keyword, word.text
                ),
            )
        })
    }

    /// Fails if arguments remain. `usage` returns the usage text.
    pub(crate) fn end(&self, usage: impl FnOnce() -> String) -> Result<(), Fault> {
        let Some(word) = self.words.get(self.at) else { return Ok(()) };
        let text = &word.text;
        let message = format!("'{}' cannot handle unexpected argument '{text}'", self.keyword);
        let finding = Finding::error(Usage::Arguments, message).at(word.span, "");
        Err(Box::new(match usage().as_str() {
            "" => finding.help("it takes no argument"),
            usage if usage.starts_with('(') => {
                finding.help(format!("usage: {}{usage}", self.keyword))
            }
            usage => finding.help(format!("usage: {} {usage}", self.keyword)),
        }))
    }

    /// The error for a missing argument.
    pub(crate) fn missing(&self, what: &str) -> Fault {
        let message = format!("'{}' expects {what}", self.keyword);
        Box::new(Finding::error(Usage::Arguments, message).at(self.span, "").naming(what))
    }
}

/// The warning for anything that is accepted but has no effect. `what` is logged, so it must not contain free text
/// from the file.
pub(crate) fn no_effect(what: &str, span: Span) -> Finding {
    Finding::warning(Usage::NotActedOn, format!("'{what}' has no effect here")).at(span, "")
}

/// The error for a restriction of access, or a security level, that would have no effect.
pub(crate) fn unenforced(what: &str, span: Span, why: &str) -> Fault {
    let message = format!("'{what}' cannot be enforced: {why}");
    Box::new(Finding::error(Usage::Unenforced, message).at(span, ""))
}

/// The error for a feature that Standfast lacks, and without which the line would mean something else.
pub(crate) fn unsupported(what: &str, span: Span, why: &str) -> Fault {
    Box::new(Finding::error(Usage::Unsupported, format!("'{what}': {why}")).at(span, ""))
}

/// The error for an invalid value.
pub(crate) fn bad(word: &Word, message: impl Into<String>) -> Fault {
    Box::new(Finding::error(Usage::Value, message).at(word.span, ""))
}

/// Like [`bad`], for a word that is a name, such as an address. Logs quote it.
pub(crate) fn bad_name(word: &Word, message: impl Into<String>) -> Fault {
    Box::new(bad(word, message).naming(&word.text))
}

/// Parses a time, and returns it with the remaining text. The error is the invalid character, or `None` on overflow.
fn time(text: &str, default: u64) -> Result<(Duration, &str), Option<char>> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, rest) = text.split_at(digits);
    if digits == 0 {
        return Err(text.chars().next());
    }
    let (unit, rest) = [
        ("us", 1),
        ("ms", 1_000),
        ("s", 1_000_000),
        ("m", 60_000_000),
        ("h", 3_600_000_000),
        ("d", 86_400_000_000),
    ]
    .into_iter()
    .find_map(|(name, unit)| rest.strip_prefix(name).map(|rest| (unit, rest)))
    .unwrap_or((default, rest));
    if rest.len() == text.len() - digits && !rest.is_empty() {
        return Err(rest.chars().next());
    }
    let micros = number.parse::<u64>().map_err(|_| None)?.checked_mul(unit).ok_or(None)?;
    // As in HAProxy, round up to the keyword's unit: `500us` is not 0.
    let micros = micros.checked_next_multiple_of(default).ok_or(None)?;
    // The maximum counts the keyword's unit, so keywords in seconds allow longer times.
    if micros / default > MAX_TIME { Err(None) } else { Ok((Duration::from_micros(micros), rest)) }
}

/// Parses a size. `k`, `m` and `g` are powers of 1024.
pub(crate) fn size(text: &str) -> Option<usize> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let shift = match unit {
        "" => 0,
        "k" | "K" => 10,
        "m" | "M" => 20,
        "g" | "G" => 30,
        _ => return None,
    };
    number.parse::<usize>().ok()?.checked_mul(1 << shift)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_are_parsed_with_their_units() {
        assert_eq!(time("3", 1_000), Ok((Duration::from_millis(3), "")));
        assert_eq!(time("3", 1_000_000), Ok((Duration::from_secs(3), "")));
        assert_eq!(time("15min", 1_000), Ok((Duration::from_secs(900), "in")));
        assert_eq!(time("1d", 1_000), Ok((Duration::from_secs(86400), "")));
        assert_eq!(time("3x", 1_000), Err(Some('x')));
        assert_eq!(time("x", 1_000), Err(Some('x')));
        assert_eq!(time("25d", 1_000), Err(None));
        assert_eq!(time("365d", 1_000_000), Ok((Duration::from_secs(31_536_000), "")));
        assert_eq!(time("99999999999999999999", 1_000), Err(None));
        assert_eq!(
            (size("16k"), size("1G"), size("x"), size("1kb")),
            (Some(16384), Some(1 << 30), None, None)
        );
    }
}
