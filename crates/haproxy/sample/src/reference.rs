//! The fetch and converter tables as documentation, for the keyword reference of haproxy.cfg.

use crate::args::Kind;
use crate::fetch::counters::Counter;
use crate::parse::{METHODS, WITH_METHODS};
use crate::{convert, fetch};

/// One keyword in the reference.
#[derive(Clone, Debug)]
pub struct Entry {
    /// One or two words.
    pub name: String,
    /// Its arguments. Those that start with `(` follow the name without a space.
    pub arguments: String,
    /// The sections or rule sets that accept it. Empty where its table has only one context.
    pub contexts: Vec<&'static str>,
    /// What Standfast does with it.
    pub support: Support,
}

impl Entry {
    /// An entry of a table that has only one context.
    pub fn new(name: &str, arguments: &str, support: Support) -> Self {
        Self {
            name: name.to_owned(),
            arguments: arguments.to_owned(),
            contexts: Vec::new(),
            support,
        }
    }

    /// The name with its arguments, as written in a file.
    pub fn syntax(&self) -> String {
        let is_attached = self.arguments.is_empty() || self.arguments.starts_with('(');
        format!("{}{}{}", self.name, if is_attached { "" } else { " " }, self.arguments)
    }
}

/// What Standfast does with a keyword. The texts are for users: lower case, without a final period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// It works.
    Full,
    /// It works, with this exception or addition.
    Note(&'static str),
    /// HAProxy has removed it. It works with a warning; the text is its replacement.
    Deprecated(&'static str),
    /// It is accepted with a warning and does nothing, for this reason.
    NoEffect(&'static str),
    /// It is an error, for this reason.
    Refused(&'static str),
}

/// All sample fetches.
pub fn fetches() -> Vec<Entry> {
    let mut entries = Vec::new();
    for row in fetch::rows() {
        let arguments = arguments(fetch::Source::Row(row).signature());
        let support = row.no_effect.map_or(Support::Full, Support::NoEffect);
        entries.extend(row.names.iter().map(|name| Entry::new(name, &arguments, support)));
    }
    entries.extend(counters(Counter::from_name));
    entries.extend(refused(fetch::UNSUPPORTED));
    entries
}

/// All converters.
pub fn converters() -> Vec<Entry> {
    let mut entries = Vec::new();
    for row in convert::all_rows() {
        let arguments = arguments(convert::Converter::Row(row).signature());
        entries.extend(row.names.iter().map(|name| Entry::new(name, &arguments, Support::Full)));
    }
    entries.extend(counters(Counter::converter));
    entries.extend(refused(convert::UNSUPPORTED));
    entries
}

/// ACL criteria that are a fetch with a match method, such as `path_beg`.
pub fn criteria() -> Vec<Entry> {
    let mut entries = Vec::new();
    for fetch in fetches().iter().filter(|fetch| WITH_METHODS.contains(&fetch.name.as_str())) {
        let named = |suffix| Entry { name: format!("{}{suffix}", fetch.name), ..fetch.clone() };
        entries.extend(METHODS.iter().map(|(suffix, _)| named(suffix)));
    }
    entries
}

/// The stick table counters that `find` accepts.
fn counters(find: fn(&str) -> Option<Counter>) -> impl Iterator<Item = Entry> {
    Counter::candidates().filter_map(move |name| {
        let counter = find(&name)?;
        Some(Entry::new(&name, &arguments(counter.signature()), Support::Full))
    })
}

fn refused(names: &'static [(&str, &str)]) -> impl Iterator<Item = Entry> {
    names.iter().map(|(name, reason)| Entry::new(name, "", Support::Refused(reason)))
}

/// `(<a>[,<b>])`, of which the first `required` must be present.
fn arguments((kinds, required): (&[Kind], usize)) -> String {
    if kinds.is_empty() {
        return String::new();
    }
    // A long list of one kind is written as its first element and an ellipsis.
    let repeats = kinds.windows(2).rev().take_while(|pair| pair[0] == pair[1]).count();
    let (kinds, more) = match repeats > 2 {
        true => (&kinds[..kinds.len() - repeats], "[,…]"),
        false => (kinds, ""),
    };
    let mut text = String::new();
    for (index, kind) in kinds.iter().enumerate() {
        text += if index < required { "" } else { "[" };
        text += if index == 0 { "" } else { "," };
        text += &placeholder(*kind);
    }
    format!("({text}{more}{})", "]".repeat(kinds.len().saturating_sub(required)))
}

fn placeholder(kind: Kind) -> String {
    let name = match kind {
        Kind::Word(words) => return words.replace(' ', " | "),
        Kind::Text => "text",
        Kind::Header => "header",
        Kind::Int => "number",
        Kind::Operand => "number or variable",
        Kind::Variable | Kind::AnyVariable => "variable",
        Kind::TextOrVariable => "text or variable",
        Kind::Secret | Kind::Jwk => "key",
        Kind::Table | Kind::OtherTable => "table",
        Kind::Proxy => "proxy",
        Kind::Server => "server",
        Kind::Sink => "sink",
        Kind::Users => "userlist",
        Kind::Regex => "regex",
        Kind::Map(..) => "file",
        Kind::Mask4 => "mask4",
        Kind::Mask6 => "mask6",
        Kind::Hex => "hex",
        Kind::Bool => "bool",
        Kind::Address => "address",
        Kind::Environment => "name",
        Kind::ProxyOption => "tlv",
        Kind::Acl => "acl",
    };
    format!("<{name}>")
}
