//! What the syntax of a pattern shows without compiling it. Parsing costs a small fraction of the time and memory of an
//! engine, which matters for lists with thousands of patterns.

use fancy_regex::Expr;

use crate::translate::{Options, translate};
use crate::{Pattern, parse_bytes};

/// A pattern with at most this many parts, with its repetitions written out, is far below the engine's size limit.
const MAX_PARTS: usize = 5_000;

/// Distinct, non-empty byte strings in ASCII lower case.
pub type Literals = Vec<Box<[u8]>>;

/// Properties of a pattern. The default claims nothing.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outline {
    /// The pattern certainly compiles. If this is false, only compiling it can tell.
    pub is_valid: bool,
    /// A matching text contains one literal of each of these sets, ignoring case.
    pub required: Vec<Literals>,
}

impl Outline {
    /// Examines a pattern.
    pub fn of(pattern: &Pattern) -> Self {
        // Where `$` matches affects neither property.
        let options = Options::of(&pattern.options).dollar_endonly();
        let Ok(translated) = translate(&pattern.text, options) else { return Self::default() };
        let Some(tree) = parse_bytes(&translated.pattern, options) else { return Self::default() };
        let is_plain = !translated.slow && !options.ucp && pattern.min_offset == 0;
        Self { is_valid: is_plain && parts(&tree).is_some(), required: required(&tree) }
    }
}

/// The size of a pattern. `None`: it is large, or has a part that the engine may refuse.
fn parts(part: &Expr) -> Option<usize> {
    let inner = match part {
        Expr::Empty | Expr::Any { .. } | Expr::Assertion(_) => 0,
        Expr::Literal { val, .. } => val.is_ascii().then_some(val.len())?,
        Expr::LiteralBytes { bytes } => bytes.len(),
        Expr::Concat(all) | Expr::Alt(all) => all.iter().map(parts).sum::<Option<_>>()?,
        Expr::Group(inner) => parts(inner)?,
        Expr::Repeat { child, lo, hi, .. } if lo <= hi => {
            let copies = if *hi == usize::MAX { *lo } else { *hi };
            parts(child)?.checked_mul(copies.max(1))?
        }
        Expr::Delegate { inner, .. } => {
            let mut parser = regex_syntax::ParserBuilder::new().unicode(false).utf8(false).build();
            parser.parse(inner).ok().map(|_| inner.len())?
        }
        _ => return None,
    };
    (inner < MAX_PARTS).then(|| inner + 1)
}

/// See [`Outline::required`].
fn required(part: &Expr) -> Vec<Literals> {
    let mut found = Required::default();
    found.visit(part);
    found.end_literal();
    found.sets
}

#[derive(Default)]
struct Required {
    sets: Vec<Literals>,
    /// The literal bytes that directly precede the next part.
    literal: Vec<u8>,
}

impl Required {
    fn visit(&mut self, part: &Expr) {
        match part {
            Expr::Literal { val, .. } if val.is_ascii() => self.literal.extend(val.bytes()),
            Expr::LiteralBytes { bytes } => self.literal.extend(bytes),
            Expr::Concat(all) => all.iter().for_each(|part| self.visit(part)),
            Expr::Group(inner) => self.visit(inner),
            Expr::AtomicGroup(inner) => self.visit(inner),
            // These consume no input.
            Expr::Empty | Expr::Assertion(_) | Expr::LookAround(..) => {}
            Expr::Repeat { child, lo: 1.., hi: 1.., .. } => {
                self.visit(child);
                self.end_literal();
            }
            Expr::Alt(all) => {
                self.end_literal();
                self.sets.extend(one_of(all));
            }
            _ => self.end_literal(),
        }
    }

    fn end_literal(&mut self) {
        if !self.literal.is_empty() {
            self.sets.push(vec![self.literal.to_ascii_lowercase().into()]);
            self.literal.clear();
        }
    }
}

/// The longest literals of each alternative. `None`: an alternative requires none.
fn one_of(alternatives: &[Expr]) -> Option<Literals> {
    let shortest = |literals: &Literals| literals.iter().map(|it| it.len()).min();
    let mut all = Vec::new();
    for alternative in alternatives {
        all.extend(required(alternative).into_iter().max_by_key(shortest)?);
    }
    all.sort_unstable();
    all.dedup();
    Some(all)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;
    use crate::Expression;

    fn pattern(text: &str, caseless: bool) -> Pattern {
        let options = if caseless { vec!["caseless".to_owned()] } else { Vec::new() };
        Pattern { text: text.to_owned(), options, ..Pattern::default() }
    }

    #[test]
    fn literals_are_found_in_groups_and_alternatives() {
        let outline = Outline::of(&pattern(r"^/(Api)\.v\d+/(?:get|put.x)s?$", false));
        let set = |all: &[&str]| all.iter().map(|it| it.as_bytes().into()).collect::<Literals>();
        let required = vec![set(&["/api.v"]), set(&["/"]), set(&["get", "put"])];
        assert_eq!(outline, Outline { is_valid: true, required });
        assert!(Outline::of(&pattern("a|b*", false)).required.is_empty());
    }

    #[test]
    fn patterns_that_do_not_compile_are_not_valid() {
        for text in ["a(", "[z-a]", "(a{1000}){1000}", r"(?<=a+)\2", r"\x{100}", "(?(3)a)"] {
            assert!(Expression::for_requests(&pattern(text, false)).is_err(), "{text}");
            assert!(!Outline::of(&pattern(text, false)).is_valid, "{text}");
        }
    }

    const PIECES: &[&str] = &[
        "a", "a", "b", "b", "B", "ab", ".", "|", "(", ")", "(?:", "(a|b)", "(ab)", "(?i)", "(?x)",
        " ", "*", "+", "?", "{2}", "{0}", "{2,1}", "{1,2}", "^", "$", r"\b", r"\xe9", "é", "[ab]",
        "[b-a]", r"[^\xe9]", r"[\d-a]", r"\w", "(?=a)", "(?<!b)", "(?>a|ab)", r"\1", r"\K", r"\n",
        "(?<n>a)",
    ];

    proptest! {
        #![proptest_config(Config { cases: 3000, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn an_outline_agrees_with_the_engine(
            pieces in prop::collection::vec(prop::sample::select(PIECES), 1..7),
            texts in prop::collection::vec(prop::collection::vec(prop::sample::select(&b"aabbAB \n\xe9\xc9"[..]), 0..7), 20),
            caseless: bool,
        ) {
            let pattern = pattern(&pieces.concat(), caseless);
            let outline = Outline::of(&pattern);
            let Ok(expression) = Expression::for_requests(&pattern) else {
                prop_assert!(!outline.is_valid);
                return Ok(());
            };
            for text in texts.iter().filter(|text| expression.matches(text) == Ok(true)) {
                let text = text.to_ascii_lowercase();
                let occurs = |literal: &[u8]| text.windows(literal.len()).any(|it| it == literal);
                prop_assert!(outline.required.iter().all(|set| set.iter().any(|it| occurs(it))));
            }
        }
    }
}
