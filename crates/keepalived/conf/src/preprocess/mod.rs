//! The preprocessor: from files to the lines that the configuration consists of.
//!
//! ```text
//!   file ──┐
//! include ─┤  comments off → @id → $NAME= → ~SEQ/~LST → include → $NAME expanded ──► Line
//!   $DEF ──┤                  ▲                                        │
//!   ~SEQ ──┘                  └──────── a line that came from one ─────┘
//! ```
//!
//! Lines are pulled one at a time with [`Preprocessor::next_line`], or with [`Preprocessor::plain_line`] if they need
//! no preprocessing. Open inputs form a stack of frames: files, the lines of a definition, the iterations of a
//! sequence, and the text after a brace. Text is never copied ahead, and a
//! [`budget`] bounds the work that definitions, sequences and includes can cause.

pub(crate) mod budget;
mod comment;
mod define;
mod expand;
pub(crate) mod include;
mod include_line;
mod iteration;
mod line;
mod pasted;
mod read;
mod repeat;
mod undefined;

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

pub use comment::digest_of_lines;
pub(crate) use comment::{is_space, is_space_byte};
pub(crate) use line::Line;
pub(crate) use read::{PieceKind, PlainPiece};

use crate::Options;
use crate::diagnostic::{
    Class, Code, Diagnostic, Diagnostics, IntoDiagnostic, Keepalived, Preprocess,
};
use crate::lexer::{self, Piece};
use budget::Budget;
use expand::Expanded;
use findings::Collector;
use findings::files::FileSystem;
use findings::limits::Size;
use findings::source::{FileId, SourceMap, Span, TrailId};
use include::Checks;
use repeat::Repeat;
use undefined::Leftover;

/// Keepalived reads a line into a buffer of 1024 bytes, newline and terminator included.
const KEEPALIVED_MAX_LINE: usize = 1022;
/// Longer lines are refused.
const MAX_LINE: usize = 64 << 10;
/// The id that always matches: `@standfast` lines.
const STANDFAST_ID: &str = "standfast";
const MAX_INCLUDE_DEPTH: usize = 64;
/// The total number of files.
const MAX_FILES: usize = 16_384;
const MAX_EXPANSION_DEPTH: usize = 200;
/// The maximum length of an expanded line: eight times Keepalived's limit.
const MAX_EXPANDED_LINE: usize = 8 << 10;

/// The value of a definition.
#[derive(Clone, Debug)]
enum Body {
    /// The lines of a definition.
    Lines(Rc<[Line]>),
    /// The value of a counting variable, computed at its use.
    Number(Rc<str>),
}

#[derive(Clone, Debug)]
struct Definition {
    body: Body,
    /// The span of the name in the definition.
    at: Span,
    used: bool,
    /// Whether it is the variable of a sequence.
    variable: bool,
}

/// A source of lines.
enum Frame {
    File {
        id: FileId,
        text: Arc<String>,
        at: usize,
        directory: Rc<Path>,
        checks_before: Checks,
        is_reread: bool,
    },
    Lines {
        lines: Rc<[Line]>,
        at: usize,
        trail: TrailId,
    },
    Rest(Line),
    Loop {
        repeat: Repeat,
        iteration: usize,
        specification: Line,
        body: Rc<[Line]>,
        used_at: Span,
    },
}

pub(crate) struct Preprocessor<'a> {
    files: &'a dyn FileSystem,
    options: &'a Options,
    pub(crate) sources: SourceMap,
    pub(crate) diagnostics: Diagnostics,
    size: Size,
    /// The findings reported so far, so that a line in a sequence is reported only once.
    reported: HashSet<(Code, FileId, u32)>,
    frames: Vec<Frame>,
    definitions: HashMap<Rc<str>, Definition>,
    leftovers: Vec<Leftover>,
    checks: Checks,
    random: u64,
    /// The files that were opened so far.
    opened: HashSet<PathBuf>,
    budget: Budget,
    /// For each file with pasted characters: whether it declares them literal.
    literal_files: HashMap<FileId, bool>,
}

impl Collector<Keepalived> for Preprocessor<'_> {
    /// Reports each code only once per source position.
    fn report(&mut self, diagnostic: Diagnostic) {
        if self.budget.applies {
            self.budget.spent += budget::FINDING;
        }
        let key =
            diagnostic.primary.as_ref().map(|it| (diagnostic.code, it.span.file, it.span.start));
        if key.is_none_or(|key| !self.reported.contains(&key)) {
            let listed = self.diagnostics.len();
            self.diagnostics.push(diagnostic);
            self.reported.extend(key.filter(|_| self.diagnostics.len() > listed));
        }
    }
}

impl<'a> Preprocessor<'a> {
    /// Opens the main file. A failure is reported as a diagnostic, and yields no lines.
    pub(crate) fn open(files: &'a dyn FileSystem, options: &'a Options, path: &Path) -> Self {
        let mut this = Self {
            files,
            options,
            sources: SourceMap::new(),
            diagnostics: Diagnostics::default(),
            size: Size::default(),
            reported: HashSet::new(),
            frames: Vec::new(),
            definitions: HashMap::new(),
            leftovers: Vec::new(),
            checks: if options.all_checks { Checks::ALL } else { Checks::default() },
            random: options.seed,
            opened: HashSet::new(),
            budget: Budget::default(),
            literal_files: HashMap::new(),
        };
        match crate::files::read_main(files, path) {
            Ok(bytes) => match this.size.add_bytes(bytes.len()) {
                Ok(()) => this.push_file(path, bytes, None),
                Err(limit) => {
                    let file = this.sources.add_file(path, "", None);
                    this.exceed(limit, Span::new(file, 0, 0));
                }
            },
            Err(error) => {
                let message = format!("cannot read {}: {error}", path.display());
                this.diagnostics
                    .push(Preprocess::Unreadable.error(message).class(Class::Unreadable));
                // Register the file anyway, so that spans can refer to it.
                this.sources.add_file(path, "", None);
            }
        }
        this
    }

    /// Puts the next line that is not empty into `line`; `false` at the end.
    pub(crate) fn next_line(&mut self, line: &mut Line) -> bool {
        while !self.diagnostics.is_stopped() && self.fetch(line) {
            self.stray_backslash(line);
            if self.process(line) && !line.is_empty() {
                if self.is_counting() && !self.spend(line.work()) {
                    break;
                }
                self.put_back_rest(line);
                self.note_leftovers(line);
                return true;
            }
        }
        line.clear();
        false
    }

    /// Reports names that were never defined or never used, which is known only at the end.
    pub(crate) fn finish(&mut self) {
        let leftovers = std::mem::take(&mut self.leftovers);
        for diagnostic in undefined::diagnose(&leftovers, &self.definitions, &self.sources) {
            diagnostic.report_to(self);
        }
    }

    /// Runs a raw line through all stages. Returns `false` if nothing of it remains.
    fn process(&mut self, line: &mut Line) -> bool {
        let mut condition_seen = false;
        loop {
            self.resolve_pasted(line);
            let text = line.text();
            match text.as_bytes().first() {
                None => return false,
                Some(b'@') if !condition_seen => {
                    condition_seen = true;
                    if !self.condition(line) {
                        return false;
                    }
                    continue;
                }
                Some(b'$') => {
                    if let Some(found) = define::definition(text) {
                        self.define(line, found);
                        return false;
                    }
                    if let Some(range) = define::near_definition(text) {
                        let span = line.span(range.clone(), &self.sources);
                        Preprocess::DefinitionSyntax
                            .warning("this defines nothing")
                            .at(span, "a definition is written `$NAME=VALUE`")
                            .help(
                                "put no space before the equals sign; a name consists of letters, digits and `_`, and does not start with a digit",
                            )
                            .report_to(self);
                    }
                }
                Some(b'~') => {
                    if let Some(word) = repeat::starts(text) {
                        self.repeat(line, word);
                        return false;
                    }
                }
                Some(b'i') => {
                    if let Some((checks, at)) = include::recognise(text) {
                        if !matches!(self.expand_from(line, at), Expanded::Stopped) {
                            self.include(line, checks, at);
                        }
                        return false;
                    }
                    if text.starts_with("include_check") {
                        self.include_check(line);
                    }
                }
                _ => {}
            }
            match self.expand(line) {
                Expanded::Done => {
                    self.resolve_pasted(line);
                    let text = line.text();
                    let trimmed = comment::trim(text, 0..text.len());
                    line.keep(trimmed);
                    return true;
                }
                Expanded::HeadChanged => {
                    let text = line.text();
                    let trimmed = comment::trim(text, 0..text.len());
                    line.keep(trimmed);
                }
                Expanded::Stopped => return false,
            }
        }
    }

    /// The text after a brace counts as a new line. If it begins with a condition, a sequence or an include, it is
    /// split off and processed next.
    fn put_back_rest(&mut self, line: &mut Line) {
        let text = line.text();
        let mut at = 0;
        while let Some((piece, next)) = lexer::piece(text, at) {
            at = next;
            let range = comment::trim(text, at..text.len());
            let rest = &text[range.clone()];
            if !matches!(piece, Piece::Word { .. })
                && (rest.starts_with('@')
                    || repeat::starts(rest).is_some()
                    || include::recognise(rest).is_some())
            {
                let mut rest = Line::default();
                rest.push_part(line, range);
                self.frames.push(Frame::Rest(rest));
                line.keep(0..at);
                return;
            }
        }
    }

    /// Evaluates `@ID …` or `@^ID …`, and leaves the rest in `line`. `@standfast` is always true, so that a file that
    /// is shared with Keepalived can have lines for either program.
    fn condition(&mut self, line: &mut Line) -> bool {
        let text = line.text();
        let end = text.find(is_space).unwrap_or(text.len());
        let (negative, id) = match text[1..end].strip_prefix('^') {
            Some(id) => (true, id),
            None => (false, &text[1..end]),
        };
        if id.is_empty() {
            let span = line.span(0..end, &self.sources);
            Preprocess::UnusedCondition
                .advice("no configuration id follows the `@`")
                .at(span, if negative { "always true" } else { "never true" })
                .help("write the id directly after it: `@main`, or `@^main` for all others")
                .report_to(self);
            let text = line.text();
            let rest = comment::trim(text, end..text.len());
            line.keep(rest);
            return negative;
        }
        let matches = (id == self.options.config_id || id == STANDFAST_ID) != negative;
        let rest = comment::trim(text, end..text.len());
        line.keep(rest);
        matches
    }

    fn define(&mut self, line: &Line, found: define::Definition) {
        let at = line.span(0..found.name.end, &self.sources);
        let name: Rc<str> = Rc::from(&line.text()[found.name]);
        let mut first = Line::default();
        first.push_part(line, found.value);
        let mut lines = vec![first];
        // Only a line that comes directly from a file can be continued.
        while matches!(self.frames.last(), Some(Frame::File { .. })) && self.continues() {
            let mut next = Line::default();
            if self.diagnostics.is_stopped() || self.fetch_from_file(&mut next).is_none() {
                break;
            }
            lines.push(next);
            self.count_words(1, at);
        }
        self.count_words(1, at);
        // `$NAME= \` and then the text on lines of its own.
        if lines.len() > 1 && lines[0].is_empty() {
            lines.remove(0);
        }
        let used = self.definitions.get(&name).is_some_and(|old| old.used);
        let body = Body::Lines(lines.into());
        self.definitions.insert(name, Definition { body, at, used, variable: false });
    }

    /// The directory of the file that is being read.
    fn directory(&self) -> Rc<Path> {
        self.frames
            .iter()
            .rev()
            .find_map(|frame| match frame {
                Frame::File { directory, .. } => Some(Rc::clone(directory)),
                _ => None,
            })
            .unwrap_or_else(|| Rc::from(Path::new("/")))
    }
}

/// Resolves `.` and `..` lexically, without accessing the file system.
fn normalise(path: &Path) -> PathBuf {
    let mut normalised = PathBuf::new();
    for component in path.components() {
        match component {
            std::path::Component::CurDir => {}
            std::path::Component::ParentDir => {
                normalised.pop();
            }
            other => normalised.push(other),
        }
    }
    normalised
}
