//! Compares two lists of configuration lines. `standfast plan` and `standfast check --pair` both use it.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

pub use haproxy_cfg::outline::Line;

/// Lines by the setting or rule list that they belong to. The order between groups has no effect.
pub type Groups<'a> = BTreeMap<&'a str, Vec<&'a Line>>;

/// One way in which two lists differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference<'a> {
    /// Only the first list has this line.
    Removed(&'a Line),
    /// Only the second list has this line, at this index.
    Added(&'a Line, usize),
    /// The first line is replaced by the second.
    Changed(&'a Line, &'a Line),
    /// Both lists have both lines. Where the first list has the first line, the second list has the second.
    Reordered(&'a Line, &'a Line),
}

impl<'a> Difference<'a> {
    /// The line in the first list and the line in the second.
    pub fn lines(self) -> [Option<&'a Line>; 2] {
        match self {
            Self::Removed(old) => [Some(old), None],
            Self::Added(new, _) => [None, Some(new)],
            Self::Changed(old, new) | Self::Reordered(old, new) => [Some(old), Some(new)],
        }
    }
}

/// The groups that differ, each with its lines on both sides.
pub fn unequal<'a, 'g>(
    old: &'g Groups<'a>,
    new: &'g Groups<'a>,
) -> impl Iterator<Item = (&'a str, &'g [&'a Line], &'g [&'a Line])> {
    let keys = old.keys().chain(new.keys().filter(|it| !old.contains_key(*it)));
    let lines = |groups: &'g Groups<'a>, key| groups.get(key).map_or(&[][..], Vec::as_slice);
    keys.map(move |key| (*key, lines(old, *key), lines(new, *key))).filter(|(_, a, b)| a != b)
}

/// The differences between two lists. A removed line and an added line in the same position count as one change. Only
/// the first change of order is reported. The cost is linear.
pub fn differences<'a>(
    old: &[&'a Line],
    new: &[&'a Line],
    is_ordered: bool,
) -> Vec<Difference<'a>> {
    let ([kept_old, removed], [kept_new, added]) =
        (split(old, new, Line::content), split(new, old, Line::content));
    // The position of a line that only one list has: the number of common lines before it.
    let position = |rank: usize, index: usize| if is_ordered { index - rank } else { 0 };
    let mut added = added.into_iter().enumerate().peekable();
    let mut all = Vec::new();
    for (rank, index) in removed.into_iter().enumerate() {
        let here = position(rank, index);
        while let Some((_, at)) = added.next_if(|(rank, at)| position(*rank, *at) < here) {
            all.push(Difference::Added(new[at], at));
        }
        all.push(match added.next_if(|(rank, at)| position(*rank, *at) == here) {
            Some((_, at)) => Difference::Changed(old[index], new[at]),
            None => Difference::Removed(old[index]),
        });
    }
    all.extend(added.map(|(_, at)| Difference::Added(new[at], at)));
    let mut kept = kept_old.into_iter().zip(kept_new).map(|(a, b)| (old[a], new[b]));
    all.extend(kept.find(|(a, b)| is_ordered && a != b).map(|(a, b)| Difference::Reordered(a, b)));
    all
}

/// The first change of order among the lines that both lists have, as identified by `identity`.
pub(crate) fn reordered<'a>(
    old: &[&'a Line],
    new: &[&'a Line],
    identity: impl Fn(&'a Line) -> &'a str + Copy,
) -> Option<Difference<'a>> {
    let ([kept_old, _], [kept_new, _]) = (split(old, new, identity), split(new, old, identity));
    let mut kept = kept_old.into_iter().zip(kept_new).map(|(a, b)| (old[a], new[b]));
    kept.find(|(a, b)| identity(a) != identity(b)).map(|(a, b)| Difference::Reordered(a, b))
}

/// The indexes of the lines that `other` has too, and those of the rest. A line may appear several times.
fn split<'a, K: Eq + Hash>(
    lines: &[&'a Line],
    other: &[&'a Line],
    identity: impl Fn(&'a Line) -> K,
) -> [Vec<usize>; 2] {
    let mut left: HashMap<K, usize> = HashMap::new();
    for line in other {
        *left.entry(identity(line)).or_default() += 1;
    }
    let is_common = |index: &usize| {
        let count = left.get_mut(&identity(lines[*index])).filter(|count| **count > 0);
        count.map(|count| *count -= 1).is_some()
    };
    let (common, rest) = (0..lines.len()).partition(is_common);
    [common, rest]
}

#[cfg(test)]
mod tests {
    use findings::source::Span;

    use super::*;

    /// Each letter is a line.
    fn compared(old: &str, new: &str, is_ordered: bool) -> String {
        let lines = |text: &str| -> Vec<Line> {
            text.chars().map(|it| Line::new(it.into(), None, Span::NOWHERE)).collect()
        };
        let (old, new) = (lines(old), lines(new));
        let (old, new): (Vec<_>, Vec<_>) = (old.iter().collect(), new.iter().collect());
        let shown = differences(&old, &new, is_ordered).into_iter().map(|it| match it {
            Difference::Removed(line) => format!("-{}", line.text),
            Difference::Added(line, index) => format!("+{}{index}", line.text),
            Difference::Changed(old, new) => format!("{}>{}", old.text, new.text),
            Difference::Reordered(old, new) => format!("{}^{}", old.text, new.text),
        });
        shown.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn lines_are_paired_by_their_position() {
        for (old, new, expected) in [
            ("abc", "abc", ""),
            ("abc", "axc", "b>x"),
            ("abc", "xac", "+x0 -b"),
            ("abc", "axyc", "b>x +y2"),
            ("aab", "ab", "-a"),
            ("abc", "acb", "b^c"),
            ("abc", "cxa", "b>x a^c"),
        ] {
            assert_eq!(compared(old, new, true), expected, "{old} {new}");
        }
        assert_eq!(compared("abc", "xca", false), "b>x");
    }
}
