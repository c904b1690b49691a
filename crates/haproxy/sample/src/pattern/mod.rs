//! Pattern matching: match methods, lists, files and maps.

mod entry;
pub mod file;
mod index;
mod net;
mod networks;
mod numbers;
mod recent;
mod reference;
mod regex;
mod regex_list;
mod substrings;
mod table;
#[cfg(test)]
mod tests;
mod trie;
mod view;

use std::borrow::Cow;
use std::sync::Arc;

pub use entry::{Entry, Which};
pub use net::Net;
pub(crate) use net::{mask4, mask6};
pub use reference::Reference;
pub(crate) use reference::path_in;
pub use regex::Regex;
pub use regexes::TooManySteps;
use view::View;

use crate::value::{Type, Value};

/// `-m`: how a value is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Method {
    /// `found`: there is a value.
    Found,
    /// `bool`: it is not zero. Patterns are ignored.
    Bool,
    /// `int`
    Int,
    /// `ip`
    Ip,
    /// `bin`: as `str`, with the pattern in hexadecimal digits.
    Bin,
    /// `len`: the length of the text.
    Len,
    /// `str`
    Str,
    /// `sub`: a substring.
    Sub,
    /// `reg`
    Reg,
    /// `beg`
    Beg,
    /// `end`
    End,
    /// `dir`: between slashes.
    Dir,
    /// `dom`: between dots.
    Dom,
}

impl Method {
    /// All methods with their keywords.
    pub const ALL: [(&'static str, Self); 13] = [
        ("found", Self::Found),
        ("bool", Self::Bool),
        ("int", Self::Int),
        ("ip", Self::Ip),
        ("bin", Self::Bin),
        ("len", Self::Len),
        ("str", Self::Str),
        ("sub", Self::Sub),
        ("reg", Self::Reg),
        ("beg", Self::Beg),
        ("end", Self::End),
        ("dir", Self::Dir),
        ("dom", Self::Dom),
    ];

    /// Parses a method's keyword.
    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == word).map(|(_, method)| *method)
    }

    /// The method for values of a type, if none is given.
    pub fn of(kind: Type) -> Self {
        match kind {
            Type::Bool => Self::Bool,
            Type::Int => Self::Int,
            Type::Address => Self::Ip,
            Type::Text | Type::Method => Self::Str,
            Type::Binary => Self::Bin,
        }
    }

    /// The type to which values are cast before they are compared.
    pub(crate) fn input_type(self) -> Type {
        match self {
            Self::Bool => Type::Bool,
            Self::Int => Type::Int,
            Self::Ip => Type::Address,
            Self::Bin => Type::Binary,
            _ => Type::Text,
        }
    }
}

/// Patterns of one method from one or more lists. Clones share them.
#[derive(Clone, Debug)]
pub struct Patterns {
    method: Method,
    lists: Vec<(Arc<Reference>, Arc<View>)>,
}

impl Patterns {
    /// Patterns that are written inline in a rule, as in `del-header x- -m beg`.
    ///
    /// # Errors
    /// The method cannot use one of them.
    pub fn new(method: Method, ignore_case: bool, patterns: &[&str]) -> Result<Self, String> {
        let patterns = patterns.iter().map(|pattern| (*pattern, None));
        let list = Arc::new(Reference::new(None, None, String::new(), false, patterns));
        Self::of_lists(method, ignore_case, vec![list]).map_err(|(_, _, error)| error)
    }

    /// The patterns of these lists. An error has the index of the list, and that of the pattern in it.
    pub(crate) fn of_lists(
        method: Method,
        ignore_case: bool,
        lists: Vec<Arc<Reference>>,
    ) -> Result<Self, (usize, usize, String)> {
        let mut all = Vec::with_capacity(lists.len());
        for (position, list) in lists.into_iter().enumerate() {
            let view = list.view(method, ignore_case);
            let view = view.map_err(|(entry, error)| (position, entry, error))?;
            all.push((list, view));
        }
        Ok(Self { method, lists: all })
    }

    pub fn method(&self) -> Method {
        self.method
    }

    /// The lists, for the runtime API.
    pub fn lists(&self) -> impl Iterator<Item = &Arc<Reference>> {
        self.lists.iter().map(|(list, _)| list)
    }

    /// Whether any pattern matches.
    ///
    /// # Errors
    /// A regular expression exceeded its step limit.
    pub fn matches(&self, value: &Value<'_>) -> Result<bool, TooManySteps> {
        Ok(match self.method {
            Method::Found => true,
            Method::Bool => value.to_int().is_some_and(|number| number != 0),
            _ => self.find(value, |_| ())?.is_some(),
        })
    }

    /// Whether any pattern matches a text.
    ///
    /// # Errors
    /// A regular expression exceeded its step limit.
    pub fn matches_text(&self, text: &[u8]) -> Result<bool, TooManySteps> {
        self.matches(&Value::Text(Cow::Borrowed(text)))
    }

    /// The first entry that matches.
    pub(crate) fn find<T>(
        &self,
        value: &Value<'_>,
        extract: impl Fn(&Entry) -> T,
    ) -> Result<Option<T>, TooManySteps> {
        let find = |value: &Value<'_>| {
            self.lists.iter().find_map(|(_, view)| {
                view.read(|index| index.find(value).map(|found| found.map(|it| extract(it))))
                    .transpose()
            })
        };
        let wanted = self.method.input_type();
        let found = if value.kind() == wanted {
            find(value)
        } else {
            value.view_as(wanted).and_then(|it| find(&it))
        };
        found.transpose()
    }

    /// The first entry whose regular expression matches, with that expression.
    pub(crate) fn find_regex<T>(
        &self,
        text: &[u8],
        extract: impl Fn(&Regex, &Entry) -> T,
    ) -> Result<Option<T>, TooManySteps> {
        let find = |index: &index::Index| {
            Ok(index.find_regex(text)?.map(|(regex, entry)| extract(regex, entry)))
        };
        self.lists.iter().find_map(|(_, view)| view.read(find).transpose()).transpose()
    }
}
