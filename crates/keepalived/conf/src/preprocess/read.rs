//! Opens files and reads lines from the current input frame.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use findings::limits::Limit;
use findings::source::{FileId, Span, offset};
use textfile::NulByte;

use super::line::Line;
use super::{
    Frame, KEEPALIVED_MAX_LINE, MAX_LINE, Preprocessor, budget, comment, define, is_space,
    is_space_byte, normalise,
};
use crate::bytes;
use crate::diagnostic::{self, IntoDiagnostic, Preprocess, Syntax};

/// The class of a byte in the fast path, which handles lines that only need their comment removed.
#[derive(Clone, Copy)]
enum Class {
    Word,
    Space,
    Open,
    Close,
    Newline,
    Comment,
    /// Significant to the preprocessor or the lexer, or not ASCII.
    Special,
}

const CLASSES: [Class; 256] = {
    let mut classes = [Class::Word; 256];
    let mut byte = 0;
    while byte < 256 {
        classes[byte] = match byte as u8 {
            b'\n' => Class::Newline,
            b'{' => Class::Open,
            b'}' => Class::Close,
            b'#' | b'!' => Class::Comment,
            b'"' | b'\'' | b'\\' | b'$' | 0x80.. => Class::Special,
            b if is_space_byte(b) => Class::Space,
            _ => Class::Word,
        };
        byte += 1;
    }
    classes
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PieceKind {
    Word,
    Open,
    Close,
}

/// A word or brace of a line that needs no preprocessing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlainPiece {
    pub(crate) kind: PieceKind,
    /// Its first byte in the file.
    pub(crate) start: u32,
    /// One past its last byte.
    pub(crate) end: u32,
}

impl Preprocessor<'_> {
    pub(super) fn push_file(&mut self, path: &Path, raw: Vec<u8>, included_from: Option<Span>) {
        let bytes = match textfile::decode(&raw) {
            Ok(bytes) => bytes,
            Err(nul) => return self.refuse_file(path, &nul, included_from),
        };
        drop(raw);
        let (text, invalid_at) = match String::from_utf8(bytes) {
            Ok(text) => (text, None),
            Err(error) => {
                let at = error.utf8_error().valid_up_to();
                (bytes::to_text(error.as_bytes()), Some(at))
            }
        };
        let id = self.sources.add_file(path, text, included_from);
        let text = self.sources.shared_text(id);
        if let Some(at) = invalid_at {
            let span = Span::new(id, offset(at), offset(at + bytes::SUBSTITUTE_LENGTH));
            Syntax::NotUtf8
                .warning("the file is not UTF-8 text")
                .unreported()
                .at(span, "first invalid byte")
                .help("save the file as UTF-8; this changes any password that contains such bytes")
                .report_to(self);
        }
        let absolute = self.files.current_dir().join(path);
        let directory = absolute.parent().unwrap_or(Path::new("/"));
        let directory = Rc::from(normalise(directory));
        let is_reread = !self.opened.insert(normalise(&absolute));
        let work = if is_reread { budget::REREAD_BYTE * text.len() } else { 0 };
        if self.spend(work) {
            let checks_before = self.checks;
            self.frames.push(Frame::File { id, text, at: 0, directory, checks_before, is_reread });
        }
    }

    /// A file with a NUL byte is not text. Running without it, or with a part of it, could cost a VIP.
    fn refuse_file(&mut self, path: &Path, nul: &NulByte, included_from: Option<Span>) {
        let text = bytes::to_text(nul.before()) + "\0";
        let end = offset(text.len());
        let id = self.sources.add_file(path, text, included_from);
        Syntax::NulByte
            .error(format!("this line contains a NUL byte; {}", NulByte::ADVICE))
            .class(diagnostic::Class::Fatal)
            .at(Span::new(id, end - 1, end), "")
            .report_to(self);
    }

    /// The fast path: consumes and splits the next line of a file if it needs no preprocessing, like nearly all lines
    /// of a large file. `None`: nothing was consumed, and the line needs the full preprocessor.
    pub(crate) fn plain_line(&mut self, pieces: &mut Vec<PlainPiece>) -> Option<FileId> {
        let Some(Frame::File { id, text, at, is_reread: false, .. }) = self.frames.last_mut()
        else {
            return None;
        };
        self.budget.applies = false;
        let bytes = text.as_bytes();
        loop {
            pieces.clear();
            let mut end = *at;
            // A last line without a newline also takes the slow path.
            loop {
                let byte = *bytes.get(end)?;
                let start = end;
                end += 1;
                let kind = match CLASSES[usize::from(byte)] {
                    Class::Word => {
                        let word = |b: &u8| matches!(CLASSES[usize::from(*b)], Class::Word);
                        while bytes.get(end).is_some_and(word) {
                            end += 1;
                        }
                        PieceKind::Word
                    }
                    Class::Space => continue,
                    // It may open a template.
                    Class::Open if matches!(bytes.get(end), Some(b'{' | b'%')) => return None,
                    Class::Open => PieceKind::Open,
                    Class::Close => PieceKind::Close,
                    Class::Newline => break,
                    Class::Comment => {
                        let glued = start > *at && !bytes[start - 1].is_ascii_whitespace();
                        let length =
                            bytes[end..].iter().position(|b| !b.is_ascii() || *b == b'\n')?;
                        end += length + 1;
                        if glued || bytes[end - 1] != b'\n' {
                            return None;
                        }
                        break;
                    }
                    Class::Special => return None,
                };
                if end - *at > KEEPALIVED_MAX_LINE {
                    return None;
                }
                pieces.push(PlainPiece { kind, start: offset(start), end: offset(end) });
            }
            if end - 1 - *at > KEEPALIVED_MAX_LINE {
                return None;
            }
            // The text after a brace counts as a new line.
            let mut starts_line = true;
            for piece in &*pieces {
                if std::mem::replace(&mut starts_line, piece.kind != PieceKind::Word) {
                    match &bytes[piece.start as usize..] {
                        [b'@' | b'~', ..] => return None,
                        [b'i', rest @ ..] if rest.starts_with(b"nclude") => return None,
                        _ => {}
                    }
                }
            }
            *at = end;
            if !pieces.is_empty() {
                return Some(*id);
            }
        }
    }

    /// Takes the next raw line, without its comment, from the innermost frame.
    pub(super) fn fetch(&mut self, out: &mut Line) -> bool {
        out.clear();
        loop {
            match self.frames.last_mut() {
                None => return false,
                Some(&mut Frame::File { checks_before, is_reread, .. }) => {
                    self.budget.applies = is_reread;
                    if self.fetch_from_file(out).is_some() {
                        return true;
                    }
                    // `include_check` applies until the end of its file.
                    self.checks = checks_before;
                    self.frames.pop();
                }
                Some(Frame::Lines { lines, at, trail }) => {
                    if let Some(line) = lines.get(*at) {
                        *at += 1;
                        out.push_expanded(line, *trail);
                        return self.spend(out.work());
                    }
                    self.frames.pop();
                }
                Some(Frame::Rest(rest)) => {
                    std::mem::swap(out, rest);
                    self.frames.pop();
                    return true;
                }
                Some(Frame::Loop { repeat, .. }) => {
                    let work = budget::VARIABLE * repeat.variables.len();
                    if self.spend(work) && !self.next_iteration() {
                        self.frames.pop();
                    }
                }
            }
        }
    }

    /// Reads a line of a file. Returns whether the line is continued, or `None` at the end of the file.
    pub(super) fn fetch_from_file(&mut self, out: &mut Line) -> Option<bool> {
        let Some(Frame::File { id, text, at, .. }) = self.frames.last_mut() else { return None };
        let (id, start) = (*id, *at);
        let text = Arc::clone(text);
        if start >= text.len() {
            return None;
        }
        let end = text[start..].find('\n').map_or(text.len(), |i| start + i);
        *at = end + 1;
        if end - start > MAX_LINE {
            self.exceed(Limit::Line(MAX_LINE), Span::new(id, offset(start), offset(start)));
            return Some(false);
        }
        let raw = &text[start..end];
        let stripped = comment::strip(raw);
        if let Some(quote) = stripped.open_quote {
            let span = Span::new(id, offset(start + quote), offset(start + stripped.text.end));
            Syntax::UnclosedQuote
                .error("this quote is not closed on its line")
                .at(span, "all of this is taken as the quoted text")
                .help("close it with a second `\"`; quoted text cannot span lines")
                .report_to(self);
        }
        if stripped.text.end > KEEPALIVED_MAX_LINE {
            let cut = floor(raw, KEEPALIVED_MAX_LINE);
            let span = Span::new(id, offset(start + cut), offset(start + stripped.text.end));
            Preprocess::LongLine
                .warning(format!("this line is longer than {KEEPALIVED_MAX_LINE} characters"))
                .at(span, "Keepalived reads this as a new line")
                .help("break the line; within a definition a `\\` at the end continues it")
                .report_to(self);
        }
        let mut range = stripped.text.clone();
        if let Some(sign) = stripped.glued.filter(|_| !range.is_empty()) {
            let word = raw[..sign].rfind(is_space).map_or(0, |i| i + 1);
            let span = Span::new(id, offset(start + word), offset(start + range.end));
            let rest = Span::new(id, offset(start + sign), offset(end));
            Syntax::GluedComment
                .advice("a comment starts directly after a value")
                .at(span, "the value ends here")
                .also(rest, "this is a comment")
                .help(
                    "add a space before the comment; if the character is part of the value, put the value in double quotes",
                )
                .report_to(self);
        }
        let continued = stripped.continued;
        if raw[range.clone()].ends_with('\\') {
            // Drop the backslash. The caller decides whether it continues the line.
            range = comment::trim(raw, range.start..range.end - 1);
        }
        let mut from = range.start;
        for escape in stripped.escapes.into_iter().filter(|i| range.contains(i)) {
            out.push_source(&raw[from..escape], id, start + from);
            from = escape + 1;
        }
        out.push_source(&raw[from..range.end], id, start + from);
        Some(continued)
    }

    /// Handles a trailing backslash outside a definition. It is kept at the end of a password: a node that sent less
    /// than Keepalived would be a second MASTER.
    pub(super) fn stray_backslash(&mut self, line: &mut Line) {
        let Some(Frame::File { id, text, at, .. }) = self.frames.last() else { return };
        if line.is_empty() || !self.continues() || define::definition(line.text()).is_some() {
            return;
        }
        let Some(backslash) = text[..at - 1].rfind('\\') else { return };
        // Ignore a backslash in a comment.
        let last = line.span(line.text().len()..line.text().len(), &self.sources).start;
        let between = text.get(last as usize..backslash).unwrap_or("#");
        if between.is_empty() && ends_with_password(line.text()) {
            line.push_source("\\", *id, backslash);
        } else if between.trim_matches(is_space).is_empty() && !line.text().starts_with('@') {
            let span = Span::new(*id, offset(backslash), offset(backslash + 1));
            // Without the backslash a lone keyword would lack its argument, which is fatal.
            let is_kept = line.text().bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
            let consequence = if is_kept {
                line.push_source("\\", *id, backslash);
                "part of the preceding word, as in Keepalived"
            } else {
                "ignored; Keepalived treats it as part of the line"
            };
            Preprocess::Backslash
                .warning("line continuation works only within a definition")
                .unreported()
                .at(span, consequence)
                .help("write all of it on one line")
                .report_to(self);
        }
    }

    /// Whether the line of the file that was read last is continued by a backslash.
    pub(super) fn continues(&self) -> bool {
        let Some(Frame::File { text, at, .. }) = self.frames.last() else { return false };
        // A last line without a newline cannot be continued.
        let line = text.get(..*at).and_then(|read| read.lines().next_back());
        line.is_some_and(|line| line.contains('\\') && comment::strip(line).continued)
    }
}

/// Whether a line is `auth_pass` and one word, optionally after a condition.
fn ends_with_password(text: &str) -> bool {
    let mut words = text.split_ascii_whitespace().skip_while(|word| word.starts_with('@'));
    words.next() == Some("auth_pass") && words.count() == 1
}

/// The greatest character boundary that is not above `at`.
fn floor(text: &str, at: usize) -> usize {
    (0..=at.min(text.len())).rev().find(|i| text.is_char_boundary(*i)).unwrap_or(0)
}
