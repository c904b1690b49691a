//! Arguments of fetches and converters: the `name(a,b)` syntax with its own quoting level, and the argument
//! specifications in the tables.

use std::ops::Range;
use std::sync::Arc;

use crate::convert::json::PublicKeys;
use crate::convert::jwe;
use crate::error::{Error, Result};
use crate::pattern::{Method, Regex};
use crate::users::UserList;
use crate::value::Type;
use crate::variables::Name;

/// The type of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Any text.
    Text,
    /// A header name, which is converted to lower case.
    Header,
    Int,
    /// A number or a variable.
    Operand,
    Variable,
    /// A variable, which may belong to a parent stream.
    AnyVariable,
    /// Text, or a variable if it is the name of one.
    TextOrVariable,
    /// A secret, the path of a public key, or a variable.
    Secret,
    /// A JSON Web Key, or a variable.
    Jwk,
    /// A stick table; the current proxy's if it is left out.
    Table,
    /// A stick table to use instead of the tracked one.
    OtherTable,
    /// A proxy; the current one if it is left out.
    Proxy,
    /// `backend/server`, or a server of the current proxy.
    Server,
    /// `stdout`, `stderr` or a ring.
    Sink,
    /// A `userlist`.
    Users,
    /// A regular expression. Its flags are the third argument.
    Regex,
    /// A map file for a matching method, with values of a type.
    Map(Method, Type),
    /// An IPv4 mask.
    Mask4,
    /// An IPv6 mask.
    Mask6,
    /// Bytes in hexadecimal digits.
    Hex,
    /// `true`, `false`, `yes`, `no`, `1`, `0`
    Bool,
    Address,
    /// One of these words, separated by spaces.
    Word(&'static str),
    /// The name of an environment variable, which is replaced by its value.
    Environment,
    /// The type of a PROXY protocol TLV, by number or name.
    ProxyOption,
    /// The name of an ACL, optionally preceded by `!`.
    Acl,
}

impl Kind {
    /// Whether such an argument names something, so that a log may quote it.
    pub(crate) fn is_name(self) -> bool {
        matches!(self, Self::Variable | Self::AnyVariable | Self::Server | Self::Users | Self::Acl)
    }
}

/// A parsed argument.
#[derive(Clone, Debug)]
pub(crate) enum Arg {
    /// The argument was omitted.
    None,
    Text(Box<[u8]>),
    /// Follows the arguments where one is a [`Kind::Secret`].
    Keys(PublicKeys),
    Jwk(Arc<jwe::Key>),
    Int(i64),
    Variable(Name),
    /// The name of a proxy, a table or a sink.
    Name(Arc<str>),
    /// A backend and one of its servers.
    Server(Arc<str>, Arc<str>),
    Users(Arc<UserList>),
    Regex(Regex),
    Map(crate::pattern::Patterns, Type),
    Mask4(u32),
    Mask6(u128),
    Address(std::net::IpAddr),
    Condition(crate::condition::Condition),
}

/// An argument as it was written, without its quotes.
#[derive(Clone, Debug)]
pub(crate) struct Raw {
    pub(crate) text: String,
    pub(crate) at: Range<usize>,
}

/// Splits the arguments that start at `open`, just after `(`. Returns them and the offset after `)`.
pub(crate) fn split(text: &str, open: usize) -> Result<(Vec<Raw>, usize)> {
    let mut all = Vec::new();
    let mut word = String::new();
    let (mut single, mut double) = (false, false);
    let mut start = open;
    let mut chars = text[open..].char_indices().peekable();
    while let Some((at, c)) = chars.next() {
        let at = open + at;
        match c {
            '"' if !single => double = !double,
            '\'' if !double => single = !single,
            '\\' if !single => match chars.peek().map(|(_, next)| *next) {
                Some(next @ ('\\' | '\'' | '"' | ' ' | 'n' | 'r' | 't')) => {
                    chars.next();
                    word.push(match next {
                        'n' => '\n',
                        'r' => '\r',
                        't' => '\t',
                        other => other,
                    });
                }
                _ => word.push('\\'),
            },
            ',' | ')' if !single && !double => {
                all.push(Raw { text: std::mem::take(&mut word), at: start..at });
                if c == ')' {
                    return Ok((all, at + 1));
                }
                start = at + 1;
            }
            other => word.push(other),
        }
    }
    let message = if single || double { "unclosed quote" } else { "expected ')'" };
    Err(Error::new(open.saturating_sub(1)..text.len(), message)
        .help("quote arguments that contain a comma, a quote or a parenthesis"))
}

/// Typed accessors for the arguments of fetches and converters.
pub(crate) trait Args<'a> {
    fn text(self, at: usize) -> &'a [u8];
    fn int(self, at: usize) -> Option<i64>;
    fn name(self, at: usize) -> &'a str;
    fn variable(self, at: usize) -> Option<&'a Name>;
}

impl<'a> Args<'a> for &'a [Arg] {
    fn text(self, at: usize) -> &'a [u8] {
        match self.get(at) {
            Some(Arg::Text(text)) => text,
            _ => b"",
        }
    }

    fn int(self, at: usize) -> Option<i64> {
        match self.get(at) {
            Some(Arg::Int(number)) => Some(*number),
            _ => None,
        }
    }

    fn name(self, at: usize) -> &'a str {
        match self.get(at) {
            Some(Arg::Name(name)) => name,
            _ => "",
        }
    }

    fn variable(self, at: usize) -> Option<&'a Name> {
        match self.get(at) {
            Some(Arg::Variable(name)) => Some(name),
            _ => None,
        }
    }
}
