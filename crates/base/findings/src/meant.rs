//! "Did you mean" suggestions: finds the known word that is closest to a misspelt one.

use sorting::Arrange as _;

/// What somebody may have wanted to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guess<'a> {
    /// One of the known words.
    pub word: &'a str,
    /// One slip of the hand explains it, and no other known word is as close.
    pub is_certain: bool,
}

/// In a shorter word, one letter says too much.
const LONG_ENOUGH: usize = 4;
/// Time and memory of a comparison grow with the square of the length.
const LONGEST: usize = 128;

/// The candidate closest to `word`, if any is close: a third of its letters may differ. Case, and
/// whether words are joined by `-` or `_`, do not count.
pub fn guess<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<Guess<'a>> {
    let word = word.to_lowercase().replace('-', "_");
    let length = word.chars().count();
    if length > LONGEST {
        return None;
    }
    // `;vrrp_strict` is meant as a comment.
    let is_switched_off = word.starts_with(|c: char| c.is_ascii_punctuation());
    let allowed = (length / 3).clamp(1, 3);
    let letters = letters_of(&word);
    let mut close: Vec<(usize, &str)> = candidates
        .into_iter()
        .filter(|candidate| candidate.chars().count().abs_diff(length) <= allowed)
        // Each line of a reloaded file comes here, to have its secrets masked. A slip takes one letter at most, and
        // brings one at most: that rules out nearly all candidates before the comparison, which is dear.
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
    let is_alone = close.iter().all(|it| it.0 > distance || it.1 == word);
    let is_slip = distance == 0 || distance == 1 && length >= LONG_ENOUGH && !is_switched_off;
    Some(Guess { word, is_certain: is_slip && is_alone })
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

/// Letters of other alphabets that look like Latin ones, replaced by these.
#[must_use]
pub fn ascii_twin(word: &str) -> String {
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
    fn one_slip_of_the_hand_is_certain_and_more_is_a_guess() {
        let known = ["src_conn_cnt", "src_conn_cur", "priority", "rr", "wrr"];
        let certain = |word| guess(word, known).map(|guess| guess.is_certain);
        assert_eq!(["prioritty", "Priority"].map(certain), [Some(true); 2]);
        assert_eq!(["priorittyy", "src_conn_cut", "rrr"].map(certain), [Some(false); 3]);
        assert_eq!([";priority", "-priority"].map(certain), [Some(false); 2]);
        assert_eq!(certain("server"), None);
    }

    #[test]
    fn foreign_letters_are_seen_through() {
        assert_eq!(ascii_twin("\u{440}\u{43e}rt\u{ff3f}1"), "port_1");
    }
}
