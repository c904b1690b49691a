//! Nests lines into blocks exactly as Keepalived does, even with a missing or extra brace: both nodes of a
//! mixed pair must run the same configuration. Each such brace is an error.
//!
//! - A keyword that has a block opens it, whether a `{` follows or not.
//! - Any other `{` is ignored.
//! - A `}` ends the innermost block.
//! - Each Keepalived process reads the file on its own, and skips the blocks of the others by counting braces.

use findings::source::{Span, TrailId};

use crate::diagnostic::{Diagnostic, IntoDiagnostic, Syntax};
use crate::keywords::{self, BlockId, Role, Value};
use crate::preprocess::Preprocessor;
use crate::tree::{Block, Item, Token, Tree};

/// The maximum nesting depth; the language needs five.
const MAX_DEPTH: usize = 32;

/// The tree under construction.
pub(crate) struct Nesting {
    root: Vec<Item>,
    readers: [Reader; 3],
}

/// A process of Keepalived.
#[derive(Clone, Copy, Default, PartialEq)]
enum Process {
    #[default]
    Parent,
    Vrrp,
    Checker,
}

/// The parsing state of one of Keepalived's processes.
#[derive(Default)]
struct Reader {
    process: Process,
    open: Vec<Open>,
    /// A stack of the items of all open blocks. A block takes its items off the end when it closes.
    items: Vec<Item>,
    last: Last,
    /// The number of open braces in another reader's block, which this reader skips.
    skipped: usize,
    /// The first of this reader's own blocks that was skipped along with it.
    missed: Option<Token>,
    /// The number of ignored `{`. That many `}` at the top level are not reported.
    ignored: usize,
    /// A block whose `}` is indented less than its keyword, and that `}`.
    suspect: Option<(Span, Span)>,
}

/// What was read last.
#[derive(Default, PartialEq)]
enum Last {
    #[default]
    Brace,
    Line,
    /// The keyword of the innermost block.
    Head,
}

struct Open {
    item: Item,
    brace: Span,
    /// `None`: an unknown top-level block, or a block within one. Its lines are ignored, so it causes only one error.
    kind: Option<BlockId>,
    /// Where its items begin in [`Reader::items`].
    first: usize,
}

impl Nesting {
    pub(crate) fn new() -> Self {
        let processes = [Process::Parent, Process::Vrrp, Process::Checker];
        let readers = processes.map(|process| Reader { process, ..Reader::default() });
        Self { root: Vec::new(), readers }
    }

    /// The block that contains the next line.
    pub(crate) fn kind(&self) -> Option<BlockId> {
        self.readers.iter().find(|it| it.skipped == 0)?.kind()
    }

    pub(crate) fn item(&mut self, item: Item, source: &mut Preprocessor<'_>) {
        self.readers.iter_mut().for_each(|reader| reader.begin_line(&item.keyword, source));
        let mut reading = self.readers.iter_mut().filter(|it| it.skipped == 0);
        let Some(first) = reading.next() else { return };
        // A line at the top level goes into the tree once.
        reading.for_each(|reader| reader.item(item.clone(), &mut Vec::new()));
        first.item(item, &mut self.root);
    }

    pub(crate) fn open(&mut self, brace: Span, source: &mut Preprocessor<'_>) {
        self.readers.iter_mut().for_each(|reader| reader.open(brace, &mut self.root, source));
    }

    pub(crate) fn close(&mut self, brace: Span, source: &mut Preprocessor<'_>) {
        self.readers.iter_mut().for_each(|reader| reader.close(brace, &mut self.root, source));
    }

    pub(crate) fn end(mut self, source: &mut Preprocessor<'_>) -> Tree {
        self.readers.iter_mut().for_each(|reader| reader.end(&mut self.root, source));
        Tree { items: self.root }
    }
}

impl Reader {
    fn kind(&self) -> Option<BlockId> {
        self.open.last().map_or(Some(BlockId::Root), |open| open.kind)
    }

    /// Whether this reader adds the top-level block with this keyword to the tree.
    fn owns(&self, keyword: &str) -> bool {
        let known = keywords::block(BlockId::Root).find(keyword).filter(|it| it.opens_block());
        let owner = match known.map(|it| it.role) {
            None | Some(Role::Daemon) => Process::Parent,
            Some(Role::Balancer) => Process::Checker,
            Some(_) => Process::Vrrp,
        };
        owner == self.process
    }

    /// Whether the current line goes into the tree, and its errors are reported.
    fn counts(&self) -> bool {
        self.open
            .first()
            .map_or(self.process == Process::Parent, |open| self.owns(&open.item.keyword))
    }

    fn begin_line(&mut self, keyword: &Token, source: &mut Preprocessor<'_>) {
        self.expect_brace(source);
        if self.skipped > 0
            && self.missed.is_none()
            && child(Some(BlockId::Root), keyword).is_some()
            && self.owns(keyword)
        {
            self.missed = Some(keyword.clone());
        }
    }

    fn item(&mut self, item: Item, root: &mut Vec<Item>) {
        if self.kind().is_none() && keywords::block(BlockId::Root).find(&item.keyword).is_some() {
            // Keepalived has never left the top level.
            self.ignored += self.open.len();
            while self.end_block(None, root) {}
        }
        self.last = Last::Line;
        match child(self.kind(), &item.keyword) {
            Some(kind) => {
                self.push(item.end(), item, Some(kind));
                self.last = Last::Head;
            }
            None if self.open.is_empty() => root.push(item),
            None => self.items.push(item),
        }
    }

    fn push(&mut self, brace: Span, item: Item, kind: Option<BlockId>) {
        self.open.push(Open { item, brace, kind, first: self.items.len() });
    }

    /// Called when the next token is not `{`. Reports it if a block keyword needed one.
    fn expect_brace(&mut self, source: &mut Preprocessor<'_>) {
        if std::mem::take(&mut self.last) == Last::Head
            && let Some(Open { item, brace, .. }) = self.open.last().filter(|_| self.counts())
        {
            Syntax::MissingBrace
                .error(format!("`{}` is not followed by `{{`", item.keyword.as_str()))
                .at(*brace, "expected here or at the start of the next line")
                .help("the lines up to the next `}` are read as its block, as in Keepalived")
                .report_to(source);
        }
    }

    fn open(&mut self, brace: Span, root: &mut Vec<Item>, source: &mut Preprocessor<'_>) {
        let last = std::mem::take(&mut self.last);
        if self.skipped > 0 {
            self.skipped += 1;
        } else if last == Last::Head {
            if self.open.len() == 1 && !self.counts() {
                self.open.clear();
                self.skipped = 1;
            } else if let Some(open) = self.open.last_mut() {
                open.brace = brace;
            }
        } else if self.counts() {
            let (kind, depth) = (self.kind(), self.open.len());
            let items = if depth == 0 { root } else { &mut self.items };
            let is_unknown =
                |it: &mut Item| keywords::block(BlockId::Root).find(&it.keyword).is_none();
            if last == Last::Line
                && (depth == 0 || kind.is_none() && depth < MAX_DEPTH)
                && let Some(item) = items.pop_if(is_unknown)
            {
                return self.push(brace, item, None);
            }
            let keyword =
                self.items.last().filter(|_| last == Last::Line).map(|it| it.keyword.clone());
            self.ignored += 1;
            self.unexpected(brace, keyword).report_to(source);
        }
    }

    /// The error for an ignored `{` after a line with this keyword.
    fn unexpected(&mut self, brace: Span, keyword: Option<Token>) -> Diagnostic {
        let mut enclosing = self.open.iter().map(|open| open.kind).chain([Some(BlockId::Root)]);
        match keyword.filter(|keyword| enclosing.any(|kind| child(kind, keyword).is_some())) {
            Some(keyword) => {
                self.unclosed().also(keyword.span, "this block is not allowed inside it").help(
                    "its lines become part of the open block, which its `}` closes, as in Keepalived",
                )
            }
            None => Syntax::UnexpectedBrace
                .error("unexpected `{`")
                .at(brace, "no block starts here")
                .help("it is ignored, and the next `}` closes the enclosing block, as in Keepalived")
                .help("quote a word that contains braces"),
        }
    }

    fn close(&mut self, brace: Span, root: &mut Vec<Item>, source: &mut Preprocessor<'_>) {
        self.expect_brace(source);
        if self.skipped > 0 {
            self.skipped -= 1;
            self.missed.take_if(|_| self.skipped == 0);
        } else if let Some(opened) = self.open.last().map(|open| open.item.keyword.span) {
            if self.open.len() == 1 {
                self.suspect = None;
            } else if indentation(brace, source)
                .is_some_and(|it| Some(it) < indentation(opened, source))
            {
                self.suspect.get_or_insert((opened, brace));
            }
            self.end_block(Some(brace), root);
        } else if self.ignored > 0 {
            self.ignored -= 1;
        } else if self.counts() {
            let mut diagnostic = Syntax::ExtraBrace
                .error("extra `}`")
                .at(brace, "no block is open here")
                .help("ignored; perhaps an earlier block was closed too soon");
            if let Some(item) = root.last()
                && let Some(close) = item.block.as_ref().and_then(|block| block.close)
            {
                diagnostic =
                    diagnostic.also(close, format!("`{}` was closed here", &*item.keyword));
            }
            diagnostic.report_to(source);
        }
    }

    /// Ends the innermost block. Returns whether there was one.
    fn end_block(&mut self, close: Option<Span>, root: &mut Vec<Item>) -> bool {
        let Some(Open { mut item, brace, first, .. }) = self.open.pop() else { return false };
        let items = self.items.split_off(first).into_boxed_slice();
        item.block = Some(Box::new(Block { open: brace, close, items }));
        if !self.open.is_empty() {
            self.items.push(item);
        } else if self.owns(&item.keyword) {
            root.push(item);
        }
        true
    }

    fn end(&mut self, root: &mut Vec<Item>, source: &mut Preprocessor<'_>) {
        if self.last == Last::Head {
            self.expect_brace(source);
        } else if !self.open.is_empty() && self.counts() {
            self.unclosed().help("add a `}` at the end of the block").report_to(source);
        }
        while self.end_block(None, root) {}
        if let Some(keyword) = self.missed.take() {
            Syntax::UnclosedBlock
                .error(format!("`{}` is not read", keyword.as_str()))
                .at(keyword.span, "a `{` above has no `}`")
                .help("it is skipped with the block above, as in Keepalived")
                .report_to(source);
        }
    }

    /// The error for the innermost block, which should have ended.
    fn unclosed(&mut self) -> Diagnostic {
        let mut diagnostic = Syntax::UnclosedBlock.error("a `}` is missing");
        if let Some(open) = self.open.last() {
            diagnostic = diagnostic.at(open.item.line_span.to(open.brace), "this block is open");
        }
        match self.suspect.take() {
            Some((opened, closed)) => diagnostic
                .also(opened, "this block probably lacks its `}`")
                .also(closed, "this one closes it, though it is indented further left"),
            None => diagnostic,
        }
    }
}

/// The indentation of `span`, if it begins its line. A tab counts as eight.
fn indentation(span: Span, source: &Preprocessor<'_>) -> Option<usize> {
    if span.trail != TrailId::NONE {
        return None;
    }
    let before = source.sources.file(span.file).text().as_bytes().get(..span.start as usize)?;
    let width = |byte: &u8| match byte {
        b' ' => Some(1),
        b'\t' => Some(8),
        _ => None,
    };
    before.iter().rev().take_while(|byte| **byte != b'\n').map(width).sum()
}

/// The block that `keyword` opens within `parent`, if it opens one.
pub(crate) fn child(parent: Option<BlockId>, keyword: &str) -> Option<BlockId> {
    match keywords::block(parent?).find(keyword)?.value {
        Value::Block(id) | Value::Named(id) => Some(id),
        Value::Special { .. } => match keyword {
            "virtual_server" => Some(BlockId::VirtualServer),
            "real_server" => Some(BlockId::RealServer),
            _ => None,
        },
        _ => None,
    }
}
