//! Diffs two configurations. Root sees the changed lines; other users see only their locations.

use std::path::Path;
use std::time::{Duration, Instant};

use findings::Language;
use findings::render::mask_lines;
use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::udiff::UnifiedHunkHeader;
use similar::{Change, ChangeTag, DiffOp, group_diff_ops};

use crate::daemon::ConfigurationFile;

/// Maximum number of lines in a difference.
pub const MOST_LINES: usize = 500;
/// Maximum time for comparing two texts; after that the difference is approximate.
const COMPARING: Duration = Duration::from_millis(300);
/// Maximum number of changed lines that are named.
pub const MOST_CHANGES: usize = 6;

/// What differs.
#[derive(Clone, Debug, Default)]
pub struct Difference {
    /// As `diff -u` shows it. Only for root: it has configuration values.
    pub text: String,
    /// The first changed lines as file, line and keyword: `+haproxy.cfg:12 timeout`.
    pub changes: Vec<String>,
}

impl Difference {
    pub fn new<L: Language>(before: &[ConfigurationFile], after: &[ConfigurationFile]) -> Self {
        let (old, new) = (lines(before), lines(after));
        let operations = compare(&old, &new, Some(Instant::now() + COMPARING));
        let mut lines =
            unified(&old, &new, operations.clone(), 2, |line| mask_lines::<L>(line).to_string());
        let mut text: String = lines.by_ref().take(MOST_LINES).collect();
        if lines.next().is_some() {
            text.push_str("… and more\n");
        }
        let is_changed = |it: &Change<&str>| it.tag() != ChangeTag::Equal && !it.value().is_empty();
        let mut changed =
            operations.iter().flat_map(|it| it.iter_changes(&*old, &*new)).filter(is_changed);
        let name = |it: Change<&str>| {
            let place = it.old_index().map(|at| place(before, at));
            let place = place.or_else(|| Some(self::place(after, it.new_index()?)));
            let keyword = it.value().split_whitespace().next().filter(|it| L::is_keyword(it));
            let name = format!(
                "{}{} {}",
                it.tag(),
                place.unwrap_or_default(),
                keyword.unwrap_or_default()
            );
            name.trim_end().to_owned()
        };
        let mut changes: Vec<String> = changed.by_ref().take(MOST_CHANGES).map(name).collect();
        if let more @ 1.. = changed.count() {
            changes.push(format!("and {more} more lines"));
        }
        Self { text, changes }
    }
}

/// The operations that turn `old` into `new`. After the deadline they are no longer minimal.
///
/// All comparisons go through this function. `TextDiff` would compile every algorithm for several types, which takes
/// 0.7 MB.
pub fn compare(old: &[&str], new: &[&str], deadline: Option<Instant>) -> Vec<DiffOp> {
    let mut hook = Compact::new(Replace::new(Capture::new()), old, new);

    let Ok(()) = myers::diff_deadline(&mut hook, old, 0..old.len(), new, 0..new.len(), deadline);
    hook.into_inner().into_inner().into_ops()
}

/// The lines of `diff -u`, with `context` unchanged lines around each change. `show` renders a line without its end.
pub fn unified<'a>(
    old: &'a [&'a str],
    new: &'a [&'a str],
    operations: Vec<DiffOp>,
    context: usize,
    show: fn(&str) -> String,
) -> impl Iterator<Item = String> {
    group_diff_ops(operations, context).into_iter().flat_map(move |hunk| {
        let header = format!("{}\n", UnifiedHunkHeader::new(&hunk));
        let changes = hunk.into_iter().flat_map(move |it| it.iter_changes(old, new));
        [header]
            .into_iter()
            .chain(changes.map(move |it| format!("{}{}\n", it.tag(), show(it.value()))))
    })
}

/// The lines of all files, each file after a line with its path.
fn lines(files: &[ConfigurationFile]) -> Vec<&str> {
    files.iter().flat_map(|file| [&*file.path].into_iter().chain(file.text.lines())).collect()
}

/// File and line of an index into [`lines`]; only the file for the line with its path.
fn place(files: &[ConfigurationFile], mut index: usize) -> String {
    for file in files {
        let name = Path::new(&file.path).file_name().unwrap_or_default().display();
        match (index, file.text.lines().count()) {
            (0, _) => return name.to_string(),
            (line, count) if line <= count => return format!("{name}:{line}"),
            (_, count) => index -= count + 1,
        }
    }
    String::new()
}
