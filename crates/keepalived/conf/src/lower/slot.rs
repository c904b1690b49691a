//! Model fields that simple keywords set. The field's type determines how the value is parsed, and the keyword's table
//! row gives its range. A new keyword needs only a field and a row.

use std::any::Any;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU8;
use std::path::PathBuf;
use std::time::Duration;

use findings::source::Span;
use sorting::Arrange as _;

use super::context::{Context, Written, parse_integer};
use crate::diagnostic::{IntoDiagnostic as _, Language};
use crate::keywords::{BlockId, Field, Keyword, Target, Value};
use crate::model::global::BackendToken;
use crate::model::vrrp::{GarpExtra, Version};
use crate::model::{Command, Name, Origins, ScriptUser, Secret, Weight};
use crate::tree::{Item, Token};

/// A field that stores the value of a keyword.
pub(crate) trait Slot {
    /// Stores the value of a line and returns its span. An invalid value is reported, and leaves the field unchanged.
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span>;
}

impl Context<'_> {
    /// Stores the value of a line if the keyword maps to a field of `block`. Returns whether it does.
    pub(crate) fn fill<T: Any>(&mut self, block: &mut T, item: &Item, keyword: &Keyword) -> bool {
        self.store(block, item, keyword).is_some()
    }

    /// Like [`Self::fill`], but returns the span of the value. The inner option is `None` if the value is invalid.
    pub(crate) fn store<T: Any>(
        &mut self,
        block: &mut T,
        item: &Item,
        keyword: &Keyword,
    ) -> Option<Option<Span>> {
        let slot = match keyword.target {
            Target::Global(field) => field((block as &mut dyn Any).downcast_mut()?),
            Target::Instance(field) => field((block as &mut dyn Any).downcast_mut()?),
            Target::Field(field) => (field.downcast_ref::<Field<T>>()?.0)(block),
            Target::DefaultOf(_) | Target::Lowering => return None,
        };
        Some(slot.fill(self, item, keyword))
    }

    /// Reads a block into `into`, and returns the origins of the values. Lines that do not map to a field go to `rest`.
    pub(crate) fn block<T: Any>(
        &mut self,
        at: BlockId,
        block: &Item,
        into: &mut T,
        mut rest: impl FnMut(&mut Self, &mut T, &Item, &'static Keyword),
    ) -> Origins {
        let mut origins = Origins::default();
        for item in block.items() {
            let Some(keyword) = self.keyword_in(at, block, item) else { continue };
            match self.store(into, item, keyword) {
                Some(at) => origins.written(keyword.setting(), at),
                None => rest(self, into, item, keyword),
            }
        }
        origins
    }

    /// The keyword of a line of `block`, or `None` if an earlier line takes precedence. Earlier lines that are empty or
    /// set the default do not.
    pub(super) fn keyword_in(
        &mut self,
        at: BlockId,
        block: &Item,
        item: &Item,
    ) -> Option<&'static Keyword> {
        let keyword = self.keyword(at, item)?;
        let counts = |it: &&Item| {
            let has_value = it.args.first().is_some_and(|arg| arg.as_str() != keyword.default);
            it.keyword.as_str() == keyword.name && (has_value || !it.items().is_empty())
        };
        let mut earlier = block.items().iter().take_while(|it| !std::ptr::eq(*it, item));
        if let Some(first) = keyword.once.then(|| earlier.find(counts)).flatten() {
            self.repeated(item, keyword, first.line_span);
            return None;
        }
        Some(keyword)
    }

    /// The `rest` argument of [`Self::block`] for blocks whose keywords all map to fields.
    pub(crate) fn reject_unhandled<T>(
        &mut self,
        _: &mut T,
        item: &Item,
        keyword: &'static Keyword,
    ) {
        self.unhandled(keyword, item);
    }

    /// The lines of a block with their keywords. Nested blocks come last, because they inherit from the other lines.
    pub(crate) fn lines_before_blocks<'i>(
        &mut self,
        at: BlockId,
        block: &'i Item,
    ) -> Vec<(&'i Item, &'static Keyword)> {
        let items = block.items().iter();
        let mut lines: Vec<_> =
            items.filter_map(|item| Some((item, self.keyword(at, item)?))).collect();
        lines.arrange_by_key(|(_, keyword)| keyword.opens_block());
        lines
    }
}

/// A value that can be parsed from a line.
pub(crate) trait Read: Sized {
    /// Parses the value, and checks it against the keyword's range.
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self>;
}

impl<T: Read> Slot for T {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        let (value, span) = T::read(cx, item, keyword)?;
        *self = value;
        Some(span)
    }
}

impl<T: Read> Read for Option<T> {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        T::read(cx, item, keyword).map(|(value, span)| (Some(value), span))
    }
}

impl<T: Read> Read for (T, Span) {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        T::read(cx, item, keyword).map(|(value, span)| ((value, span), span))
    }
}

/// Names in a block, one or more per line, or a single name after the keyword.
impl Slot for Vec<Name> {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        let words: Vec<&Token> = match &item.block {
            Some(_) => item.items().iter().flat_map(Item::words).collect(),
            None => vec![cx.argument(item, keyword)?],
        };
        for word in words {
            match keyword.value {
                Value::Interface | Value::Block(BlockId::GarpGroupInterfaces) => {
                    self.extend(cx.interface(word, keyword.name));
                }
                _ => self.push(Name::new(&**word, word.span)),
            }
        }
        Some(item.keyword.span)
    }
}

/// Each line appends a string.
impl Slot for Vec<String> {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        let (text, span) = cx.text(item, keyword)?;
        self.push(text);
        Some(span)
    }
}

/// Each line appends an address: `[IP] PORT`, by default on 127.0.0.1.
impl Slot for Vec<SocketAddr> {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        let first = cx.argument(item, keyword)?;
        let (ip, port) = match item.args.get(1) {
            Some(port) => (cx.ip_token(first, keyword.name, &[4, 6])?.0, port),
            None => (Ipv4Addr::LOCALHOST.into(), first),
        };
        let (port, span) = cx.integer_token(port, keyword.name, 1, i64::from(u16::MAX))?;
        self.push(SocketAddr::new(ip, u16::try_from(port).ok()?));
        Some(span)
    }
}

/// Each line appends an address.
impl Slot for Vec<IpAddr> {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        let token = cx.argument(item, keyword)?;
        let (ip, span) = cx.ip_token(token, keyword.name, &[4, 6])?;
        self.push(ip);
        Some(span)
    }
}

/// Each line appends a token file.
impl Slot for Vec<BackendToken> {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        let file = cx.argument(item, keyword)?;
        let backends: Vec<String> = item.args[1..].iter().map(|it| it.to_string()).collect();
        if backends.is_empty() {
            Language::MissingArgument
                .error(format!("`{}` needs at least one backend", keyword.name))
                .at(item.end(), format!("expected {}", keyword.grammar()))
                .report_to(cx);
            return None;
        }
        self.push(BackendToken { file: file.as_str().into(), backends });
        Some(file.span)
    }
}

/// If the keyword is repeated, the first script applies.
impl Slot for Option<Box<Command>> {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        cx.first_command(self, item, keyword);
        self.as_ref().map(|command| command.span)
    }
}

/// If the keyword is repeated, the first script applies.
impl Slot for Option<Command> {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        cx.first_command(self, item, keyword);
        self.as_ref().map(|command| command.span)
    }
}

/// A periodic script, whose user is set on a separate line.
impl Slot for Command {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        let command = cx.bare_command(item, keyword)?;
        (self.words, self.span) = (command.words, command.span);
        Some(self.span)
    }
}

macro_rules! read_integers {
    ($($type:ty),*) => {$(
        impl Read for $type {
            fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
                cx.number(item, keyword)
            }
        }
    )*};
}

read_integers!(i8, u8, i16, u16, i32, u32, u64);

impl Read for NonZeroU8 {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let (number, span) = cx.number(item, keyword)?;
        Self::new(number).map(|number| (number, span))
    }
}

impl Read for bool {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        match keyword.value {
            Value::Flag => Some((true, item.keyword.span)),
            _ => cx.boolean(item, keyword),
        }
    }
}

impl Read for Duration {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        cx.seconds(item, keyword)
    }
}

impl Read for String {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        cx.text(item, keyword)
    }
}

impl Read for Box<str> {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        cx.text(item, keyword).map(|(text, span)| (text.into(), span))
    }
}

impl Read for Secret {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        cx.text(item, keyword).map(|(text, span)| (Self::new(text), span))
    }
}

impl Read for IpAddr {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        cx.ip(item, keyword)
    }
}

impl Read for Name {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        cx.text(item, keyword).map(|(text, span)| (Self::new(text, span), span))
    }
}

impl Read for PathBuf {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        cx.text(item, keyword).map(|(path, span)| (path.into(), span))
    }
}

impl Read for Version {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let (number, span) = cx.integer(item, keyword)?;
        Some((if number == 3 { Self::V3 } else { Self::V2 }, span))
    }
}

/// `[all] SECONDS`, 0 for none.
impl Read for GarpExtra {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let first = cx.argument(item, keyword)?;
        let all = &**first == "all";
        let Some(token) = (if all { item.args.get(1) } else { Some(first) }) else {
            cx.missing(item, keyword);
            return None;
        };
        let token = &*cx.without_suffix(token, keyword);
        let (seconds, span) = cx.integer_token(token, keyword.name, 0, 86_400)?;
        Some((Self { all, period: Duration::from_secs(seconds.unsigned_abs()) }, span))
    }
}

/// A multicast group.
impl Read for Ipv4Addr {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let (IpAddr::V4(group), span) = cx.multicast(item, keyword)? else { return None };
        Some((group, span))
    }
}

/// A multicast group.
impl Read for Ipv6Addr {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let (IpAddr::V6(group), span) = cx.multicast(item, keyword)? else { return None };
        Some((group, span))
    }
}

/// `NUMBER [reverse | noreverse]`.
impl Read for Weight {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let Value::Weight { max } = keyword.value else { return None };
        let token = &*cx.numeric_argument(item, keyword)?;
        let (value, span) = match parse_integer(token) {
            // Keepalived applies an out-of-range weight here.
            Ok(value) if keyword.nearest => cx.clamp_weight((value, token.span), max),
            _ => cx.weight_token(token, max)?,
        };
        let mut weight = Self { value: i16::try_from(value).ok()?, reverse: false };
        for word in &item.args[1..] {
            match &**word {
                "reverse" => weight.reverse = true,
                "noreverse" | "no_reverse" => weight.reverse = false,
                _ => cx.unknown_option(word, BlockId::TrackOptions, "`weight`"),
            }
        }
        Some((weight, span))
    }
}

/// `USER [GROUP]`.
impl Read for ScriptUser {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        cx.argument(item, keyword)?;
        cx.user(&item.args).map(|user| (user.clone(), user.span))
    }
}

/// CPU numbers.
impl Read for Vec<u16> {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let first = cx.argument(item, keyword)?;
        let cpus = item
            .args
            .iter()
            .filter_map(|token| cx.integer_token(token, keyword.name, 0, 8191))
            .filter_map(|(cpu, _)| u16::try_from(cpu).ok());
        Some((cpus.collect(), first.span))
    }
}
