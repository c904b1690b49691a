//! Regular expressions: every pattern compiles or is rejected with a reason, and searching never
//! panics.
//!
//! Input: two option bits, the pattern's length, the pattern and the text.

use probe::regex::{Expression, Pattern, pattern_error};

const OPTIONS: [&str; 16] = [
    "caseless",
    "multiline",
    "dotall",
    "extended",
    "extended_more",
    "utf",
    "ucp",
    "firstline",
    "dollar_endonly",
    "ungreedy",
    "no_auto_capture",
    "allow_empty_class",
    "alt_bsux",
    "alt_circumflex",
    "match_unset_backref",
    "never_backslash_c",
];

pub fn run(data: &[u8]) {
    let Some((&[a, b, length], rest)) = data.split_first_chunk() else { return };
    let (pattern, text) = rest.split_at(rest.len().min(usize::from(length)));
    let bits = u16::from_be_bytes([a, b]);
    let on = |(bit, name): (usize, &&str)| (bits >> bit & 1 == 1).then(|| (*name).to_owned());
    let regex = Pattern {
        text: String::from_utf8_lossy(pattern).into_owned(),
        options: OPTIONS.iter().enumerate().filter_map(on).collect(),
        ..Pattern::default()
    };
    match Expression::new(&regex) {
        Err(reason) => {
            assert!(!reason.to_string().is_empty());
            assert_eq!(pattern_error(&regex), Some(reason.to_string()));
        }
        Ok(expression) => {
            if let Ok(Some(at)) = expression.find(text) {
                assert!(at <= text.len());
            }
            // A long text forces the fallback from backtracking to the scanner.
            if let Ok(expression) = Expression::for_requests(&regex) {
                let _ = expression.groups(&text.repeat(2048 / (text.len() + 1)), 0);
            }
        }
    }
}
