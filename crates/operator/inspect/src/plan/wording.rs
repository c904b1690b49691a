//! Describes differences between configuration lines, for both languages.

use diagnose::lines::Difference;
use diagnose::sections::{GroupDifference, first_word};

use super::Change;

/// The length in characters from which texts are shortened.
const MAX_CHARS: usize = 160;
/// The maximum number of names or examples in one line.
const MAX_EXAMPLES: usize = 3;

/// The change for a difference in the lines of `subject`. `keyword`: how these lines start, without any value.
pub(super) fn change(subject: &str, keyword: &str, found: &GroupDifference<'_>) -> Change {
    let line = if keyword.is_empty() { "a line".to_owned() } else { format!("`{keyword}`") };
    let change = match found.difference {
        Difference::Removed(_) => Change::removed(subject, line + " is removed"),
        Difference::Added(..) => Change::added(subject, line + " is new"),
        Difference::Changed(..) => Change::changed(subject, line + " changes"),
        Difference::Reordered(..) => Change::changed(subject, line + " moves"),
    };
    let [_, new] = found.difference.lines();
    Change { span: new.map(|it| it.span), ..change.with_terminal_text(with_values(found)) }
}

fn with_values(found: &GroupDifference<'_>) -> String {
    let GroupDifference { key, sizes, is_ordered, difference } = *found;
    match difference {
        Difference::Removed(line) => format!("`{}` is removed", shortened(&line.text)),
        Difference::Added(line, index) => {
            let mut what = format!("`{}` is new", shortened(&line.text));
            if is_ordered && sizes[0] > 0 && sizes[1] > 1 {
                what += &format!(", at position {} of {}", index + 1, sizes[1]);
            }
            what
        }
        Difference::Changed(old, new) if old.text == new.text => {
            format!("`{}`: the hidden value changes", shortened(&new.text))
        }
        Difference::Changed(old, new) => {
            let value = |text| arguments(key, text).filter(|_| sizes == [1, 1]);
            match value(&old.text).zip(value(&new.text)) {
                Some((old, new)) => {
                    let [old, new] = around_difference(old, new);
                    let colon = if matches!(first_word(key), "server" | "bind") { ":" } else { "" };
                    format!("{key}{colon} {old} → {new}")
                }
                None => {
                    let [old, new] = around_difference(&old.text, &new.text);
                    format!("`{old}` → `{new}`")
                }
            }
        }
        Difference::Reordered(old, new) => {
            let (old, new) = (shortened(&old.text), shortened(&new.text));
            format!("the order changes: `{new}` now comes before `{old}`")
        }
    }
}

fn arguments<'t>(key: &str, text: &'t str) -> Option<&'t str> {
    text.strip_prefix(key)?.strip_prefix(' ')
}

/// Both texts, shortened so that their first difference remains visible.
fn around_difference(old: &str, new: &str) -> [String; 2] {
    let common = old.chars().zip(new.chars()).take_while(|(a, b)| a == b).count();
    let is_long = [old, new].iter().any(|it| it.chars().count() > MAX_CHARS);
    [old, new].map(|text| match is_long && common > MAX_CHARS / 2 {
        true => {
            let end: String = text.chars().skip(common - MAX_CHARS / 8).collect();
            shortened(&format!("{} …{end}", first_word(text)))
        }
        false => shortened(text),
    })
}

/// The start of a long text.
pub(super) fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The first few items, and the number of the others.
pub(super) fn first_few(items: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut items = items.into_iter();
    let first: Vec<String> =
        items.by_ref().take(MAX_EXAMPLES).map(|it| shortened(it.as_ref())).collect();
    match items.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_at_the_end_of_a_long_line_is_shown() {
        let start = format!("acl{}", " 192.0.2.1".repeat(50));
        let shown = around_difference(&format!("{start} é"), &format!("{start} è"));
        assert_eq!(shown, ["é", "è"].map(|it| format!("acl …192.0.2.1 192.0.2.1 {it}")));
        assert_eq!(first_few(["a", "b", "c", "d", "e"]), "a, b, c and 2 more");
    }
}
