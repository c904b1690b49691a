//! Keepalived's notes, recorded in `expected/FAMILY/SCENARIO.txt`. A scenario without notes has no file.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The recorded notes of the scenario `FAMILY::SCENARIO`.
pub(crate) fn read(name: &str) -> Result<String, String> {
    let path = path(name);
    or_absent(fs::read_to_string(&path))
        .map_err(|error| format!("cannot read {}: {error}", path.display()))
}

/// Compares the notes of the scenario with its file.
pub(crate) fn check(name: &str, notes: &str) -> Result<(), String> {
    compare(&read(name)?, notes).map_err(|text| {
        format!("{text}STANDFAST_COMPARE=record rewrites {} from Keepalived", path(name).display())
    })
}

/// Replaces the file of the scenario.
pub(crate) fn record(name: &str, notes: &str) -> io::Result<()> {
    let path = path(name);
    if notes.is_empty() {
        return or_absent(fs::remove_file(path));
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, notes)
}

/// Fails with the differences, if there are any.
pub(crate) fn compare(expected: &str, notes: &str) -> Result<(), String> {
    let [expected, notes] = [expected, notes].map(|text| text.lines().collect::<Vec<_>>());
    if expected == notes {
        return Ok(());
    }
    Err(format!("the notes differ (- expected, + noted):\n{}", differences(&expected, &notes)))
}

fn path(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/balancing/expected");
    folder.join(format!("{}.txt", name.replace("::", "/")))
}

/// A missing file is no error.
fn or_absent<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}

/// A line diff: common lines start with a space, and the others with `-` or `+`.
fn differences(expected: &[&str], actual: &[&str]) -> String {
    // The length of the longest common subsequence of each pair of suffixes.
    let mut common = vec![vec![0_usize; actual.len() + 1]; expected.len() + 1];
    for left in (0..expected.len()).rev() {
        for right in (0..actual.len()).rev() {
            common[left][right] = if expected[left] == actual[right] {
                common[left + 1][right + 1] + 1
            } else {
                common[left + 1][right].max(common[left][right + 1])
            };
        }
    }
    let (mut left, mut right, mut text) = (0, 0, String::new());
    while left < expected.len() || right < actual.len() {
        let (sign, line) =
            if left < expected.len() && right < actual.len() && expected[left] == actual[right] {
                (left, right) = (left + 1, right + 1);
                (' ', &actual[right - 1])
            } else if right == actual.len()
                || (left < expected.len() && common[left + 1][right] >= common[left][right + 1])
            {
                left += 1;
                ('-', &expected[left - 1])
            } else {
                right += 1;
                ('+', &actual[right - 1])
            };
        text += &format!("  {sign} {line}\n");
    }
    text
}
