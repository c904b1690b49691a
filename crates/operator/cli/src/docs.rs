//! Checks the manual: its links, its `standfast` commands and its configuration examples.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Parser as _;
use findings::Severity;
use findings::files::MemoryFiles;
use haproxy_cfg::diagnostics::{Code, Consistency, Syntax, Usage};
use keepalived_conf::checks::NoEnvironment;
use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};
use supervisor::reading;

use crate::arguments::standfast::Cli;

#[derive(Default)]
struct Page {
    path: PathBuf,
    anchors: Vec<String>,
    links: Vec<String>,
    /// The info string and the text of each fenced code block.
    blocks: Vec<(String, String)>,
}

impl Page {
    fn read(path: &Path) -> Self {
        let source = fs::read_to_string(path).unwrap();
        let mut page = Self { path: path.to_owned(), ..Self::default() };
        let (mut text, mut info) = (String::new(), String::new());
        for event in Parser::new_ext(&source, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. }) => page.links.push(dest_url.to_string()),
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::Start(Tag::CodeBlock(kind)) => {
                    text.clear();
                    info = match kind {
                        CodeBlockKind::Fenced(info) => info.to_string(),
                        CodeBlockKind::Indented => String::new(),
                    };
                }
                Event::Text(more) | Event::Code(more) => text += &more,
                Event::End(TagEnd::Heading(_)) => page.anchors.push(anchor(&text)),
                Event::End(TagEnd::CodeBlock) => page.blocks.push((info.clone(), text.clone())),
                _ => {}
            }
        }
        page
    }
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let is_kept = |it: char| it.is_alphanumeric() || "-_ ".contains(it);
    heading.to_lowercase().replace(|it| !is_kept(it), "").replace(' ', "-")
}

fn pages() -> Vec<Page> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let folders = [".", "docs", "bench", "examples", "fuzz"];
    let files = folders.iter().flat_map(|it| fs::read_dir(root.join(it)).unwrap());
    let paths = files.map(|it| it.unwrap().path().canonicalize().unwrap());
    paths
        .filter(|it| it.extension().is_some_and(|it| it == "md"))
        .map(|it| Page::read(&it))
        .collect()
}

/// Fails with what `errors` finds in the blocks of `language`. Its second argument: the block is a fragment.
fn check_blocks(language: &str, errors: impl Fn(&str, bool) -> Vec<String>) {
    let (mut count, mut report) = (0, Vec::new());
    for page in pages() {
        for (info, text) in &page.blocks {
            if info.split(' ').next() == Some(language) {
                count += 1;
                let found = errors(text, info.ends_with(" fragment"));
                report.extend(found.iter().map(|it| format!("{}: {it}", page.path.display())));
            }
        }
    }
    assert!(count > 0, "no block of {language}");
    assert!(report.is_empty(), "\n{}", report.join("\n"));
}

#[test]
fn links_resolve() {
    let pages = pages();
    let mut broken = Vec::new();
    for page in &pages {
        for link in page.links.iter().filter(|it| !it.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => Ok(page.path.clone()),
                _ => page.path.with_file_name(file).canonicalize(),
            };
            let has_anchor = |path: &Path| {
                pages.iter().any(|it| it.path == path && it.anchors.iter().any(|it| it == anchor))
            };
            if !target.is_ok_and(|path| anchor.is_empty() || has_anchor(&path)) {
                broken.push(format!("{}: {link}", page.path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "\n{}", broken.join("\n"));
}

#[test]
fn commands_parse() {
    check_blocks("sh", |text, _| {
        let script = text.replace("\\\n", " ");
        // A line that does not split is part of a quoted text of several lines.
        let lines = script.lines().filter_map(shlex::split);
        let is_operator = |word: &String| {
            ["|", "||", "&&", "&", ";"].contains(&word.as_str()) || word.starts_with(['<', '>'])
        };
        let commands = |words: Vec<String>| -> Vec<String> {
            words.split(is_operator).filter_map(command_error).collect()
        };
        lines.flat_map(commands).collect()
    });
}

/// Why the command line is invalid, if it runs this program.
fn command_error(command: &[String]) -> Option<String> {
    let wrappers = match command.first()?.as_str() {
        "sudo" => 1,
        "ssh" => 2 + usize::from(command.get(2)? == "sudo"),
        _ => 0,
    };
    let words = &command[wrappers..];
    let error = match Path::new(words.first()?).file_name()?.to_str()? {
        "standfast" => {
            Cli::try_parse_from(words).err().filter(clap::Error::use_stderr)?.to_string()
        }
        "keepalived" => supervisor::options::parse(&words[1..]).err()?.to_string(),
        _ => return None,
    };
    Some(format!("{}: {error}", command.join(" ")))
}

#[test]
fn keepalived_examples_are_valid() {
    let errors = |text: &str, is_fragment: bool| -> Vec<String> {
        let path = Path::new("/keepalived.conf");
        let files = MemoryFiles::new().with(path, text);
        let loaded = keepalived_conf::load(&files, path, &reading::load_options(None, false));
        let findings =
            inspect::configuration::check_keepalived_conf(path, loaded, &NoEnvironment).findings;
        let counts = |it: &&keepalived_conf::diagnostic::Diagnostic| {
            let name = it.code.info().name;
            let is_wording = ["unknown-keyword", "unknown-word", "unknown-option"].contains(&name);
            is_wording || !is_fragment && it.severity == Severity::Error
        };
        findings.iter().filter(counts).map(|it| it.message.clone()).collect()
    };
    check_blocks("keepalived", |text, is_fragment| {
        let found = errors(text, is_fragment);
        match is_fragment && !found.is_empty() {
            true => errors(&format!("vrrp_instance A {{\n{text}}}\n"), true),
            false => found,
        }
    });
}

#[test]
fn haproxy_examples_are_valid() {
    check_blocks("haproxy", |text, is_fragment| {
        let first = text.lines().find_map(|it| it.split('#').next()?.split_whitespace().next());
        let needs_section = is_fragment && !first.is_some_and(haproxy_cfg::starts_section);
        let section = if needs_section { "listen example\n mode http\n" } else { "" };
        let path = PathBuf::from("/haproxy.cfg");
        let host = haproxy_cfg::Memory::new().with_user("haproxy", 99);
        let certificate = include_str!("../../../../tests/fixtures/format-1/acme/site.pem");
        let host = host.with("/etc/ssl/private/www.pem", certificate);
        let host = host.with(&path, format!("{section}{text}"));
        let options = haproxy_cfg::Options { ignore_unresolved: true, ..Default::default() };
        let counts = |it: &&haproxy_cfg::Finding| match it.code {
            Code::Syntax(Syntax::Unreadable) => false,
            Code::Consistency(Consistency::Undefined) if is_fragment => false,
            Code::Usage(Usage::Unknown | Usage::NotActedOn | Usage::Misplaced) => true,
            _ => it.severity == Severity::Error,
        };
        let findings = haproxy_cfg::load(&[path], &options, &host).findings;
        findings.iter().filter(counts).map(|it| it.message.clone()).collect()
    });
}
