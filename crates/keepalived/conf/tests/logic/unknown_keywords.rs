//! Real-world configurations: Standfast and Keepalived report the same keywords as unknown.
//!
//! The files are third-party data outside the repository: `STANDFAST_CONFIGS` names their folder.

use std::collections::BTreeSet;
use std::path::Path;

use keepalived_conf::diagnostic::{Code, Language};
use keepalived_conf::files::PlainFiles;
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::{Options, load};

/// Line and word of each `(Line N) Unknown keyword 'x'`.
fn theirs(messages: &str) -> BTreeSet<(u32, String)> {
    messages
        .split(" | ")
        .filter_map(|message| {
            let (line, word) =
                message.trim().strip_prefix("(Line ")?.split_once(") Unknown keyword '")?;
            let word = word.strip_suffix('\'').unwrap_or(word);
            Some((line.parse().ok()?, word.to_owned()))
        })
        .collect()
}

fn ours(path: &Path) -> BTreeSet<(u32, String)> {
    let options = Options { config_id: "host".to_owned(), ..Options::default() };
    let loaded = load(&PlainFiles, path, &options);
    let lowered = lower(&loaded.tree, &BuiltinNames);
    let unknown =
        lowered.diagnostics.iter().filter(|d| d.code == Code::Language(Language::UnknownKeyword));
    unknown
        .filter_map(|d| d.primary.as_ref())
        .map(|label| {
            let text = loaded.sources.text(label.span).to_owned();
            (loaded.sources.location(label.span).line, text)
        })
        .collect()
}

/// Keepalived stops at a missing argument, and continues in the wrong block after an unknown block or an unbalanced
/// brace. In those cases only the first unknown word can be compared.
fn lost_nesting(messages: &str) -> bool {
    ["Unexpected '{'", "Extra '}'", "missing '}'", "Missing '{'", "is missing a parameter"]
        .iter()
        .any(|marker| messages.contains(marker))
}

#[test]
#[ignore = "needs STANDFAST_CONFIGS"]
fn the_same_words_are_unknown() {
    let folder = testkit::corpus("keepalived");
    let table = std::fs::read_to_string(folder.join("verdicts.tsv")).expect("verdicts.tsv");
    let (mut compared, mut words, mut mismatches) = (0, 0, Vec::new());
    for line in table.lines().skip(1) {
        let columns: Vec<&str> = line.split('\t').collect();
        let (file, messages) = (columns[0], columns[7]);
        let (theirs, ours) = (theirs(messages), ours(&folder.join(file)));
        let same = if lost_nesting(messages) {
            // For an unknown block we report only its keyword, not the follow-up errors.
            theirs
                .iter()
                .find(|(_, word)| word != "}")
                .is_none_or(|first| ours.contains(first) || messages.contains("Missing '{'"))
        } else {
            words += theirs.len();
            theirs == ours
        };
        compared += 1;
        if !same {
            mismatches.push(format!("{file}: ours {ours:?}, theirs {theirs:?}"));
        }
    }
    println!("{compared} files, {words} unknown words");
    assert!(mismatches.is_empty(), "{mismatches:#?}");
    assert!(words > 20, "the table was not understood");
}
