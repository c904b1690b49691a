//! Reads files and directories into sections of lines, evaluating conditional blocks and expanding variables.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use findings::files::ReadError;
use findings::limits::{Limit, Size, limit_per_line};
use findings::source::{FileId, SourceMap, Span};
use findings::{Severity, pasted};
use textfile::NulByte;

use crate::diagnostics::{Finding, Findings, HaproxyLevel, Syntax, Usage};
use crate::files::inputs::{Inputs, Kind};
use crate::files::overlay::Overlay;
use crate::sections::small_sections;
use crate::syntax::lexer::Word;
use crate::syntax::{conditional, lexer};
use crate::version::{self, Change, Version};
use crate::{Config, Environment, Loaded, Options, Outline, render, sections};

/// The variable that selects how a master reloads.
const RELOAD: &str = "STANDFAST_RELOAD";

/// The maximum nesting of `.if`, as in HAProxy, and of ACLs that use each other.
pub(crate) const MAX_NESTING: usize = 100;
/// The maximum length of a line in bytes.
const MAX_LINE: usize = 1 << 20;

/// Whether a line starts with `no` or `default`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Prefix {
    #[default]
    None,
    /// `no`
    No,
    /// `default`
    Default,
}

/// One statement.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    /// The words, without `no` and `default`; never empty.
    pub(crate) words: Vec<Word>,
    /// `no`, `default`
    pub(crate) prefix: Prefix,
}

#[derive(Clone, Debug)]
pub(crate) struct Section {
    /// The section header: the type, the name and any arguments.
    pub(crate) head: Line,
    /// The lines of the section's body.
    pub(crate) lines: Vec<Line>,
}

/// A branch of `.if`.
pub(crate) struct Branch {
    /// Whether the current branch is taken. This implies that the enclosing branches are taken.
    active: bool,
    /// Whether no further branch can be taken: an earlier one was, or an enclosing branch is not.
    decided: bool,
    /// Whether `.else` has been seen.
    last: bool,
    span: Span,
}

/// Whether the lines inside these open branches are in effect.
pub(crate) fn is_active(branches: &[Branch]) -> bool {
    branches.last().is_none_or(|branch| branch.active)
}

struct Reader<'a> {
    sources: SourceMap,
    findings: Findings,
    size: Size,
    environment: Overlay<'a>,
    sections: Vec<Section>,
    /// See [`Loaded::changed_lines`].
    changed: Vec<(Change, Span)>,
    /// Whether secrets are masked. Masking may remove a quote, so a line with a syntax error is kept in its section.
    is_masked: bool,
}

pub(crate) fn read(paths: &[PathBuf], options: &Options, environment: &dyn Environment) -> Loaded {
    let reader = read_files(paths, options, environment);
    let Reader { mut sources, mut findings, environment, mut sections, mut changed, .. } = reader;
    if findings.is_stopped() {
        // A truncated configuration must not open files or run scripts.
        sections.clear();
    }
    findings.extend(invalid_version(&environment, &sections));
    let (mut config, changed_meanings) =
        sections::configuration(&sections, options, (&environment, &sources), &mut findings);
    changed.extend(changed_meanings);
    match environment.variable(RELOAD).as_deref() {
        None | Some("") => {}
        Some("new-worker") => config.global.new_worker_on_reload = true,
        Some(other) => {
            let message = format!("{RELOAD} is '{other}': the only valid value is 'new-worker'");
            let finding = Finding::error(Usage::Value, message);
            findings.push(where_set(finding, [RELOAD, other], &sections));
        }
    }
    config.environment = environment.variables().into();
    for program in &mut config.programs {
        program.environment.clone_from(&config.environment);
    }
    config.sources = sources.clone().into();
    let named = options.directory.clone().filter(|it| it.is_absolute());
    let directory = named.unwrap_or_else(|| environment.outer.real_path(Path::new(".")));
    let inputs = environment.inputs.finish(&config, directory, environment.outer);
    let (paths, options_used) = (paths.to_vec(), options.clone());
    config.inputs = Inputs { paths, options: options_used, ..inputs }.into();
    findings.extend(environment.side_files.finish(&mut sources));
    let mut findings = findings.into_vec();
    render::sort(&mut findings, &sources);
    // A line of `defaults` may be reported once for each proxy.
    findings.dedup_by(|next, last| next.code == Usage::NotActedOn.into() && next == last);
    limit_per_line(&mut findings, &sources);
    findings::declare_names(&mut findings, &environment.names.borrow());
    let has_errors = findings.iter().any(|it| it.class == HaproxyLevel::Alert);
    Loaded {
        config: (!has_errors).then_some(config),
        findings,
        sources,
        changed,
        zero_warning: options.zero_warning,
    }
}

pub(crate) fn preprocess(
    paths: &[PathBuf],
    options: &Options,
    environment: &dyn Environment,
    with_numbers: bool,
) -> Result<String, Box<Loaded>> {
    let Reader { sources, findings, sections, .. } = read_files(paths, options, environment);
    let findings = findings.into_vec();
    if findings.iter().any(|it| it.class == HaproxyLevel::Alert) {
        let changed = Vec::new();
        return Err(Box::new(Loaded {
            config: None,
            findings,
            sources,
            zero_warning: false,
            changed,
        }));
    }
    let mut text = String::new();
    for section in &sections {
        let body = section.lines.iter().map(|line| ("\t", line));
        for (indent, line) in [("", &section.head)].into_iter().chain(body) {
            if with_numbers {
                text.push_str(&format!("{}\t", sources.location(line.words[0].span).line));
            }
            let prefix = match line.prefix {
                Prefix::None => "",
                Prefix::No => "no ",
                Prefix::Default => "default ",
            };
            text.extend([indent, prefix]);
            text.extend(line.words.iter().flat_map(|word| [word.text.as_str(), " "]));
            text.push('\n');
        }
    }
    Ok(text)
}

/// Splits files, and the files in folders, into sections.
fn read_files<'a>(
    paths: &[PathBuf],
    options: &Options,
    environment: &'a dyn Environment,
) -> Reader<'a> {
    let mut reader = Reader::new(paths, options, environment);
    for path in paths {
        let entries = {
            let _kind = reader.environment.reading(Kind::Configuration);
            reader.environment.folder(path)
        };
        match entries {
            None => reader.file(path),
            Some(entries) => {
                for entry in entries {
                    if crate::is_read_from_folder(&entry) && environment.folder(&entry).is_none() {
                        reader.file(&entry);
                    }
                }
            }
        }
    }
    reader
}

pub(crate) fn outline(texts: &[(&Path, &str)], environment: &dyn Environment) -> Outline {
    let paths: Vec<PathBuf> = texts.iter().map(|(path, _)| path.to_path_buf()).collect();
    let mut reader = Reader::new(&paths, &Options::default(), environment);
    reader.is_masked = true;
    for (path, text) in texts {
        reader.text(path, text);
    }
    Outline::new(&reader.sections)
}

impl Config {
    /// The effective lines, with the variables and options that the configuration was loaded with. Does no I/O.
    pub fn outline(&self) -> Outline {
        let Inputs { paths, options, environment, .. } = &*self.inputs;
        let mut reader = Reader::new(paths, options, environment);
        for (_, file) in self.sources.files() {
            reader.text(file.path(), file.text());
        }
        Outline::new(&reader.sections)
    }
}

/// The error for a named version that is not valid.
fn invalid_version(environment: &Overlay<'_>, sections: &[Section]) -> Option<Finding> {
    let named =
        environment.variable(version::VARIABLE).filter(|it| Version::parse(it).is_none())?;
    let error = |source| {
        let message = format!("{source} is '{named}': expected a version such as 3.2");
        Finding::error(Syntax::Version, message)
    };
    Some(match environment.explicit_variable(version::VARIABLE) {
        Some(_) => where_set(error(version::VARIABLE), [version::VARIABLE, &named], sections),
        None => error(version::RECORD),
    })
}

/// Points a finding about a variable, given as name and value, to the line that has set it.
fn where_set(finding: Finding, variable: [&str; 2], sections: &[Section]) -> Finding {
    let mut lines = sections.iter().flat_map(|it| &it.lines).map(|it| it.words.as_slice());
    let line = lines.rfind(|words| {
        matches!(words[0].text.as_str(), "setenv" | "presetenv")
            && words[1..].iter().map(|it| it.text.as_str()).eq(variable)
    });
    match line {
        Some([.., value]) => finding.at(value.span, ""),
        _ => finding.help("the value comes from the process environment, not from this file"),
    }
}

impl<'a> Reader<'a> {
    fn new(paths: &[PathBuf], options: &Options, environment: &'a dyn Environment) -> Self {
        let mut builtin = BTreeMap::new();
        let names: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
        builtin.insert("HAPROXY_CFGFILES", names.join(";"));
        let peer = options.local_peer.clone().unwrap_or_else(|| environment.host_name());
        builtin.insert("HAPROXY_LOCALPEER", peer.clone());
        if options.master_worker {
            builtin.insert("HAPROXY_MWORKER", "1".to_owned());
        }
        for (name, format) in small_sections::LOG_FORMATS {
            builtin.insert(name, (*format).to_owned());
        }
        let mut reader = Self {
            sources: SourceMap::new(),
            findings: Findings::default(),
            size: Size::default(),
            environment: Overlay::new(environment, builtin),
            sections: Vec::new(),
            changed: Vec::new(),
            is_masked: false,
        };
        reader.environment.inputs.host_name(peer);
        reader.environment.has_local_peer = options.local_peer.is_some();
        reader.environment.ipv4_first.set(options.ipv4_first);
        for socket in &options.master_api {
            let address = socket.split(',').next().unwrap_or_default();
            reader.environment.list_socket("HAPROXY_MASTER_CLI", address);
        }
        reader
    }

    fn file(&mut self, path: &Path) {
        if self.findings.is_stopped() {
            return;
        }
        let content = {
            let _kind = self.environment.reading(Kind::Configuration);
            self.environment.read(path)
        };
        match content.map(|bytes| textfile::decode(&bytes)) {
            Ok(Ok(text)) => self.text(path, &sample::raw::hide(&text)),
            Ok(Err(nul)) => {
                let text = sample::raw::hide(nul.before()) + "\0";
                let end = text.len();
                let file = self.sources.add_file(path.to_owned(), text, None);
                let message = format!("this line contains a NUL byte; {}", NulByte::ADVICE);
                let finding = Finding::error(Syntax::Unreadable, message);
                self.findings.push(finding.at(file_span(file, end - 1, end), ""));
            }
            Err(error) => {
                // Tools match on the system's error text.
                let reason = match error {
                    ReadError::Missing => "No such file or directory".to_owned(),
                    other => other.to_string(),
                };
                let message = format!(
                    "Cannot open configuration file/directory {} : {reason}",
                    path.display()
                );
                self.findings.push(Finding::error(Syntax::Unreadable, message));
            }
        }
    }

    fn text(&mut self, path: &Path, text: &str) {
        if let Err(limit) = self.size.add_bytes(text.len()) {
            let file = self.sources.add_file(path.to_owned(), "", None);
            return self.findings.push(limit.finding().at(file_span(file, 0, 0), ""));
        }
        let file = self.sources.add_file(path.to_owned(), text.to_owned(), None);
        let mut branches: Vec<Branch> = Vec::new();
        let is_literal = pasted::is_literal(text);
        let (first, mut start) = (self.sections.len(), 0);
        for (number, whole) in text.split_inclusive('\n').enumerate() {
            let span = file_span(file, start, start + whole.trim_end_matches(['\n', '\r']).len());
            start += whole.len();
            let line = &whole[..(span.end - span.start) as usize];
            if line.len() > MAX_LINE {
                self.findings.push(Limit::Line(MAX_LINE).finding().at(span.part(0, 1), ""));
            }
            if self.findings.is_stopped() {
                return;
            }
            if !whole.ends_with('\n') {
                let message = format!(
                    "Missing LF on last line, file might have been truncated at position {}",
                    whole.len()
                );
                self.findings.push(Finding::error(Syntax::NoFinalNewline, message).at(span, ""));
            }
            let trimmed = line.trim_start();
            if trimmed.is_empty() || trimmed.starts_with('#') {
                continue;
            }
            let active = is_active(&branches);
            if !active && !trimmed.starts_with('.') {
                continue;
            }
            let section = self.sections[first..].last().map(|it| {
                // The section's name, or its type if it has no name.
                it.head.words.get(1).unwrap_or(&it.head.words[0]).text.as_str()
            });
            let environment = &self.environment;
            let variable = |name: &str| match name {
                ".FILE" => Some(path.display().to_string()),
                ".LINE" => Some((number + 1).to_string()),
                ".SECTION" => Some(section.unwrap_or_default().to_owned()),
                _ => environment.variable(name),
            };
            let (line, found) = match is_literal {
                true => (line.into(), Vec::new()),
                false => crate::syntax::pasted::statement(line, span),
            };
            self.findings.extend(found);
            let words = match lexer::split_with_unset(&line, span, &variable) {
                Ok((words, unset)) => {
                    let empty =
                        unset.iter().filter_map(|it| crate::syntax::unset::secret(&words, it));
                    self.findings.extend(empty);
                    let dropped =
                        unset.iter().find(|it| it.expands_to_nothing && it.index < words.len());
                    if let Some(dropped) = dropped.filter(|_| !environment.version().is_named()) {
                        self.changed.push((Change::UnsetVariable, dropped.word.span));
                    }
                    words
                }
                Err(_) if self.is_masked => {
                    line.split_whitespace().map(|it| Word::synthetic(it, span)).collect()
                }
                Err((at, message)) => {
                    let message = format!("{message} at position {}", at + 1);
                    let span = span.part(at, 1);
                    self.findings.push(Finding::error(Syntax::Quoting, message).at(span, ""));
                    continue;
                }
            };
            if let Err(limit) = self.size.add_words(words.len()) {
                return self.findings.push(limit.finding().at(span, ""));
            }
            // An unset variable may make the whole line empty.
            let Some(word) = words.first().filter(|word| !word.text.is_empty()) else { continue };
            if word.text.starts_with('.') && trimmed.starts_with('.') {
                let rest: Vec<&str> = words[1..].iter().map(|word| word.text.as_str()).collect();
                let (rest, keyword) = (rest.join(" "), word.text.clone());
                if (keyword == ".if" && active || keyword == ".elif")
                    && !environment.version().is_named()
                    && conditional::differs_from_baseline(&rest, &variable)
                {
                    self.changed.push((Change::Conditions, span));
                }
                let result = directive(&keyword, &rest, span, &mut branches, &variable);
                self.findings.extend(result.map(|finding| finding.at(span, "")));
                continue;
            }
            self.line(words, first);
        }
        for branch in branches {
            let message = "'.if' without '.endif'";
            self.findings.push(Finding::error(Syntax::Conditional, message).at(branch.span, ""));
        }
    }

    /// Adds an effective line. `first` is the index of the first section of the current file.
    fn line(&mut self, mut words: Vec<Word>, first: usize) {
        let prefix = match words[0].text.as_str() {
            "no" => Prefix::No,
            "default" => Prefix::Default,
            _ => Prefix::None,
        };
        if prefix != Prefix::None && words.len() > 1 {
            words.remove(0);
        }
        while words.len() > 1 && words.last().is_some_and(|word| word.text.is_empty()) {
            words.pop();
        }
        words.shrink_to_fit();
        let line = Line { words, prefix };
        let word = &line.words[0];
        if small_sections::KINDS.contains(&word.text.as_str()) {
            self.sections.push(Section { head: line, lines: Vec::new() });
            return;
        }
        match self.sections[first..].last_mut() {
            Some(section) => {
                if section.head.words[0].text == "global" {
                    self.environment.change(&line.words);
                }
                section.lines.push(line);
            }
            None => {
                let message = format!("unknown keyword '{}' out of section", word.text);
                let mut finding =
                    Finding::error(Syntax::OutsideSections, message).at(word.span, "");
                if let Some(kind) =
                    findings::meant::guess(&word.text, small_sections::KINDS.iter().copied())
                {
                    finding = finding.suggest_guess(word.span, kind);
                }
                self.findings.push(finding);
            }
        }
    }
}

fn file_span(file: FileId, start: usize, end: usize) -> Span {
    Span::new(file, findings::source::offset(start), findings::source::offset(end))
}

/// Handles a line that starts with `.`, and returns its finding, if any.
pub(crate) fn directive(
    keyword: &str,
    rest: &str,
    span: Span,
    branches: &mut Vec<Branch>,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Option<Finding> {
    let invalid = |message: String| Some(Finding::error(Syntax::Conditional, message));
    let active = is_active(branches);
    let evaluate = |keyword: &str| {
        conditional::evaluate(rest, variable).map_err(|(at, message)| {
            Box::new(Finding::error(
                Syntax::Conditional,
                format!("{message} '{rest}' in '{keyword}' at position {}", at + 1),
            ))
        })
    };
    match keyword {
        ".if" if branches.len() == MAX_NESTING => {
            Some(Limit::Nesting("'.if'", MAX_NESTING).finding())
        }
        ".if" => {
            let (value, problem) = match active.then(|| evaluate(keyword)) {
                None => (false, None),
                Some(Ok(value)) => (value, None),
                Some(Err(finding)) => (false, Some(*finding)),
            };
            branches.push(Branch { active: value, decided: value || !active, last: false, span });
            problem
        }
        ".elif" | ".else" => {
            let Some(branch) = branches.last_mut() else {
                return invalid(format!("lone '{keyword}' with no matching '.if'"));
            };
            if std::mem::replace(&mut branch.last, keyword == ".else") {
                return invalid(format!("'{keyword}' after '.else' is not permitted"));
            }
            let value = !branch.decided
                && (keyword == ".else"
                    || match evaluate(keyword) {
                        Ok(value) => value,
                        Err(finding) => return Some(*finding),
                    });
            branch.active = value;
            branch.decided |= value;
            None
        }
        ".endif" => match branches.pop() {
            Some(_) => None,
            None => invalid("lone '.endif' with no matching '.if'".to_owned()),
        },
        _ if !active => None,
        ".diag" => None,
        ".notice" => Some(
            Finding::new(Severity::Advice, Syntax::Message, format!("'{rest}'"))
                .class(HaproxyLevel::Notice),
        ),
        ".warning" => Some(Finding::warning(Syntax::Message, format!("'{rest}'"))),
        ".alert" => Some(Finding::error(Syntax::Message, format!("'{rest}'"))),
        _ => invalid(format!("unknown directive '{keyword}'")),
    }
}
