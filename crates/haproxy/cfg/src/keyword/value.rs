//! Simple settings. A keyword's row names a model field and its valid range; the field's type determines how the
//! value is parsed.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use sample::Expression;

use crate::diagnostics::{Finding, Usage};
use crate::keyword::address;
use crate::keyword::arguments::{Args, Fault, bad_name};
use crate::keyword::context::Context;
use crate::model::bind::PemFile;
use crate::sections::global::{path, socket};
use crate::syntax::lexer::Word;
use crate::tls;

/// The syntax and range of a keyword's argument.
#[derive(Clone, Copy)]
pub(crate) struct Value {
    kind: Kind,
    /// Whether 0 means unset.
    zero_is_none: bool,
}

#[derive(Clone, Copy)]
enum Kind {
    Flag(bool),
    Switch,
    Words(&'static [(&'static str, bool)]),
    Number(i64, u64),
    Amount,
    Unsigned,
    Size,
    Time,
    Delay,
    Seconds,
    /// The usage text, and the description for the error if the argument is missing.
    Text(&'static str, &'static str),
    Custom(&'static str),
}

/// No argument: the keyword alone sets a `bool`.
pub(crate) const ON: Value = Value::new(Kind::Flag(true));
/// No argument: the keyword alone clears a `bool`.
pub(crate) const OFF: Value = Value::new(Kind::Flag(false));
/// No argument: `no` before the keyword clears the `bool` that it sets.
pub(crate) const SWITCH: Value = Value::new(Kind::Switch);
/// `on` or `off`.
pub(crate) const ON_OFF: Value = words(&[("on", true), ("off", false)]);
/// Any number that the field can hold.
pub(crate) const NUMBER: Value = Value::new(Kind::Number(i64::MIN, u64::MAX));
/// At least 1.
pub(crate) const COUNT: Value = Value::new(Kind::Number(1, u64::MAX));
/// A limit; a negative number means 0.
pub(crate) const AMOUNT: Value = Value::new(Kind::Amount);
/// A limit that is unsigned in HAProxy: a negative number means the maximum, and an empty word means 0.
pub(crate) const UNSIGNED: Value = Value::new(Kind::Unsigned);
/// Like [`AMOUNT`], but 0 means no limit.
pub(crate) const LIMIT: Value = AMOUNT.or_none();
/// Bytes, as in `16k`.
pub(crate) const SIZE: Value = Value::new(Kind::Size);
/// A time whose default unit is milliseconds.
pub(crate) const TIME: Value = Value::new(Kind::Time);
/// A time for which 0 means disabled.
pub(crate) const TIMEOUT: Value = TIME.or_none();
/// A time other than 0.
pub(crate) const DELAY: Value = Value::new(Kind::Delay);
/// A time whose default unit is seconds.
pub(crate) const SECONDS: Value = Value::new(Kind::Seconds);
pub(crate) const NAME: Value = text("<name>", "a name");
/// The path of a file.
pub(crate) const FILE: Value = Value::new(Kind::Custom("<file>"));
/// The path of a directory.
pub(crate) const FOLDER: Value = Value::new(Kind::Custom("<folder>"));
/// An address, with a port if the field's type has one.
pub(crate) const ADDRESS: Value = Value::new(Kind::Custom("<address>"));
/// A sample expression.
pub(crate) const EXPRESSION: Value = Value::new(Kind::Custom("<expression>"));
/// Names of protocols for ALPN.
pub(crate) const PROTOCOLS: Value = Value::new(Kind::Custom("<protocols>"));
/// One of the words in the [`Choice`] of the field's type.
pub(crate) const CHOICE: Value = Value::new(Kind::Custom("<choice>"));

/// A text argument, with its usage text and the description for the error if it is missing.
pub(crate) const fn text(usage: &'static str, what: &'static str) -> Value {
    Value::new(Kind::Text(usage, what))
}

/// A number from `min` to `max`.
pub(crate) const fn range(min: i64, max: u64) -> Value {
    Value::new(Kind::Number(min, max))
}

/// One of these words, each of which means `true` or `false`.
pub(crate) const fn words(words: &'static [(&'static str, bool)]) -> Value {
    Value::new(Kind::Words(words))
}

impl Value {
    const fn new(kind: Kind) -> Self {
        Self { kind, zero_is_none: false }
    }

    /// Makes 0 mean unset.
    pub(crate) const fn or_none(mut self) -> Self {
        self.zero_is_none = true;
        self
    }

    /// Whether `no` may precede the keyword.
    pub(crate) const fn is_switch(self) -> bool {
        matches!(self.kind, Kind::Switch)
    }

    /// The usage text.
    pub(crate) fn usage(self) -> String {
        match self.kind {
            Kind::Flag(_) | Kind::Switch => String::new(),
            Kind::Words(words) => words.iter().map(|it| it.0).collect::<Vec<_>>().join("|"),
            Kind::Number(_, u64::MAX) | Kind::Amount | Kind::Unsigned => "<number>".to_owned(),
            Kind::Number(min, max) => format!("<{min}..{max}>"),
            Kind::Size => "<size>".to_owned(),
            Kind::Time | Kind::Delay | Kind::Seconds => "<time>".to_owned(),
            Kind::Text(usage, _) | Kind::Custom(usage) => usage.to_owned(),
        }
    }
}

/// A field of the model that a plain keyword sets.
pub(crate) trait Field {
    /// Parses and stores the value. An invalid value leaves the field unchanged.
    fn set(
        &mut self,
        context: &mut Context<'_>,
        args: &mut Args<'_>,
        value: Value,
    ) -> Result<(), Fault>;

    /// The usage text of the value.
    fn usage(&self, value: Value) -> String;
}

/// A type that a simple keyword's argument can be parsed into.
pub(crate) trait Read: Sized {
    fn read(context: &mut Context<'_>, args: &mut Args<'_>, value: Value) -> Result<Self, Fault>;

    fn is_zero(&self) -> bool {
        false
    }

    fn usage(value: Value) -> String {
        value.usage()
    }
}

impl<T: Read> Field for T {
    fn set(
        &mut self,
        context: &mut Context<'_>,
        args: &mut Args<'_>,
        value: Value,
    ) -> Result<(), Fault> {
        *self = T::read(context, args, value)?;
        Ok(())
    }

    fn usage(&self, value: Value) -> String {
        T::usage(value)
    }
}

impl<T: Read> Field for Option<T> {
    fn set(
        &mut self,
        context: &mut Context<'_>,
        args: &mut Args<'_>,
        value: Value,
    ) -> Result<(), Fault> {
        let read = T::read(context, args, value)?;
        *self = (!value.zero_is_none || !read.is_zero()).then_some(read);
        Ok(())
    }

    fn usage(&self, value: Value) -> String {
        T::usage(value)
    }
}

/// An enum whose variants are selected by words in the file.
pub(crate) trait Choice: Copy + 'static {
    const WORDS: &'static [(&'static str, Self)];
}

impl<T: Choice> Read for T {
    fn read(_: &mut Context<'_>, args: &mut Args<'_>, _: Value) -> Result<Self, Fault> {
        args.choice(T::WORDS)
    }

    fn usage(_: Value) -> String {
        T::WORDS.iter().map(|(word, _)| *word).collect::<Vec<_>>().join("|")
    }
}

macro_rules! numbers {
    ($($type:ty),+) => {$(
        impl Read for $type {
            fn read(_: &mut Context<'_>, args: &mut Args<'_>, value: Value) -> Result<Self, Fault> {
                let (min, max) = match value.kind {
                    Kind::Size => {
                        return args.size().map(|size| size.try_into().unwrap_or(Self::MAX));
                    }
                    Kind::Unsigned if args.take_empty("0") => return Ok(0),
                    Kind::Amount | Kind::Unsigned => {
                        let max = Self::MAX.try_into().unwrap_or(u64::MAX);
                        let negative = if matches!(value.kind, Kind::Amount) { 0 } else { max };
                        let amount = args.amount_or(negative, max)?;
                        return Ok(amount.try_into().unwrap_or(Self::MAX));
                    }
                    Kind::Number(min, max) => (min, max),
                    _ => (i64::MIN, u64::MAX),
                };
                let min = Self::try_from(min).unwrap_or(Self::MIN);
                args.number(min..=Self::try_from(max).unwrap_or(Self::MAX))
            }

            fn is_zero(&self) -> bool {
                *self == 0
            }
        }
    )+};
}

numbers!(u16, u32, i32, u64, usize);

impl Read for bool {
    fn read(_: &mut Context<'_>, args: &mut Args<'_>, value: Value) -> Result<Self, Fault> {
        match value.kind {
            Kind::Words(words) => args.choice(words),
            Kind::Flag(on) => Ok(on),
            _ => Ok(args.on()),
        }
    }
}

impl Read for Duration {
    fn read(_: &mut Context<'_>, args: &mut Args<'_>, value: Value) -> Result<Self, Fault> {
        let span = args.span;
        let time = if matches!(value.kind, Kind::Seconds) { args.seconds() } else { args.time() }?;
        if matches!(value.kind, Kind::Delay) && time.is_zero() {
            let message = format!("'{}' : the delay must be greater than 0", args.keyword);
            return Err(Box::new(Finding::error(Usage::Value, message).at(span, "")));
        }
        Ok(time)
    }

    fn is_zero(&self) -> bool {
        Self::is_zero(self)
    }
}

/// The description of a missing text argument, for the error.
fn missing(value: Value) -> &'static str {
    if let Kind::Text(_, what) = value.kind { what } else { "an argument" }
}

impl Read for String {
    fn read(_: &mut Context<'_>, args: &mut Args<'_>, value: Value) -> Result<Self, Fault> {
        args.text(missing(value))
    }
}

/// Text that is interpreted later, with its location.
impl Read for Word {
    fn read(_: &mut Context<'_>, args: &mut Args<'_>, value: Value) -> Result<Self, Fault> {
        args.need(missing(value)).cloned()
    }
}

impl Read for PathBuf {
    fn read(_: &mut Context<'_>, args: &mut Args<'_>, _: Value) -> Result<Self, Fault> {
        path(args)
    }
}

impl Read for SocketAddr {
    fn read(context: &mut Context<'_>, args: &mut Args<'_>, _: Value) -> Result<Self, Fault> {
        socket(context, args, None)
    }
}

impl Read for IpAddr {
    fn read(context: &mut Context<'_>, args: &mut Args<'_>, _: Value) -> Result<Self, Fault> {
        let word = args.need("an address")?;
        // Try a bare address first, so that the last group of an IPv6 address is not read as a port.
        if let Ok(ip) = word.text.parse() {
            return Ok(ip);
        }
        address::socket(&word.text, Some(0), context.environment)
            .map(|address| address.ip())
            .map_err(|message| bad_name(word, format!("'{}' : {message}", args.keyword)))
    }
}

impl Read for Expression {
    fn read(context: &mut Context<'_>, args: &mut Args<'_>, _: Value) -> Result<Self, Fault> {
        context.expression(args.need("an expression")?)
    }
}

/// A CA file or a CRL file.
impl Read for PemFile {
    fn read(context: &mut Context<'_>, args: &mut Args<'_>, _: Value) -> Result<Self, Fault> {
        tls::ca_file(context, args)
    }
}

/// Names of protocols for ALPN.
impl Read for Vec<Vec<u8>> {
    fn read(_: &mut Context<'_>, args: &mut Args<'_>, _: Value) -> Result<Self, Fault> {
        tls::protocols(args)
    }
}

/// Stores a parsed value in an optional field.
pub(crate) fn set<T>(field: &mut Option<T>, value: Result<T, Fault>) -> Result<(), Fault> {
    *field = Some(value?);
    Ok(())
}

/// Stores a value in a field.
pub(crate) fn put<T>(field: &mut T, value: T) -> Result<(), Fault> {
    *field = value;
    Ok(())
}

/// Appends a parsed value to a list.
pub(crate) fn push<T>(list: &mut Vec<T>, value: Result<T, Fault>) -> Result<(), Fault> {
    list.push(value?);
    Ok(())
}
