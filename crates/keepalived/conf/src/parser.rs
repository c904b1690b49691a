//! The parser: turns lines into words and braces, from which [`crate::nesting`] builds the tree.

use std::sync::Arc;

use findings::source::{FileId, Span};
use smol_str::SmolStr;

use crate::keywords::{self, Content};
use crate::lexer::{self, Piece};
use crate::nesting::{Nesting, child};
use crate::preprocess::{Line, PieceKind, PlainPiece, Preprocessor, budget};
use crate::tree::{Item, Script, Token, Tree, Words};

pub(crate) struct Parser<'p, 'f> {
    source: &'p mut Preprocessor<'f>,
    nesting: Nesting,
    /// The first word of the item that is being read, if there is one.
    keyword: Option<Token>,
    /// The arguments of that item. The buffer is reused.
    args: Vec<Token>,
}

pub(crate) fn parse(source: &mut Preprocessor<'_>) -> Tree {
    let mut parser = Parser { source, nesting: Nesting::new(), keyword: None, args: Vec::new() };
    let (mut line, mut pieces) = (Line::default(), Vec::new());
    let mut plain: Option<(FileId, Arc<String>)> = None;
    while !parser.source.diagnostics.is_stopped() {
        if let Some(file) = parser.source.plain_line(&mut pieces) {
            let text = match &plain {
                Some((of, text)) if *of == file => text,
                _ => &plain.insert((file, parser.source.sources.shared_text(file))).1,
            };
            parser.plain(file, text, &pieces);
        } else if parser.source.next_line(&mut line) {
            parser.line(&line);
        } else {
            break;
        }
    }
    // Part of a configuration must never be mistaken for all of it.
    if parser.source.diagnostics.is_stopped() {
        return Tree { items: Vec::new() };
    }
    parser.nesting.end(parser.source)
}

impl Parser<'_, '_> {
    /// Parses a line that needs no preprocessing.
    fn plain(&mut self, file: FileId, text: &str, pieces: &[PlainPiece]) {
        let mut words = Span::new(file, 0, 0);
        for (i, piece) in pieces.iter().enumerate() {
            let span = Span::new(file, piece.start, piece.end);
            match piece.kind {
                PieceKind::Word => {
                    words.end = span.end;
                    if self.keyword.is_none() {
                        words.start = span.start;
                    }
                    let text = &text[piece.start as usize..piece.end as usize];
                    self.word(Token { text: SmolStr::new(text), span, quoted: false });
                    continue;
                }
                PieceKind::Open => {
                    let closed = || pieces[i..].iter().any(|piece| piece.kind == PieceKind::Close);
                    let stray = words.end == span.start && self.is_stray(closed);
                    self.finish_item(words, None);
                    self.nesting.open(span, self.source);
                    if stray {
                        return;
                    }
                }
                PieceKind::Close => {
                    self.finish_item(words, None);
                    self.nesting.close(span, self.source);
                }
            }
        }
        self.finish_item(words, None);
    }

    /// Parses a preprocessed line.
    fn line(&mut self, line: &Line) {
        let text = line.text();
        let mut at = 0;
        let mut range = 0..0;
        while let Some((piece, next)) = lexer::piece(text, at) {
            at = next;
            match piece {
                Piece::Word { text: word, written, quoted } => {
                    if self.keyword.is_none() {
                        range.start = written.start;
                    }
                    range.end = written.end;
                    let span = line.span(written, &self.source.sources);
                    self.word(Token { text: SmolStr::new(&text[word]), span, quoted });
                    continue;
                }
                Piece::Open(brace) => {
                    let stray = range.end == brace && self.is_stray(|| text[at..].contains('}'));
                    self.finish_item_of(line, range.clone());
                    let span = line.span(brace..brace + 1, &self.source.sources);
                    self.nesting.open(span, self.source);
                    if stray {
                        return;
                    }
                }
                Piece::Close(brace) => {
                    self.finish_item_of(line, range.clone());
                    let span = line.span(brace..brace + 1, &self.source.sources);
                    self.nesting.close(span, self.source);
                }
            }
        }
        self.finish_item_of(line, range);
    }

    fn word(&mut self, token: Token) {
        if self.keyword.is_none() {
            self.keyword = Some(token);
        } else {
            self.args.push(token);
        }
    }

    fn finish_item_of(&mut self, line: &Line, range: std::ops::Range<usize>) {
        let Some(keyword) = &self.keyword else { return };
        if self.source.is_counting() {
            let is_unknown = self.nesting.kind().map(keywords::block).is_some_and(|block| {
                matches!(block.content, Content::Keywords(_)) && block.find(keyword).is_none()
            });
            let item = if is_unknown { budget::UNKNOWN_ITEM } else { budget::ITEM };
            self.source.spend(item + budget::ARGUMENT * self.args.len());
        }
        let words = line.span(range.clone(), &self.source.sources);
        let quoting = |b: &u8| matches!(b, b'"' | b'\'' | b'\\');
        let script = line.text().as_bytes()[range.clone()]
            .iter()
            .any(quoting)
            .then(|| Box::new(self.script_words(line, range)));
        self.finish_item(words, script);
    }

    /// Builds an item from the pending words, if there are any.
    fn finish_item(&mut self, line_span: Span, script: Option<Box<Script>>) {
        let Some(keyword) = self.keyword.take() else { return };
        self.source.count_words(1 + self.args.len(), line_span);
        let args = match self.args.len() {
            0 => Words::None,
            1 => self.args.pop().map_or(Words::None, Words::One),
            // Allocate the exact size: a large file has hundreds of thousands of items.
            count => {
                let mut args = Vec::with_capacity(count);
                args.append(&mut self.args);
                Words::Many(args.into_boxed_slice())
            }
        };
        self.nesting.item(Item { keyword, args, block: None, line_span, script }, self.source);
    }

    fn script_words(&self, line: &Line, range: std::ops::Range<usize>) -> Script {
        let sources = &self.source.sources;
        match lexer::script_words(line.text(), range) {
            Ok(words) => Ok(words
                .into_iter()
                .skip(1)
                .map(|word| Token {
                    text: word.text.into(),
                    span: line.span(word.written, sources),
                    quoted: word.quoted,
                })
                .collect()),
            Err(at) => Err(line.span(at..at + 1, sources)),
        }
    }

    /// Whether a brace directly after the last word is part of a value (`auth_pass 12{4`) rather than the start of a
    /// block. `closed` returns whether the line also has its `}`. The rest of the line may be half a password, so it
    /// must not be parsed as a new line.
    fn is_stray(&self, closed: impl Fn() -> bool) -> bool {
        let Some(keyword) = self.keyword.as_ref().filter(|_| !self.args.is_empty()) else {
            return false;
        };
        let known = self.nesting.kind().and_then(|kind| keywords::block(kind).find(keyword));
        known.is_some() && child(self.nesting.kind(), keyword).is_none() && !closed()
    }
}
