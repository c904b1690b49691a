//! Finds where matches start in linear time, even for patterns with lookaround.
//!
//! fancy-regex backtracks for lookaround and for `$` before a newline, so a few kilobytes of padding exceed its
//! step limit. Here a Thompson NFA scans the text once per lookaround to record where it matches, then once for the
//! whole pattern. It does not support groups or UTF-8. It treats a back reference as any text and an atomic group
//! as a plain group, so with those it finds only candidate matches.

use std::collections::HashMap;

use fancy_regex::{Assertion, Expr, LookAround};

use crate::translate::Options;
use crate::{TooManySteps, compile, parse_bytes};

/// The size limit of an automaton, in pattern nodes with repetitions expanded.
const MAX_PARTS: usize = 20_000;
/// The index of [`State::Matched`].
const MATCHED: usize = 0;

/// A pattern as an automaton.
pub(super) struct Scanner {
    states: Vec<State>,
    /// Each depends only on earlier passes. The last one is for the whole pattern.
    passes: Vec<Pass>,
    /// How many nodes match more here than in the pattern.
    widened: usize,
}

/// One pass over the text.
struct Pass {
    first: usize,
    direction: Direction,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    /// Finds where matches end.
    Forward,
    /// Finds where matches begin.
    Backward,
}

enum State {
    Matched,
    Byte { set: ByteSet, next: usize },
    Either(Vec<usize>),
    Anchor { holds: Anchor, next: usize },
    LookAround { pass: usize, wanted: bool, next: usize },
}

/// Tests a position, given the bytes before and after it.
type Anchor = fn(Option<&u8>, Option<&u8>) -> bool;

impl Scanner {
    /// `pattern` is in fancy-regex syntax. Returns `None` if it needs backtracking or is too large.
    pub(super) fn new(pattern: &str, options: Options) -> Option<Self> {
        let tree = parse_bytes(pattern, options)?;
        let scanner = Self { states: vec![State::Matched], passes: Vec::new(), widened: 0 };
        let mut builder = Builder { scanner, classes: HashMap::new(), parts_left: MAX_PARTS };
        builder.pass(&tree, Direction::Backward)?;
        Some(builder.scanner)
    }

    /// Whether every position that it finds is the start of a match.
    pub(super) fn is_exact(&self) -> bool {
        self.widened == 0
    }

    /// Finds where matches start, visiting at most `steps` states.
    pub(super) fn scan(&self, text: &[u8], mut steps: usize) -> Result<Starts, TooManySteps> {
        let mut results = Vec::with_capacity(self.passes.len());
        for pass in &self.passes {
            results.push(self.run(pass, text, &results, &mut steps)?);
        }
        Ok(Starts { at: results.pop().unwrap_or_default(), is_exact: self.is_exact() })
    }

    /// For each position, whether the automaton accepts there after starting at any position.
    fn run(
        &self,
        pass: &Pass,
        text: &[u8],
        earlier: &[Vec<bool>],
        steps: &mut usize,
    ) -> Result<Vec<bool>, TooManySteps> {
        let is_forward = pass.direction == Direction::Forward;
        let mut matched = vec![false; text.len() + 1];
        let mut entered_at = vec![usize::MAX; self.states.len()];
        let (mut current, mut following) = (Vec::new(), Vec::new());
        for passed in 0..=text.len() {
            let at = if is_forward { passed } else { text.len() - passed };
            let (before, after) = (text[..at].last(), text.get(at));
            let byte = if is_forward { after } else { before };
            current.push(pass.first);
            while let Some(state) = current.pop() {
                *steps = steps.checked_sub(1).ok_or(TooManySteps)?;
                if std::mem::replace(&mut entered_at[state], at) == at {
                    continue;
                }
                match &self.states[state] {
                    State::Matched => matched[at] = true,
                    State::Either(all) => current.extend(all),
                    State::Byte { set, next } if byte.is_some_and(|it| set.has(*it)) => {
                        following.push(*next);
                    }
                    State::Anchor { holds, next } if holds(before, after) => current.push(*next),
                    State::LookAround { pass, wanted, next } if earlier[*pass][at] == *wanted => {
                        current.push(*next);
                    }
                    _ => {}
                }
            }
            std::mem::swap(&mut current, &mut following);
        }
        Ok(matched)
    }
}

/// The positions of a text at which a match may begin.
#[derive(Debug)]
pub(super) struct Starts {
    at: Vec<bool>,
    /// Every position is the start of a real match.
    pub(super) is_exact: bool,
}

impl Starts {
    /// The positions at or after `from`.
    pub(super) fn after(&self, from: usize) -> impl Iterator<Item = usize> {
        (from..self.at.len()).filter(|at| self.at[*at])
    }
}

struct Builder {
    scanner: Scanner,
    /// Byte classes by their source text.
    classes: HashMap<String, ByteSet>,
    parts_left: usize,
}

impl Builder {
    /// Adds a pass, and returns its index.
    fn pass(&mut self, part: &Expr, direction: Direction) -> Option<usize> {
        let first = self.part(part, direction, MATCHED)?;
        self.scanner.passes.push(Pass { first, direction });
        Some(self.scanner.passes.len() - 1)
    }

    /// Adds the states that match `part` and continue at `next`. Returns the first of them.
    fn part(&mut self, part: &Expr, direction: Direction, next: usize) -> Option<usize> {
        self.parts_left = self.parts_left.checked_sub(1)?;
        let state = match part {
            Expr::Empty => return Some(next),
            Expr::Group(inner) => return self.part(inner, direction, next),
            Expr::AtomicGroup(inner) => {
                self.scanner.widened += 1;
                return self.part(inner, direction, next);
            }
            Expr::Backref { .. } => {
                self.scanner.widened += 1;
                let any = Expr::Any { newline: true, crlf: false };
                return self.at_most(None, &any, direction, next);
            }
            Expr::Concat(parts) => {
                let add = |next, part| self.part(part, direction, next);
                return match direction {
                    Direction::Forward => parts.iter().try_rfold(next, add),
                    Direction::Backward => parts.iter().try_fold(next, add),
                };
            }
            Expr::Repeat { child, lo, hi, .. } => {
                let more = if *hi == usize::MAX { None } else { Some(hi.checked_sub(*lo)?) };
                let rest = self.at_most(more, child, direction, next)?;
                return (0..*lo).try_fold(rest, |next, _| self.part(child, direction, next));
            }
            Expr::Alt(parts) => {
                let firsts = parts.iter().map(|part| self.part(part, direction, next));
                State::Either(firsts.collect::<Option<_>>()?)
            }
            Expr::Assertion(assertion) => State::Anchor { holds: anchor(*assertion)?, next },
            Expr::LookAround(inner, kind) => {
                let (direction, wanted) = match kind {
                    LookAround::LookAhead => (Direction::Backward, true),
                    LookAround::LookAheadNeg => (Direction::Backward, false),
                    LookAround::LookBehind => (Direction::Forward, true),
                    LookAround::LookBehindNeg => (Direction::Forward, false),
                };
                let widened = self.scanner.widened;
                let pass = self.pass(inner, direction)?;
                // Under a negation, an over-approximation would hide matches.
                if !wanted && self.scanner.widened > widened {
                    return None;
                }
                State::LookAround { pass, wanted, next }
            }
            _ => State::Byte { set: self.class(part)?, next },
        };
        Some(self.add(state))
    }

    /// Like [`Self::part`], for up to `times` repetitions, or any number if it is `None`.
    fn at_most(
        &mut self,
        times: Option<usize>,
        part: &Expr,
        direction: Direction,
        next: usize,
    ) -> Option<usize> {
        let Some(times) = times else {
            let again = self.add(State::Either(Vec::new()));
            let once = self.part(part, direction, again)?;
            self.scanner.states[again] = State::Either(vec![once, next]);
            return Some(again);
        };
        (0..times).try_fold(next, |rest, _| {
            let once = self.part(part, direction, rest)?;
            Some(self.add(State::Either(vec![once, next])))
        })
    }

    /// The bytes that `part` matches, if it matches exactly one byte.
    fn class(&mut self, part: &Expr) -> Option<ByteSet> {
        match part {
            Expr::LiteralBytes { bytes } if bytes.len() == 1 => {
                Some(ByteSet::of(|byte| byte == bytes[0]))
            }
            Expr::Literal { val, casei } => {
                let [own] = val.as_bytes() else { return None };
                Some(ByteSet::of(|byte| byte == *own || *casei && byte.eq_ignore_ascii_case(own)))
            }
            Expr::Any { .. } | Expr::Delegate { .. } => {
                let mut text = String::new();
                part.to_str(&mut text, 0);
                if let Some(known) = self.classes.get(&text) {
                    return Some(*known);
                }
                let class = compile(&text, Options::default(), 1).ok()?;
                let set = ByteSet::of(|byte| class.is_match(&[byte][..]).unwrap_or(false));
                self.classes.insert(text, set);
                Some(set)
            }
            _ => None,
        }
    }

    fn add(&mut self, state: State) -> usize {
        self.scanner.states.push(state);
        self.scanner.states.len() - 1
    }
}

fn anchor(assertion: Assertion) -> Option<Anchor> {
    fn is_word(byte: Option<&u8>) -> bool {
        byte.is_some_and(|it| it.is_ascii_alphanumeric() || *it == b'_')
    }
    Some(match assertion {
        Assertion::StartText => |before, _| before.is_none(),
        Assertion::EndText => |_, after| after.is_none(),
        Assertion::StartLine { crlf: false } => |before, _| matches!(before, None | Some(b'\n')),
        Assertion::EndLine { crlf: false } => |_, after| matches!(after, None | Some(b'\n')),
        Assertion::WordBoundary => |before, after| is_word(before) != is_word(after),
        Assertion::NotWordBoundary => |before, after| is_word(before) == is_word(after),
        _ => return None,
    })
}

#[derive(Clone, Copy)]
struct ByteSet([u64; 4]);

impl ByteSet {
    fn of(has: impl Fn(u8) -> bool) -> Self {
        let mut bits = [0; 4];
        for byte in (0..=u8::MAX).filter(|byte| has(*byte)) {
            bits[usize::from(byte / 64)] |= 1 << (byte % 64);
        }
        Self(bits)
    }

    fn has(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] & (1 << (byte % 64)) != 0
    }
}
