//! Regular expressions over bytes, for Keepalived's `url` blocks and HAProxy's rules.
//!
//! Both programs use PCRE2. `translate` rewrites PCRE2 syntax for fancy-regex, and [`objection`] identifies what
//! cannot be translated, so that a configuration check reports it. An [`Expression`] is compiled once and searches
//! without its own thread, lock or memory. Patterns without lookaround or back references, which are nearly all,
//! run in linear time on the `regex` crate's engine. The others backtrack. If that takes many steps, `scan` finds
//! the match in linear time. With back references or atomic groups it only finds candidates, and the search may be
//! aborted.
//!
//! An HTTP response is searched once it is complete. Keepalived searches each piece as it arrives, including the
//! headers if they arrive with the start of the body, so where `^` matches depends on the network. Standfast
//! searches the body first, then the headers and body together.
#![forbid(unsafe_code)]

mod outline;
mod run;
mod scan;
mod translate;

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;
use std::sync::OnceLock;

use fancy_regex::{BytesMode, Expr, RegexBuilder, RegexInput};
use serde::{Deserialize, Serialize};

pub use outline::{Literals, Outline};
use run::Run;
use scan::{Scanner, Starts};
use translate::{Options, Translated, translate};

/// An expression as it is written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pattern {
    /// In the language of PCRE2.
    pub text: String,
    /// Names of PCRE2's options, in small letters: `caseless`.
    pub options: Vec<String>,
    /// The match may begin here.
    pub min_offset: u64,
    /// The match must begin here at the latest.
    pub max_offset: Option<u64>,
}

/// So much of an answer is searched, in bytes; the rest is ignored (and a failure says so).
pub const SEARCHED: usize = 1024 * 1024;

/// Steps back that an expression may take in a short text, and on a thread of its own; PCRE2 has a
/// similar limit.
const STEPS: [usize; 2] = [100_000, 10_000_000];
/// Steps back in a text of a request, while others wait: before the [`Fallback`] is asked, and in that
/// (some hundredths of a second).
const STEPS_IN_REQUESTS: [usize; 2] = [2_000, 1_000_000];
/// So many candidates of the [`Scanner`] are tried one by one.
const CANDIDATES: usize = STEPS_IN_REQUESTS[1] / STEPS_IN_REQUESTS[0];
/// Steps of the [`Scanner`], which are several times cheaper.
const SCANNER_STEPS: usize = 20_000_000;
/// The greatest text, in bytes, that an expression which may take long is tried on without a thread
/// of its own.
const SHORT: usize = 2048;

/// Why an expression cannot be used, if it cannot: a syntax error, something that PCRE2 has and we
/// have not, an offset beyond [`SEARCHED`].
pub fn objection(pattern: &Pattern) -> Option<String> {
    Expression::new(pattern).err().map(|error| error.to_string())
}

/// An expression cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// PCRE2 would understand it.
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    /// `ucp` without `utf`: bytes would be letters of Latin-1.
    #[error("`ucp` needs `utf`")]
    LatinOne,
    /// `never_backslash_c` and `\C`.
    #[error("`never_backslash_c` forbids \\C")]
    BackslashC,
    /// A match would have to begin beyond what is searched.
    #[error("only the first {} bytes of a response are searched", SEARCHED)]
    Offset,
    /// Nobody understands it.
    #[error("{0}")]
    Syntax(String),
}

/// A compiled expression with its options.
pub struct Expression {
    /// If only `$` makes the pattern slow, this one takes it for the end of the text. That is right for all texts
    /// without a line end at their end.
    regex: fancy_regex::Regex,
    /// Then this one is for the other texts. It is compiled for the first of them: paths and fields are none.
    ended: Option<OnceLock<Option<fancy_regex::Regex>>>,
    /// There is such a `$`, and whether a text matches can be told without that one: see [`is_dollar_last`].
    is_dollar_last: bool,
    /// Made for the first text that takes too many steps.
    fallback: OnceLock<Box<Fallback>>,
    /// In the words of fancy-regex.
    pattern: String,
    options: Options,
    /// The whole subject must be searched by steps: it may take long.
    slow: bool,
    /// Steps back that a search may take.
    steps: usize,
    /// Others wait for the search: a long text gets no more steps than a short one.
    prompt: bool,
    /// Every text that matches begins with this.
    beginning: Box<[u8]>,
    /// If the pattern is such a one.
    run: Option<Box<Run>>,
    min_offset: usize,
    max_offset: Option<usize>,
}

/// What goes on with a search that has taken too many steps.
struct Fallback {
    scanner: Option<Scanner>,
    /// For requests: backtracks for longer, to find groups and what the scanner cannot.
    patient: Option<fancy_regex::Regex>,
}

impl fmt::Debug for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Expression").field(&self.pattern).finish()
    }
}

/// Places of a match and its groups in the text.
pub type Groups = Vec<Option<Range<usize>>>;

/// A search took too many steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a regular expression took too many steps")]
pub struct TooManySteps;

impl Expression {
    /// Compiles it.
    ///
    /// # Errors
    /// It cannot be used.
    pub fn new(pattern: &Pattern) -> Result<Self, Unusable> {
        Self::with_steps(pattern, STEPS[0])
    }

    /// Compiles it for texts of requests: long ones too are searched at once, and for a short time only.
    ///
    /// # Errors
    /// It cannot be used.
    pub fn for_requests(pattern: &Pattern) -> Result<Self, Unusable> {
        Ok(Self { prompt: true, ..Self::with_steps(pattern, STEPS_IN_REQUESTS[0])? })
    }

    fn with_steps(pattern: &Pattern, steps: usize) -> Result<Self, Unusable> {
        let options = Options::of(&pattern.options);
        if options.ucp && !options.utf {
            return Err(Unusable::LatinOne);
        }
        let offset = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
        let min_offset = offset(pattern.min_offset);
        if min_offset >= SEARCHED {
            return Err(Unusable::Offset);
        }
        let compile = |pattern: &str| {
            compile(pattern, options, steps).map_err(|error| Unusable::Syntax(complaint(&error)))
        };
        let max_offset = pattern.max_offset.map(offset);
        let Translated { pattern: translated, slow, dollar } = translate(&pattern.text, options)?;
        let only_dollar = dollar && !slow;
        let regex = match only_dollar {
            true => compile(&translate(&pattern.text, options.dollar_endonly())?.pattern)?,
            false => compile(&translated)?,
        };
        let condition = highest_condition(&translated, options);
        if condition >= regex.captures_len() {
            let group = format!("a condition refers to group {condition}, which does not exist");
            return Err(Unusable::Syntax(group));
        }
        Ok(Self {
            regex,
            ended: only_dollar.then(OnceLock::new),
            is_dollar_last: only_dollar && is_dollar_last(&pattern.text),
            fallback: OnceLock::new(),
            pattern: translated,
            options,
            slow: slow || dollar,
            steps,
            prompt: false,
            beginning: beginning(&pattern.text, options).into(),
            run: Run::of(pattern).map(Box::new),
            min_offset,
            max_offset,
        })
    }

    /// Where the first match begins, if there is one that begins within the offsets.
    ///
    /// # Errors
    /// It would take too long.
    pub fn find(&self, text: &[u8]) -> Result<Option<usize>, TooManySteps> {
        self.find_by(&self.engine(text), text)
    }

    /// Whether it matches somewhere.
    ///
    /// # Errors
    /// It would take too long.
    pub fn matches(&self, text: &[u8]) -> Result<bool, TooManySteps> {
        if !text.starts_with(&self.beginning) {
            return Ok(false);
        }
        if self.min_offset > 0 || self.max_offset.is_some() || self.options.firstline {
            return Ok(self.find(text)?.is_some());
        }
        if let Some(run) = &self.run {
            return Ok(run.is_in(text));
        }
        let text = &*self.readable(text);
        if self.is_dollar_last
            && let Some(line) = text.strip_suffix(b"\n")
        {
            let matches = |text: &[u8]| self.regex.is_match(text).map_err(|_| TooManySteps);
            return Ok(matches(line)? || matches(text)?);
        }
        self.engine(text).is_match(text).or_else(|_| Ok(self.find_again(text, 0)?.is_some()))
    }

    /// Where the first match at or after `from` begins, in a text for which the engine has given up.
    #[cold]
    fn find_again(&self, text: &[u8], from: usize) -> Result<Option<usize>, TooManySteps> {
        let from = match self.scan(text) {
            Ok(starts) => match self.candidate(text, &starts, from) {
                Some(at) if !starts.is_exact => at,
                found => return Ok(found),
            },
            Err(TooManySteps) => from,
        };
        let found = self.patient()?.find_from_pos(text, from).map_err(|_| TooManySteps)?;
        Ok(found.map(|found| found.start()))
    }

    /// The first of `starts` at or after `from` that a short search does not rule out.
    fn candidate(&self, text: &[u8], starts: &Starts, from: usize) -> Option<usize> {
        let mut tries = if starts.is_exact { 0..0 } else { 0..CANDIDATES };
        starts.after(from).find(|at| {
            let input = RegexInput::new(text).from_pos(*at).anchored(true);
            tries.next().is_none() || self.regex.is_match_input(input).unwrap_or(true)
        })
    }

    fn scan(&self, text: &[u8]) -> Result<Starts, TooManySteps> {
        self.fallback().scanner.as_ref().ok_or(TooManySteps)?.scan(text, SCANNER_STEPS)
    }

    fn patient(&self) -> Result<&fancy_regex::Regex, TooManySteps> {
        self.fallback().patient.as_ref().ok_or(TooManySteps)
    }

    fn fallback(&self) -> &Fallback {
        self.fallback.get_or_init(|| {
            let patient = || compile(&self.pattern, self.options, STEPS_IN_REQUESTS[1]).ok();
            Box::new(Fallback {
                scanner: Scanner::new(&self.pattern, self.options)
                    .filter(|it| it.is_exact() || self.prompt),
                patient: self.prompt.then(patient).flatten(),
            })
        })
    }

    /// What searches this text. The one with more steps, for long texts, is made for each
    /// search: fancy-regex keeps the stacks of all threads that ever searched, and those of a
    /// hostile text are tens of megabytes each.
    fn engine(&self, text: &[u8]) -> Cow<'_, fancy_regex::Regex> {
        let compile = |steps| compile(&self.pattern, self.options, steps).ok();
        let other = match &self.ended {
            _ if self.needs_thread(text) => compile(STEPS[1]).map(Cow::Owned),
            Some(ended) if text.ends_with(b"\n") => {
                ended.get_or_init(|| compile(self.steps)).as_ref().map(Cow::Borrowed)
            }
            _ => None,
        };
        other.unwrap_or(Cow::Borrowed(&self.regex))
    }

    fn find_by(
        &self,
        engine: &fancy_regex::Regex,
        text: &[u8],
    ) -> Result<Option<usize>, TooManySteps> {
        if self.min_offset > text.len() {
            return Ok(None);
        }
        let text = &*self.readable(text);
        let is_within = |byte: &&u8| self.options.utf && matches!(byte, 0x80..0xc0);
        let from = self.min_offset + text[self.min_offset..].iter().take_while(is_within).count();
        let found = match engine.find_from_pos(text, from) {
            Ok(found) => found.map(|found| found.start()),
            Err(_) => self.find_again(text, from)?,
        };
        let Some(at) = found else { return Ok(None) };
        let line = || text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
        let late =
            self.max_offset.is_some_and(|most| at > most) || self.options.firstline && at > line();
        Ok((!late).then_some(at))
    }

    /// Where the first match begins in an answer: in the body, or else anywhere. `head` bytes of
    /// the answer are headers. Without a body they are not searched, as in Keepalived: `OK` must not
    /// be found in the status line of an empty page.
    ///
    /// # Errors
    /// It would take too long.
    pub fn find_in_answer(
        &self,
        answer: &[u8],
        head: usize,
    ) -> Result<Option<usize>, TooManySteps> {
        let engine = self.engine(answer);
        match self.find_by(&engine, answer.get(head..).unwrap_or_default())? {
            None if (1..answer.len()).contains(&head) => self.find_by(&engine, answer),
            found => Ok(found),
        }
    }

    /// Where the first match at or after `from` stands, and the groups in it: the whole match first,
    /// `None` for a group that took no part.
    ///
    /// # Errors
    /// It would take too long.
    pub fn groups(&self, text: &[u8], from: usize) -> Result<Option<Groups>, TooManySteps> {
        self.search(text).groups(from)
    }

    /// For who wants several matches in one text.
    pub fn search<'a>(&'a self, text: &'a [u8]) -> Search<'a> {
        Search { expression: self, text: self.readable(text), starts: None }
    }

    /// With `utf` the engine steps by the length that the first byte of a character announces, also beyond the end.
    /// So each byte that is no part of a character becomes SUB, which keeps all places.
    fn readable<'a>(&self, text: &'a [u8]) -> Cow<'a, [u8]> {
        const SUB: u8 = 0x1a;
        if !self.options.utf || str::from_utf8(text).is_ok() {
            return Cow::Borrowed(text);
        }
        let parts = text.utf8_chunks();
        parts.flat_map(|it| it.valid().bytes().chain(it.invalid().iter().map(|_| SUB))).collect()
    }

    /// Whether this text is better searched on another thread.
    pub fn needs_thread(&self, text: &[u8]) -> bool {
        let is_linear = self.ended.is_some() && !text.ends_with(b"\n");
        self.slow && !self.prompt && text.len() > SHORT && !is_linear
    }
}

/// An expression at work on one text, which it scans once at most.
#[derive(Debug)]
pub struct Search<'a> {
    expression: &'a Expression,
    text: Cow<'a, [u8]>,
    starts: Option<Result<Starts, TooManySteps>>,
}

impl Search<'_> {
    /// See [`Expression::groups`].
    ///
    /// # Errors
    /// It would take too long.
    pub fn groups(&mut self, from: usize) -> Result<Option<Groups>, TooManySteps> {
        let (expression, text) = (self.expression, &*self.text);
        let found = expression.engine(text).captures_from_pos(text, from).or_else(|_| {
            let starts = self.starts.get_or_insert_with(|| expression.scan(text)).as_ref();
            let Some(from) = starts.map_or(Some(from), |it| expression.candidate(text, it, from))
            else {
                return Ok(None);
            };
            expression.patient()?.captures_from_pos(text, from).map_err(|_| TooManySteps)
        })?;
        Ok(found.map(|found| {
            (0..found.len())
                .map(|group| found.get(group).map(|group| group.start()..group.end()))
                .collect()
        }))
    }
}

/// Whether nothing follows `$`, and nothing else asks for the end. Then a text matches if it does so with or without
/// its last line end.
fn is_dollar_last(pattern: &str) -> bool {
    let before = pattern.trim_end_matches(')').strip_suffix('$');
    before.is_some_and(|it| !it.contains('$') && !it.contains(r"\z"))
}

/// What a match of `^/api/v[0-9]` begins with, and with it the text: `/api/v`.
fn beginning(pattern: &str, options: Options) -> Vec<u8> {
    let mut known = Vec::new();
    let as_written = !options.caseless && !options.multiline && !options.extended;
    let Some(pattern) = pattern.strip_prefix('^').filter(|rest| as_written && !rest.contains('|'))
    else {
        return known;
    };
    let mut rest = pattern.bytes();
    while let Some(byte) = rest.next() {
        match byte {
            b'\\' => match rest.next() {
                Some(escaped) if escaped.is_ascii_punctuation() => known.push(escaped),
                _ => break,
            },
            // The character before it may be missing.
            b'?' | b'*' | b'{' => {
                known.pop();
                break;
            }
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'/' | b'-' | b'_' | b':' => known.push(byte),
            _ => break,
        }
    }
    known
}

fn compile(
    pattern: &str,
    options: Options,
    steps: usize,
) -> Result<fancy_regex::Regex, fancy_regex::Error> {
    let mode = if options.utf { BytesMode::UnicodeBytes } else { BytesMode::Ascii };
    RegexBuilder::new(pattern)
        .bytes_mode(mode)
        .case_insensitive(options.caseless)
        .multi_line(options.multiline)
        .dot_matches_new_line(options.dotall)
        .ignore_whitespace(options.extended)
        .backtrack_limit(steps)
        .build()
}

/// The syntax tree of a translated pattern. `None`: it is invalid, or it matches characters instead of bytes.
fn parse_bytes(pattern: &str, options: Options) -> Option<Expr> {
    if options.utf {
        return None;
    }
    let flags = [
        (options.caseless, "(?i)"),
        (options.multiline, "(?m)"),
        (options.dotall, "(?s)"),
        (options.extended, "(?x)"),
    ];
    let flags: String = flags.iter().filter_map(|&(on, flag)| on.then_some(flag)).collect();
    // `parse_tree` would read `\xE9` as a character, not as a byte.
    Some(Expr::parse_tree_with_flags(&(flags + pattern), 0).ok()?.expr)
}

/// The highest group that a condition asks for: `(?(1)yes|no)`. fancy-regex panics in a search if there is no such
/// group, so it is asked how it has read the pattern.
fn highest_condition(pattern: &str, options: Options) -> usize {
    if !pattern.contains("?(") {
        return 0;
    }
    let setting = if options.extended { "(?x)" } else { "" };
    let Ok(tree) = Expr::parse_tree(&format!("{setting}{pattern}")) else { return 0 };
    let (mut highest, mut left) = (0, vec![&tree.expr]);
    while let Some(part) = left.pop() {
        if let Expr::BackrefExistsCondition { group, .. } = part {
            highest = highest.max(*group);
        }
        left.extend(part.children_iter());
    }
    highest
}

/// What is wrong, in one line. The parser of the crate below fancy-regex draws a picture, whose last
/// line says it.
fn complaint(error: &fancy_regex::Error) -> String {
    let mut text = error.to_string();
    if let fancy_regex::Error::CompileError(inner) = error
        && let fancy_regex::CompileError::InnerError(inner) = &**inner
        && let Some(syntax) = inner.syntax_error()
    {
        text = syntax.to_string();
    }
    let line = text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or(&text);
    line.trim_start_matches("error: ").to_owned()
}

#[cfg(test)]
mod tests;
