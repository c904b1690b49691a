//! A minimal second configuration language, to show what rendering findings requires. Its configuration is a directory
//! of files with one statement per line. Words may be quoted, and a finding may point at one argument within a word.

use std::ops::Range;
use std::path::Path;

use findings::files::{FileSystem, MemoryFiles};
use findings::render::{self, Style};
use findings::source::{SourceMap, Span};
use findings::{Finding, Severity, meant};

findings::family! {
    /// Errors in a statement.
    Statements {
        UnknownWord = "SP0101" "unknown-word": "No statement begins with this word.";
        UnknownOption = "SP0102" "unknown-option": "The option is none of those of `ssl`.";
    }
}
findings::codes!(Statements);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Proxy;

/// Whether the proxy refuses to start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Refused(bool);

impl From<Severity> for Refused {
    fn from(severity: Severity) -> Self {
        Self(severity == Severity::Error)
    }
}

impl findings::Language for Proxy {
    type Code = Code;
    type Class = Refused;
    const PROGRAM: &'static str = "proxy";

    fn is_keyword(word: &str) -> bool {
        ["bind", "password", "ssl"].contains(&word)
    }

    fn password(line: &str) -> Option<Range<usize>> {
        line.starts_with("password ").then_some("password ".len()..line.len())
    }

    fn log_line(path: &Path, line: u32, message: &str) -> String {
        format!("[{}:{line}] : {message}", path.display())
    }
}

/// Reads `/etc/proxy/*.cfg` and checks each first word, and the options in `ssl a,b`.
fn check(files: &dyn FileSystem) -> (SourceMap, Vec<Finding<Proxy>>) {
    let (mut sources, mut found) = (SourceMap::new(), Vec::new());
    for path in files.glob("/etc/proxy/*.cfg") {
        let text = String::from_utf8_lossy(&files.read(&path).unwrap()).into_owned();
        let file = sources.add_file(path, text.clone(), None);
        let mut start = 0;
        for line in text.split_inclusive('\n') {
            let whole = Span::new(file, start, start + u32::try_from(line.len()).unwrap());
            start = whole.end;
            let word = line.split_whitespace().next().unwrap_or_default();
            if let Some(options) = line.strip_prefix("ssl ") {
                let quoted = options.trim_end().trim_matches('"');
                let mut at = line.find(quoted).unwrap();
                for option in quoted.split(',') {
                    if !["no-tls", "verify peer"].contains(&option) {
                        let message = format!("`ssl` has no option `{option}`");
                        let span = whole.part(at, option.len());
                        found.push(
                            Finding::warning(Statements::UnknownOption, message).at(span, ""),
                        );
                    }
                    at += option.len() + 1;
                }
            } else if !["bind", "password", "ssl"].contains(&word) {
                let span = whole.part(0, word.len());
                let message = format!("`{word}` is no statement");
                let mut finding = Finding::error(Statements::UnknownWord, message).at(span, "");
                if let Some(similar) = meant::closest(word, ["bind", "password", "ssl"]) {
                    finding = finding.suggest(span, similar);
                }
                found.push(finding);
            }
        }
    }
    render::sort(&mut found, &sources);
    (sources, found)
}

fn two_files() -> MemoryFiles {
    MemoryFiles::new()
        .with("/etc/proxy/10-global.cfg", "password hunter2\nssl \"verify peer,no-tsl\"\n")
        .with("/etc/proxy/20-site.cfg", "bind :80\nbnid :443\n")
        .with("/etc/proxy/notes.txt", "not read")
}

#[test]
fn an_argument_within_a_quoted_word_is_underlined() {
    let (sources, found) = check(&two_files());
    let expected = "\
warning[SP0102]: `ssl` has no option `no-tsl`
 --> /etc/proxy/10-global.cfg:2:18
  |
2 | ssl \"verify peer,no-tsl\"
  |                  ^^^^^^";
    assert_eq!(render::text(&found[0], &sources, Style::default()), expected);
}

#[test]
fn misspelt_word_in_the_second_file_gets_a_suggested_fix() {
    let (sources, found) = check(&two_files());
    let text = render::text(&found[1], &sources, Style::default());
    assert!(text.contains("--> /etc/proxy/20-site.cfg:2:1\n"), "{text}");
    assert!(text.contains("help: suggested fix\n"), "{text}");
    assert!(text.contains("+ bind :443"), "{text}");
}

#[test]
fn one_finding_may_point_into_several_files_and_shows_no_secret() {
    let (sources, mut found) = check(&two_files());
    let [first, _] = [0, 1].map(|n| sources.files().nth(n).unwrap().0);
    let finding = found.remove(1).also(Span::new(first, 0, 8), "after this");
    let text = render::text(&finding, &sources, Style::default());
    assert!(text.contains("20-site.cfg:2:1") && text.contains("10-global.cfg:1"), "{text}");
    assert!(text.contains("password *******") && !text.contains("hunter2"), "{text}");
}

#[test]
fn json_and_log_lines_use_the_format_of_the_language() {
    let (sources, found) = check(&two_files());
    assert_eq!(
        findings::Public::new(&sources).line(&found[1]),
        "[/etc/proxy/20-site.cfg:2] : `bnid` is no statement"
    );
    let json = render::json(&found, &sources);
    assert!(json.contains("\"severity\": \"warning\",\n    \"proxy\": false,\n"), "{json}");
    assert!(json.contains("\"severity\": \"error\",\n    \"proxy\": true,\n"), "{json}");
    assert_eq!(render::summary(&found), "1 error, 1 warning");
    assert_eq!(Code::find("UNKNOWN-WORD"), Some(Statements::UnknownWord.into()));
}

#[test]
fn only_keywords_and_addresses_of_a_line_are_published() {
    let mut sources = SourceMap::new();
    let file = sources.add_file("a.cfg", "ssl 192.0.2.1 Pa$$w0rd \"$VAR\" # is not", None);
    for (message, published) in [
        ("`ssl` has no option 'Pa$$w0rd'", "`ssl` has no option '…'"),
        ("Pa$$w0rd is not for (192.0.2.1)", "… is not for (192.0.2.1)"),
        ("the server's 'bind from-a-variable' isn't \"one\"", "the server's 'bind …' isn't \"…\""),
        ("cannot use 'don't tell' here", "cannot use '… …' here"),
        ("unmatched 'from a variable", "unmatched '… … …"),
    ] {
        let finding: Finding<Proxy> =
            Finding::error(Statements::UnknownWord, message).at(Span::new(file, 0, 3), "");
        assert_eq!(
            findings::Public::new(&sources).line(&finding),
            format!("[a.cfg:1] : {published}")
        );
    }
}
