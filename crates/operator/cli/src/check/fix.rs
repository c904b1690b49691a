//! `standfast check --fix`: applies the suggested fixes. Only the affected words change; comments and layout are
//! preserved. A fix can reveal further findings, so fixing repeats until none is left.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use control::daemon::Status;
use control::difference::{compare, unified};
use findings::render::mask_lines;
use findings::source::{SourceMap, TrailId};
use findings::{Finding, Language};
use inspect::configuration::{Checked, Texts};
use inspect::{plan, terminal};
use sorting::Arrange as _;

use crate::arguments::offline::FixOptions;

/// Exit status when there are fixes that were not written.
const NOT_WRITTEN: u8 = 1;
/// The maximum number of passes. One fix may reveal further findings.
const MAX_PASSES: usize = 10;
/// Unchanged lines around each difference.
const CONTEXT: usize = 2;

/// Shows and writes the changes. `Err`: the exit status if the check should not continue.
pub(super) fn run(
    check_all: impl Fn() -> Vec<Checked>,
    texts: &Texts,
    options: FixOptions,
    colour: bool,
) -> Result<(), u8> {
    let unfixed = check_all();
    let originals = apply_fixes(&check_all, texts);
    if originals.is_empty() {
        process::output::print("nothing to fix: no finding has a fix that is safe to apply\n\n");
        return Ok(());
    }
    let mut shown = String::new();
    for (path, before) in &originals {
        let after = texts.text(path).unwrap_or_default();
        shown += &difference(path, before, &String::from_utf8_lossy(&after), colour);
        if sys::fsafe::read(path).is_ok_and(|bytes| bytes != before.as_bytes()) {
            shown +=
                &format!("{} will be saved as UTF-8 without a byte order mark\n\n", path.display());
        }
    }
    shown += &effects(&unfixed, &check_all(), colour);
    process::output::print(&shown);
    if options.dry_run {
        return Err(NOT_WRITTEN);
    }
    if !options.yes && !confirm() {
        eprintln!("nothing was written");
        return Err(NOT_WRITTEN);
    }
    for (path, before) in &originals {
        let after = texts.text(path).unwrap_or_default();
        if let Err(error) = write(path, before.as_bytes(), &after) {
            eprintln!("{}: {error}", path.display());
            return Err(super::UNREADABLE);
        }
        println!("wrote {}", path.display());
    }
    println!();
    Ok(())
}

/// Applies the suggested fixes to the texts in memory. Returns the original of each text that changed.
fn apply_fixes(
    check_all: impl Fn() -> Vec<Checked>,
    texts: &Texts,
) -> BTreeMap<PathBuf, Arc<String>> {
    let mut originals = BTreeMap::new();
    let mut known: Vec<Vec<u8>> = Vec::new();
    for _ in 0..MAX_PASSES {
        let mut plan = Plan::default();
        for node in check_all() {
            if let Some(file) = &node.failover {
                plan.gather(&file.findings, &file.loaded.sources);
            }
            if let Some(file) = &node.proxy {
                plan.gather(&file.findings, &file.sources);
            }
            if let Some(both) = &node.combined {
                plan.gather(&both.findings, &both.sources);
            }
        }
        let mut changed = false;
        for (path, (before, edits)) in plan.files {
            // Spans refer to the decoded text, so a file in another encoding, such as Latin-1, is skipped.
            if texts.text(&path).as_deref() != Some(before.as_bytes()) {
                continue;
            }
            let after = apply(&before, edits);
            // Two fixes that undo each other would loop forever.
            if known.contains(&after) {
                continue;
            }
            known.push(after.clone());
            texts.keep(&path, after);
            originals.entry(path).or_insert(before);
            changed = true;
        }
        if !changed {
            break;
        }
    }
    originals.retain(|path, before| texts.text(path).as_deref() != Some(before.as_bytes()));
    originals
}

type Edit = (Range<usize>, String);

/// Edits that do not overlap, by file.
#[derive(Default)]
struct Plan {
    files: BTreeMap<PathBuf, (Arc<String>, Vec<Edit>)>,
}

impl Plan {
    fn gather<L: Language>(&mut self, findings: &[Finding<L>], sources: &SourceMap) {
        for finding in findings.iter().filter(|finding| !finding.is_guess) {
            let edits: Vec<_> = finding.edits().collect();
            // The text comes from a `$NAME` definition, which may be correct in its other uses.
            if edits.iter().any(|it| it.span.trail != TrailId::NONE) {
                continue;
            }
            let locate = |edit: &findings::Suggestion| {
                let range = edit.span.start as usize..edit.span.end as usize;
                (sources.file(edit.span.file).path().to_owned(), (range, edit.replacement.clone()))
            };
            let edits: Vec<(PathBuf, Edit)> = edits.iter().map(|it| locate(it)).collect();
            // The edits of a finding are applied together or not at all.
            if edits.iter().any(|(path, edit)| self.collides(path, edit)) {
                continue;
            }
            for ((path, edit), suggestion) in edits.into_iter().zip(finding.edits()) {
                let text = || (sources.shared_text(suggestion.span.file), Vec::new());
                let (_, list) = self.files.entry(path).or_insert_with(text);
                if !list.contains(&edit) {
                    list.push(edit);
                }
            }
        }
    }

    fn collides(&self, path: &Path, (range, text): &Edit) -> bool {
        let Some((_, edits)) = self.files.get(path) else { return false };
        edits.iter().any(|(other, replacement)| {
            let apart = range.end < other.start
                || other.end < range.start
                || range.end == other.start && !range.is_empty() && !other.is_empty()
                || other.end == range.start && !range.is_empty() && !other.is_empty();
            !apart && (other, replacement) != (range, text)
        })
    }
}

fn apply(text: &str, mut edits: Vec<Edit>) -> Vec<u8> {
    let text = text.as_bytes();
    edits.arrange_by_key(|(range, _)| range.start);
    let mut out = Vec::with_capacity(text.len() + 64);
    let mut at = 0;
    for (range, replacement) in edits {
        out.extend_from_slice(&text[at..range.start]);
        out.extend_from_slice(replacement.as_bytes());
        at = range.end;
    }
    out.extend_from_slice(&text[at..]);
    out
}

/// The diff of a file, with passwords masked.
fn difference(path: &Path, before: &str, after: &str, colour: bool) -> String {
    let (before, after) =
        (mask_lines::<diagnose::Both>(before), mask_lines::<diagnose::Both>(after));
    let [old, new] = [&before, &after].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    let show = |line: &str| match line.strip_suffix('\n') {
        Some(line) => line.to_owned(),
        None => format!("{line}\n\\ No newline at end of file"),
    };
    let hunks: String = unified(&old, &new, compare(&old, &new, None), CONTEXT, show).collect();
    let name = path.display();
    let text = if hunks.is_empty() { hunks } else { format!("--- {name}\n+++ {name}\n{hunks}") };
    let paint = |line: &str| {
        let number = match line.as_bytes().first() {
            Some(b'-') => 1,
            Some(b'+') => 2,
            Some(b'@') => 6,
            _ => return format!("{line}\n"),
        };
        terminal::painted(line, number, colour) + "\n"
    };
    text.lines().map(paint).collect::<String>() + "\n"
}

/// How the fixes change the daemon's behaviour: it has ignored a misspelt line so far, and other nodes may still do so.
fn effects(before: &[Checked], after: &[Checked], colour: bool) -> String {
    let mut out = String::new();
    for (before, after) in before.iter().zip(after) {
        let (Some(before), Some(after)) = (&before.failover, &after.failover) else { continue };
        let mut changes = plan::between(&before.model, &after.model, &Status::default());
        let [old, new] = [before, after].map(|it| (&it.loaded.tree, &it.model));
        plan::blocks::explain(&mut changes, old, new);
        let lines: String = changes.iter().map(|it| it.line(colour)).collect();
        if !lines.is_empty() {
            out +=
                &format!("the fixes change the behaviour of {}:\n{lines}\n", after.path.display());
        }
    }
    out
}

/// Asks for confirmation. Without a terminal, the answer is no.
fn confirm() -> bool {
    if !std::io::stdin().is_terminal() || !std::io::stdout().is_terminal() {
        eprintln!(
            "no terminal for confirmation: use --yes to apply the fixes, or --dry-run to only \
             show them"
        );
        return false;
    }
    print!("Apply these fixes? [y/N] ");
    let _ = std::io::stdout().flush();
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    read.is_ok() && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

/// Replaces a file atomically, and keeps its owner, mode and access control list.
fn write(path: &Path, before: &[u8], after: &[u8]) -> std::io::Result<()> {
    let other = |reason: &str| Err(std::io::Error::other(reason.to_owned()));
    let Ok(real) = path.canonicalize() else { return other("not a regular file") };
    if !std::fs::metadata(&real)?.is_file() {
        return other("not a regular file");
    }
    if sys::fsafe::read_text(&real)? != before {
        return other("the file was modified by another process; run the command again");
    }
    sys::fsafe::rewrite(&real, after)
}

#[cfg(test)]
mod tests {
    use inspect::configuration::{Node, Scope, check};

    use super::*;

    /// A keepalived.conf after `--fix`.
    fn fixed(text: &str) -> String {
        with_effects(text).0
    }

    /// The fixed text, and the report of its effects.
    fn with_effects(text: &str) -> (String, String) {
        let path = PathBuf::from("/k.conf");
        let texts = Texts::default();
        texts.keep(&path, text.into());
        let node = Node { failover: Some(path.clone()), ..Node::default() };
        let scope = Scope { elsewhere: true, config_id: Some("n1"), for_reload: false };
        let check_all = || vec![check(&node, &texts, &scope)];
        let before = check_all();
        apply_fixes(check_all, &texts);
        (
            String::from_utf8(texts.text(&path).unwrap()).unwrap(),
            effects(&before, &check_all(), false),
        )
    }

    #[test]
    fn fix_that_changes_behaviour_is_reported() {
        let text = "vrrp_instance V {\n interface eth0\n virtual_router_id 51\n authentication {\n \
                    auth_type PASS\n auth_pass x\n }\n virtual_ipaddress {\n 192.0.2.9\n }\n}\n";
        assert_eq!(with_effects(text).1, "");
        let report = with_effects(&text.replace("PASS", "pass")).1;
        assert!(report.contains("! vrrp_instance V: authentication changes"), "{report}");
    }

    #[test]
    fn fix_keeps_comments_and_layout() {
        let text = "# lb1\nvrrp_instance  V {   ! the web\n\tinterface eth0\n    virtual_router_id 51\n  \
                    prioritty 150 # high\n    virtual_ipaddress {\n        192.0.2.9   # www\n    }\n}\n";
        let expected = text.replace("prioritty", "priority").replace("192.0.2.9", "192.0.2.9/32");
        assert_eq!(fixed(text), expected);
        assert_eq!(fixed(&expected), expected);
    }

    #[test]
    fn finding_revealed_by_a_fix_is_fixed_too() {
        let text = "vrrp_instance V {\n\u{a0}\u{a0}interface eth0\n\u{a0} virtual_router_id 51\n\u{a0}\u{a0}\
                    prioritty 150\n virtual_ipaddress {\n\u{a0}192.0.2.9\n }\n}\n";
        let expected = "vrrp_instance V {\n  interface eth0\n  virtual_router_id 51\n  priority 150\n \
                        virtual_ipaddress {\n 192.0.2.9/32\n }\n}\n";
        assert_eq!(fixed(text), expected);
    }

    #[test]
    fn guesses_are_not_written() {
        // A third script may be missing; and the keyword may be `garp_master_delay` or `…_repeat`.
        let text = "vrrp_script chk_web1 {\n script /bin/true\n user root\n}\nvrrp_instance V {\n \
                    interface eth0\n virtual_router_id 51\n priority 150\n virtual_ipaddress {\n \
                    192.0.2.9/32\n }\n track_script {\n chk_web2\n }\n garp_mastr_dely 5\n}\n";
        assert_eq!(fixed(text), text);
    }

    #[test]
    fn a_keyword_of_another_block_is_not_written() {
        let text = "vrrp_instance V {\n interface eth0\n linkbeat_use_polling\n}\n";
        assert_eq!(fixed(text), text);
    }

    #[test]
    fn definitions_are_not_changed() {
        let text = "$VIP=192.0.2.9\nvrrp_instance V {\n interface eth0\n virtual_router_id 51\n \
                    virtual_ipaddress {\n $VIP\n }\n}\n";
        assert_eq!(fixed(text), text);
    }

    #[test]
    fn a_password_is_not_shown() {
        let (before, after) = ("auth_pass hunter2\nprio 1\n", "auth_pass hunter2\npriority 1\n");
        let shown = difference(Path::new("k.conf"), before, after, false);
        assert!(shown.contains("-prio 1\n+priority 1\n") && !shown.contains("hunter2"), "{shown}");
    }

    #[test]
    fn overlapping_edits_wait_for_the_next_pass() {
        let mut plan = Plan::default();
        let path = Path::new("/k.conf");
        plan.files.insert(path.into(), (Arc::default(), vec![(5..9, "x".into())]));
        let collides = |range: Range<usize>, text: &str| plan.collides(path, &(range, text.into()));
        assert!(!collides(5..9, "x"), "the same change");
        assert!(collides(5..9, "y") && collides(8..10, "x") && collides(9..9, "x"));
        assert!(!collides(9..10, "x") && !collides(0..4, "x"));
    }
}
