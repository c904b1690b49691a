//! "Did you mean" suggestions: finds the known word that is closest to a misspelt one.

use sorting::Arrange as _;

/// A known word that the user may have intended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guess<'a> {
    pub word: &'a str,
    /// A single typo explains the difference, and no other known word is as close.
    pub is_certain: bool,
}

/// In a shorter word, a difference of one letter is too large to be certain.
const MIN_CERTAIN_LENGTH: usize = 4;
/// Time and memory of a comparison grow with the square of the length.
const MAX_LENGTH: usize = 128;

/// The candidate closest to `word`, if any is close: a third of its letters may differ. Case, and
/// whether words are joined by `-` or `_`, do not count.
pub fn guess<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<Guess<'a>> {
    let word = word.to_lowercase().replace('-', "_");
    let length = word.chars().count();
    if length > MAX_LENGTH {
        return None;
    }
    // `;vrrp_strict` is meant as a comment.
    let is_commented_out = word.starts_with(|c: char| c.is_ascii_punctuation());
    let allowed = (length / 3).clamp(1, 3);
    let letters = letters_of(&word);
    let mut close: Vec<(usize, &str)> = candidates
        .into_iter()
        .filter(|candidate| candidate.chars().count().abs_diff(length) <= allowed)
        // This runs for each line of a reloaded file, to mask its secrets. One edit removes and adds at most one
        // letter, which rules out nearly all candidates before the expensive comparison.
        .filter(|candidate| {
            let theirs = letters_of(candidate);
            (letters & !theirs).count_ones().max((theirs & !letters).count_ones()) as usize
                <= allowed
        })
        .map(|candidate| {
            let folded = candidate.to_lowercase().replace('-', "_");
            (strsim::damerau_levenshtein(&word, &folded), candidate)
        })
        .filter(|(distance, _)| *distance <= allowed)
        .collect();
    close.arrange_by_key(|(distance, _)| *distance);
    let (distance, word) = *close.first()?;
    let is_unique = close.iter().all(|it| it.0 > distance || it.1 == word);
    let is_typo =
        distance == 0 || distance == 1 && length >= MIN_CERTAIN_LENGTH && !is_commented_out;
    Some(Guess { word, is_certain: is_typo && is_unique })
}

/// Which of the letters `a` to `z` a word has, as bits.
fn letters_of(word: &str) -> u32 {
    let letters = word.bytes().filter(u8::is_ascii_alphabetic);
    letters.fold(0, |bits, letter| bits | 1 << (letter.to_ascii_lowercase() - b'a'))
}

/// The word of a [`guess`].
pub fn closest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    guess(word, candidates).map(|guess| guess.word)
}

/// Replaces letters of other alphabets with the Latin letters that they look like.
#[must_use]
pub fn replace_homoglyphs(word: &str) -> String {
    word.chars()
        .map(|c| match c {
            'а' => 'a',
            'А' => 'A',
            'е' | 'ё' => 'e',
            'Е' => 'E',
            'о' => 'o',
            'О' => 'O',
            'р' => 'p',
            'Р' => 'P',
            'с' => 'c',
            'С' => 'C',
            'у' => 'y',
            'х' => 'x',
            'Х' => 'X',
            'і' => 'i',
            'І' => 'I',
            'ѕ' => 's',
            'Ѕ' => 'S',
            'В' => 'B',
            'Н' => 'H',
            'К' => 'K',
            'М' => 'M',
            'Т' => 'T',
            'ο' => 'o',
            'α' => 'a',
            'ν' => 'v',
            '＿' => '_',
            other => other,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_of_the_letters_may_differ() {
        let known = ["balance", "bind", "default_backend"];
        assert_eq!(closest("blance", known), Some("balance"));
        assert_eq!(closest("Default-Backnd", known), Some("default_backend"));
        assert_eq!(closest("server", known), None);
        assert_eq!(closest("dexayzt_backend", known), Some("default_backend"));
    }

    #[test]
    fn only_a_single_typo_gives_a_certain_guess() {
        let known = ["src_conn_cnt", "src_conn_cur", "priority", "rr", "wrr"];
        let certain = |word| guess(word, known).map(|guess| guess.is_certain);
        assert_eq!(["prioritty", "Priority"].map(certain), [Some(true); 2]);
        assert_eq!(["priorittyy", "src_conn_cut", "rrr"].map(certain), [Some(false); 3]);
        assert_eq!([";priority", "-priority"].map(certain), [Some(false); 2]);
        assert_eq!(certain("server"), None);
    }

    #[test]
    fn homoglyphs_are_replaced_with_ascii() {
        assert_eq!(replace_homoglyphs("\u{440}\u{43e}rt\u{ff3f}1"), "port_1");
    }
}
