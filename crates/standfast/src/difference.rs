//! What differs between two configurations, without secrets: for who asks for a reload, and for the journal.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::time::Duration;

use findings::Language;
use findings::render::shown;

/// Maximum number of lines in a difference.
const MOST_LINES: usize = 500;
/// The last line of a difference that would have more.
const CUT: &str = "… and more\n";
/// Maximum time for comparing two texts; after that the difference is approximate.
const COMPARING: Duration = Duration::from_millis(300);
/// Maximum number and length of changed lines in the journal.
const TOLD_LINES: usize = 6;
const TOLD_LENGTH: usize = 80;
/// What stands for a secret of any length.
const SECRET: &str = "******";

/// The difference as `diff -u` shows it.
pub(crate) fn difference<L: Language>(before: &str, after: &str) -> String {
    if before == after {
        return String::new();
    }
    let (old, new) = (Text::<L>::new(before), Text::<L>::new(after));
    let diff =
        similar::TextDiff::configure().timeout(COMPARING).diff_slices(&old.lines, &new.lines);
    let mut unified = diff.unified_diff();
    let hunks = unified.context_radius(2).iter_hunks();
    let mut lines = hunks.flat_map(|hunk| {
        let line = |change: similar::Change<&str>| {
            let of_old = change.old_index().map(|at| old.shown(at));
            let text = of_old.or_else(|| Some(new.shown(change.new_index()?)));
            format!("{}{}\n", change.tag(), text.unwrap_or_default())
        };
        let changes: Vec<String> = hunk.iter_changes().take(MOST_LINES).map(line).collect();
        [format!("{}\n", hunk.header())].into_iter().chain(changes)
    });
    let mut out: String = lines.by_ref().take(MOST_LINES).collect();
    if lines.next().is_some() {
        out.push_str(CUT);
    }
    out
}

/// One of the two texts.
struct Text<'a, L> {
    /// With their ends.
    lines: Vec<&'a str>,
    /// All of it without secrets, where what a line tells can depend on others. Masking keeps the length.
    masked: Option<Cow<'a, str>>,
    language: PhantomData<L>,
}

impl<'a, L: Language> Text<'a, L> {
    fn new(text: &'a str) -> Self {
        let masked = (!L::MASKS_BY_LINE).then(|| shown::<L>(text, &[]));
        Self { lines: text.split_inclusive('\n').collect(), masked, language: PhantomData }
    }

    /// A line without its secrets and its end.
    fn shown(&self, at: usize) -> String {
        let written = self.lines[at];
        let start = written.as_ptr().addr() - self.lines[0].as_ptr().addr();
        let masked = match &self.masked {
            Some(all) => all.get(start..start + written.len()).unwrap_or_default().into(),
            None => shown::<L>(written, &[]),
        };
        without_lengths(masked.lines().next().unwrap_or_default(), written)
    }
}

/// Masking keeps the length of a secret and some of its signs, for findings that point into it. A difference needs neither.
fn without_lengths(mut masked: &str, mut written: &str) -> String {
    let may_be_secret = |c: char| "*#!{}\\".contains(c);
    let mut out = String::new();
    while let Some(start) = masked.find(may_be_secret) {
        let end = masked[start..].find(|c| !may_be_secret(c)).map_or(masked.len(), |it| start + it);
        let part = &masked[start..end];
        out.push_str(&masked[..start]);
        out.push_str(if written.get(start..end) == Some(part) { part } else { SECRET });
        (masked, written) = (&masked[end..], written.get(end..).unwrap_or_default());
    }
    out + masked
}

/// The first changed lines of a difference, for the journal.
pub(crate) fn changes(difference: &str) -> Vec<String> {
    let changed = |line: &&str| {
        let is_head = line.starts_with("---") || line.starts_with("+++");
        line.starts_with(['-', '+']) && !is_head && line.len() > 1
    };
    let short = |line: &str| -> String {
        let (sign, text) = line.split_at(1);
        sign.chars().chain(text.trim().chars()).take(TOLD_LENGTH).collect()
    };
    let mut all = difference.lines().filter(changed);
    let mut told: Vec<String> = all.by_ref().take(TOLD_LINES).map(short).collect();
    let more = all.count();
    if more > 0 {
        let at_least = if difference.ends_with(CUT) { "at least " } else { "" };
        told.push(format!("and {at_least}{more} more lines"));
    }
    told
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::HaProxy;
    use keepalived_conf::diagnostic::Keepalived;

    use super::*;

    #[test]
    fn a_difference_shows_lines_and_no_secrets() {
        let before = "a\nb\n auth_pass geheim\nc\n";
        let after = "a\nb\n auth_pass secret\nd\n";
        let told = difference::<Keepalived>(before, after);
        for line in ["- auth_pass ******", "+ auth_pass ******", "-c", "+d"] {
            assert!(told.lines().any(|told| told == line), "{line} in {told}");
        }
        assert_eq!(difference::<Keepalived>(before, before), "");
        assert_eq!(changes(&told), ["-auth_pass ******", "-c", "+auth_pass ******", "+d"]);
        let told = difference::<Keepalived>("$A=x\n auth_pass $A\n", "$A=y\n auth_pass $A\n");
        assert_eq!(changes(&told), ["-$A=******", "+$A=******"]);
        let many: String = (0..9).map(|n| format!("+{n}\n")).collect();
        assert_eq!(changes(&many).last().map(String::as_str), Some("and 3 more lines"));
    }

    #[test]
    fn a_lone_carriage_return_ends_no_line() {
        let text = |last| format!("# a\rb\n stats auth me:ge\r{last}\r\nc\n");
        let told = difference::<HaProxy>(&text("heim"), &text("lb"));
        assert_eq!(
            changes(&told),
            ["-stats auth me:******\r******", "+stats auth me:******\r******"]
        );
        let told = difference::<Keepalived>("# a\rb\nc\nd\n", "# a\rb\ne\nd\n");
        assert_eq!(changes(&told), ["-c", "+e"]);
    }

    #[test]
    fn a_long_difference_says_that_it_is_cut() {
        for added in [MOST_LINES - 1, MOST_LINES, 2 * MOST_LINES] {
            let told = difference::<Keepalived>("", &"a\n".repeat(added));
            assert_eq!(told.matches("+a\n").count(), MOST_LINES - 1);
            assert_eq!(told.ends_with("… and more\n"), added >= MOST_LINES);
            assert_eq!(changes(&told)[TOLD_LINES].contains("at least"), added >= MOST_LINES);
        }
    }
}
