//! Regular expressions over bytes, for Keepalived's `url` blocks and HAProxy's rules.
//!
//! Both programs use PCRE2. `translate` rewrites PCRE2 syntax for fancy-regex, and [`pattern_error`] identifies what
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

/// The source of an expression, with its options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pattern {
    /// In PCRE2 syntax.
    pub text: String,
    /// PCRE2 option names in lower case, such as `caseless`.
    pub options: Vec<String>,
    /// The earliest offset at which a match may start.
    pub min_offset: u64,
    /// The latest offset at which a match may start.
    pub max_offset: Option<u64>,
}

/// How many bytes of a response are searched. The rest is ignored, and a failed check mentions that.
pub const MAX_SEARCHED: usize = 1024 * 1024;

/// The backtracking limits for a short text, and for a search on its own thread. PCRE2 has a similar limit.
const STEPS: [usize; 2] = [100_000, 10_000_000];
/// The backtracking limits for request data, where a search blocks other requests: before the [`Fallback`], and in it
/// (some hundredths of a second).
const REQUEST_STEPS: [usize; 2] = [2_000, 1_000_000];
/// How many of the [`Scanner`]'s candidates are verified individually.
const CANDIDATES: usize = REQUEST_STEPS[1] / REQUEST_STEPS[0];
/// The step limit of the [`Scanner`], whose steps are several times cheaper.
const SCANNER_STEPS: usize = 20_000_000;
/// The longest text, in bytes, that a backtracking expression searches without its own thread.
const MAX_INLINE_TEXT: usize = 2048;

/// Why a pattern is invalid, if it is: a syntax error, an unsupported PCRE2 feature, or an offset beyond [`MAX_SEARCHED`].
pub fn pattern_error(pattern: &Pattern) -> Option<String> {
    Expression::new(pattern).err().map(|error| error.to_string())
}

/// Why a pattern cannot be compiled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The pattern uses an unsupported PCRE2 feature.
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    /// `ucp` without `utf`, which would treat bytes as Latin-1 characters.
    #[error("`ucp` needs `utf`")]
    LatinOne,
    /// `never_backslash_c` and `\C`.
    #[error("`never_backslash_c` forbids \\C")]
    BackslashC,
    /// The minimum offset lies beyond the searched part.
    #[error("only the first {} bytes of a response are searched", MAX_SEARCHED)]
    Offset,
    /// The pattern has a syntax error.
    #[error("{0}")]
    Syntax(String),
}

/// A compiled expression with its options.
pub struct Expression {
    /// If only `$` needs backtracking, this engine treats it as the end of the text. That is correct for all texts
    /// without a trailing newline.
    regex: fancy_regex::Regex,
    /// In that case, the engine for texts with a trailing newline. It is compiled on first use, because paths and
    /// headers have none.
    newline_regex: Option<OnceLock<Option<fancy_regex::Regex>>>,
    /// There is such a `$`, but [`Self::matches`] does not need the second engine: see [`is_dollar_last`].
    is_dollar_last: bool,
    /// Built for the first text that exceeds the step limit.
    fallback: OnceLock<Box<Fallback>>,
    /// In fancy-regex syntax.
    pattern: String,
    options: Options,
    /// The pattern needs backtracking, so a search may be slow.
    slow: bool,
    /// The backtracking limit of a search.
    steps: usize,
    /// A search blocks other requests, so a long text gets no more steps than a short one.
    is_for_requests: bool,
    /// Every matching text starts with this.
    literal_prefix: Box<[u8]>,
    /// Set if the pattern only tests a length.
    run: Option<Box<Run>>,
    min_offset: usize,
    max_offset: Option<usize>,
}

/// The engines that continue a search that has exceeded its step limit.
struct Fallback {
    scanner: Option<Scanner>,
    /// For requests: has a higher backtracking limit, to find groups and what the scanner cannot.
    high_limit_regex: Option<fancy_regex::Regex>,
}

impl fmt::Debug for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Expression").field(&self.pattern).finish()
    }
}

/// The ranges of a match and its groups in the text.
pub type Groups = Vec<Option<Range<usize>>>;

/// A search took too many steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a regular expression took too many steps")]
pub struct TooManySteps;

impl Expression {
    /// Compiles a pattern.
    pub fn new(pattern: &Pattern) -> Result<Self, PatternError> {
        Self::with_steps(pattern, STEPS[0])
    }

    /// Compiles a pattern for request data. Even long texts are searched on the calling thread, with a low step limit.
    pub fn for_requests(pattern: &Pattern) -> Result<Self, PatternError> {
        Ok(Self { is_for_requests: true, ..Self::with_steps(pattern, REQUEST_STEPS[0])? })
    }

    fn with_steps(pattern: &Pattern, steps: usize) -> Result<Self, PatternError> {
        let options = Options::of(&pattern.options);
        if options.ucp && !options.utf {
            return Err(PatternError::LatinOne);
        }
        let offset = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
        let min_offset = offset(pattern.min_offset);
        if min_offset >= MAX_SEARCHED {
            return Err(PatternError::Offset);
        }
        let compile = |pattern: &str| {
            compile(pattern, options, steps)
                .map_err(|error| PatternError::Syntax(error_message(&error)))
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
            return Err(PatternError::Syntax(group));
        }
        Ok(Self {
            regex,
            newline_regex: only_dollar.then(OnceLock::new),
            is_dollar_last: only_dollar && is_dollar_last(&pattern.text),
            fallback: OnceLock::new(),
            pattern: translated,
            options,
            slow: slow || dollar,
            steps,
            is_for_requests: false,
            literal_prefix: literal_prefix(&pattern.text, options).into(),
            run: Run::of(pattern).map(Box::new),
            min_offset,
            max_offset,
        })
    }

    /// The start of the first match within the offsets, if any.
    pub fn find(&self, text: &[u8]) -> Result<Option<usize>, TooManySteps> {
        self.find_by(&self.engine(text), text)
    }

    /// Whether the expression matches anywhere in the text.
    pub fn matches(&self, text: &[u8]) -> Result<bool, TooManySteps> {
        if !text.starts_with(&self.literal_prefix) {
            return Ok(false);
        }
        if self.min_offset > 0 || self.max_offset.is_some() || self.options.firstline {
            return Ok(self.find(text)?.is_some());
        }
        if let Some(run) = &self.run {
            return Ok(run.is_in(text));
        }
        let text = &*self.sanitized(text);
        if self.is_dollar_last
            && let Some(line) = text.strip_suffix(b"\n")
        {
            let matches = |text: &[u8]| self.regex.is_match(text).map_err(|_| TooManySteps);
            return Ok(matches(line)? || matches(text)?);
        }
        self.engine(text)
            .is_match(text)
            .or_else(|_| Ok(self.find_with_fallback(text, 0)?.is_some()))
    }

    /// The start of the first match at or after `from`, in a text on which the engine has exceeded its limit.
    #[cold]
    fn find_with_fallback(&self, text: &[u8], from: usize) -> Result<Option<usize>, TooManySteps> {
        let from = match self.scan(text) {
            Ok(starts) => match self.candidate(text, &starts, from) {
                Some(at) if !starts.is_exact => at,
                found => return Ok(found),
            },
            Err(TooManySteps) => from,
        };
        let found = self.high_limit_regex()?.find_from_pos(text, from).map_err(|_| TooManySteps)?;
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

    fn high_limit_regex(&self) -> Result<&fancy_regex::Regex, TooManySteps> {
        self.fallback().high_limit_regex.as_ref().ok_or(TooManySteps)
    }

    fn fallback(&self) -> &Fallback {
        self.fallback.get_or_init(|| {
            let high_limit_regex = || compile(&self.pattern, self.options, REQUEST_STEPS[1]).ok();
            Box::new(Fallback {
                scanner: Scanner::new(&self.pattern, self.options)
                    .filter(|it| it.is_exact() || self.is_for_requests),
                high_limit_regex: self.is_for_requests.then(high_limit_regex).flatten(),
            })
        })
    }

    /// The engine for this text. The one for long texts is compiled for each search, because fancy-regex keeps the
    /// stack of every thread that has used it, and a hostile text grows each to tens of megabytes.
    fn engine(&self, text: &[u8]) -> Cow<'_, fancy_regex::Regex> {
        let compile = |steps| compile(&self.pattern, self.options, steps).ok();
        let other = match &self.newline_regex {
            _ if self.needs_thread(text) => compile(STEPS[1]).map(Cow::Owned),
            Some(newline_regex) if text.ends_with(b"\n") => {
                newline_regex.get_or_init(|| compile(self.steps)).as_ref().map(Cow::Borrowed)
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
        let text = &*self.sanitized(text);
        let is_continuation = |byte: &&u8| self.options.utf && matches!(byte, 0x80..0xc0);
        let from =
            self.min_offset + text[self.min_offset..].iter().take_while(is_continuation).count();
        let found = match engine.find_from_pos(text, from) {
            Ok(found) => found.map(|found| found.start()),
            Err(_) => self.find_with_fallback(text, from)?,
        };
        let Some(at) = found else { return Ok(None) };
        let line = || text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
        let late =
            self.max_offset.is_some_and(|max| at > max) || self.options.firstline && at > line();
        Ok((!late).then_some(at))
    }

    /// The start of the first match in a response's body, or else in the whole response. The first `head` bytes are
    /// headers. As in Keepalived, they are not searched without a body: `OK` must not match the status line of an empty
    /// page.
    pub fn find_in_response(
        &self,
        response: &[u8],
        head: usize,
    ) -> Result<Option<usize>, TooManySteps> {
        let engine = self.engine(response);
        match self.find_by(&engine, response.get(head..).unwrap_or_default())? {
            None if (1..response.len()).contains(&head) => self.find_by(&engine, response),
            found => Ok(found),
        }
    }

    /// The ranges of the first match at or after `from` and of its groups. The whole match comes first; a group that
    /// did not participate is `None`.
    pub fn groups(&self, text: &[u8], from: usize) -> Result<Option<Groups>, TooManySteps> {
        self.search(text).groups(from)
    }

    /// Prepares a search for several matches in one text.
    pub fn search<'a>(&'a self, text: &'a [u8]) -> Search<'a> {
        Search { expression: self, text: self.sanitized(text), starts: None }
    }

    /// With `utf`, the engine advances by the length in a character's first byte, even past the end. Each invalid byte
    /// is therefore replaced by SUB, which preserves all offsets.
    fn sanitized<'a>(&self, text: &'a [u8]) -> Cow<'a, [u8]> {
        const SUB: u8 = 0x1a;
        if !self.options.utf || str::from_utf8(text).is_ok() {
            return Cow::Borrowed(text);
        }
        let parts = text.utf8_chunks();
        parts.flat_map(|it| it.valid().bytes().chain(it.invalid().iter().map(|_| SUB))).collect()
    }

    /// Whether this text should be searched on another thread.
    pub fn needs_thread(&self, text: &[u8]) -> bool {
        let is_linear = self.newline_regex.is_some() && !text.ends_with(b"\n");
        self.slow && !self.is_for_requests && text.len() > MAX_INLINE_TEXT && !is_linear
    }
}

/// A search in one text, which is scanned at most once.
#[derive(Debug)]
pub struct Search<'a> {
    expression: &'a Expression,
    text: Cow<'a, [u8]>,
    starts: Option<Result<Starts, TooManySteps>>,
}

impl Search<'_> {
    /// See [`Expression::groups`].
    pub fn groups(&mut self, from: usize) -> Result<Option<Groups>, TooManySteps> {
        let (expression, text) = (self.expression, &*self.text);
        let found = expression.engine(text).captures_from_pos(text, from).or_else(|_| {
            let starts = self.starts.get_or_insert_with(|| expression.scan(text)).as_ref();
            let Some(from) = starts.map_or(Some(from), |it| expression.candidate(text, it, from))
            else {
                return Ok(None);
            };
            expression.high_limit_regex()?.captures_from_pos(text, from).map_err(|_| TooManySteps)
        })?;
        Ok(found.map(|found| {
            (0..found.len())
                .map(|group| found.get(group).map(|group| group.start()..group.end()))
                .collect()
        }))
    }
}

/// Whether `$` ends the pattern and nothing else matches the end. If so, a text matches if it does with or without its
/// trailing newline.
fn is_dollar_last(pattern: &str) -> bool {
    let before = pattern.trim_end_matches(')').strip_suffix('$');
    before.is_some_and(|it| !it.contains('$') && !it.contains(r"\z"))
}

/// The literal prefix of every matching text: `/api/v` for `^/api/v[0-9]`.
fn literal_prefix(pattern: &str, options: Options) -> Vec<u8> {
    let mut prefix = Vec::new();
    let as_written = !options.caseless && !options.multiline && !options.extended;
    let Some(pattern) = pattern.strip_prefix('^').filter(|rest| as_written && !rest.contains('|'))
    else {
        return prefix;
    };
    let mut rest = pattern.bytes();
    while let Some(byte) = rest.next() {
        match byte {
            b'\\' => match rest.next() {
                Some(escaped) if escaped.is_ascii_punctuation() => prefix.push(escaped),
                _ => break,
            },
            // The preceding character is optional.
            b'?' | b'*' | b'{' => {
                prefix.pop();
                break;
            }
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'/' | b'-' | b'_' | b':' => {
                prefix.push(byte);
            }
            _ => break,
        }
    }
    prefix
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

/// The highest group that a condition such as `(?(1)yes|no)` refers to. fancy-regex panics during a search if that
/// group does not exist, so this inspects its parse tree.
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

/// The error as one line. The underlying parser prints a diagram, whose last line is the message.
fn error_message(error: &fancy_regex::Error) -> String {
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
