//! Values passed between a script and the proxy.

use std::any::Any;
use std::borrow::Cow;
use std::sync::Arc;

/// A Lua value, copied out of the interpreter.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Datum {
    /// `nil`, or a value that has no meaning outside the script, such as a function.
    #[default]
    Nil,
    Bool(bool),
    Int(i64),
    Number(f64),
    Text(Vec<u8>),
    Table(Vec<(Datum, Datum)>),
    /// An opaque proxy object, which a script can only store and pass back.
    Handle(Handle),
    /// Becomes a table in the script. Scripts do not return it.
    Headers(Box<Headers>),
}

/// The headers of a message. A script gets a table by name, in which each header's values are indexed from 0.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Headers {
    /// Names and values, without separators.
    text: Vec<u8>,
    /// For each header, the lengths of its name and its value.
    lengths: Vec<(usize, usize)>,
}

impl Headers {
    /// Copies names and values.
    pub fn new<'a>(all: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut headers = Self { text: Vec::with_capacity(512), lengths: Vec::with_capacity(16) };
        for (name, value) in all {
            headers.text.extend_from_slice(name);
            headers.text.extend_from_slice(value);
            headers.lengths.push((name.len(), value.len()));
        }
        headers
    }

    /// Names and values, in the order of the message.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.lengths.iter().scan(&self.text[..], |rest, &(name, value)| {
            Some((rest.split_off(..name)?, rest.split_off(..value)?))
        })
    }
}

/// A shared reference to a proxy object. A script's reference is dropped when it is garbage-collected.
#[derive(Clone, Debug)]
pub struct Handle(pub Arc<dyn Any + Send + Sync>);

impl PartialEq for Handle {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Datum {
    /// A Lua sequence, indexed from 1.
    pub fn list(all: impl IntoIterator<Item = Datum>) -> Self {
        Self::Table((1..).map(Datum::Int).zip(all).collect())
    }

    /// The value as text, if it is a string or a number.
    pub fn text(&self) -> Option<Vec<u8>> {
        self.as_text().map(Cow::into_owned)
    }

    /// As [`Self::text`], without a copy.
    pub fn into_text(self) -> Option<Vec<u8>> {
        match self {
            Self::Text(text) => Some(text),
            other => other.text(),
        }
    }

    /// As [`Self::text`], borrowed.
    pub fn as_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Text(text) => Some(Cow::Borrowed(text)),
            Self::Int(number) => Some(number.to_string().into_bytes().into()),
            Self::Number(number) => Some(number.to_string().into_bytes().into()),
            Self::Nil | Self::Bool(_) | Self::Table(_) | Self::Handle(_) | Self::Headers(_) => None,
        }
    }

    /// The value as an integer, if it is a number or a string that contains an integer.
    pub fn int(&self) -> Option<i64> {
        match self {
            Self::Int(number) => Some(*number),
            Self::Number(number) => Some(*number as i64),
            Self::Text(text) => {
                let text = std::str::from_utf8(text).ok()?.trim();
                // Lua appends `.0` to a whole number that came from JSON or from a division.
                text.strip_suffix(".0").unwrap_or(text).parse().ok()
            }
            Self::Nil | Self::Bool(_) | Self::Table(_) | Self::Handle(_) | Self::Headers(_) => None,
        }
    }

    /// Whether the value is truthy in Lua.
    pub fn is_true(&self) -> bool {
        !matches!(self, Self::Nil | Self::Bool(false))
    }

    /// A table's value for this key.
    pub fn get(&self, key: &str) -> Option<&Datum> {
        let Self::Table(all) = self else { return None };
        let found = |known: &Datum| matches!(known, Self::Text(text) if text == key.as_bytes());
        all.iter().find(|(known, _)| found(known)).map(|(_, value)| value)
    }

    /// Keys and values of a table.
    pub fn entries(&self) -> &[(Datum, Datum)] {
        match self {
            Self::Table(all) => all,
            _ => &[],
        }
    }
}

impl From<&str> for Datum {
    fn from(text: &str) -> Self {
        Self::Text(text.as_bytes().to_vec())
    }
}

impl From<&[u8]> for Datum {
    fn from(text: &[u8]) -> Self {
        Self::Text(text.to_vec())
    }
}

impl From<String> for Datum {
    fn from(text: String) -> Self {
        Self::Text(text.into_bytes())
    }
}

impl From<Vec<u8>> for Datum {
    fn from(text: Vec<u8>) -> Self {
        Self::Text(text)
    }
}

impl From<i64> for Datum {
    fn from(number: i64) -> Self {
        Self::Int(number)
    }
}

impl From<bool> for Datum {
    fn from(yes: bool) -> Self {
        Self::Bool(yes)
    }
}

impl<T: Into<Datum>> From<Option<T>> for Datum {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Nil, Into::into)
    }
}

#[cfg(feature = "engine")]
pub(crate) mod engine {
    use mlua::{Either, Error, IntoLua, Lua, Result, Table, Value, Variadic};

    use super::{Datum, Handle, Headers};

    /// The maximum nesting of tables. A table may contain itself.
    const MAX_DEPTH: u32 = 8;
    /// The largest copy in bytes, without its longest string. A table can hold another table, or one string, many times
    /// over, and each occurrence is copied.
    const MAX_SIZE: usize = 4 << 20;
    pub(crate) const TOO_LARGE: &str = "a value is too large to pass to the proxy (over 4 MiB)";
    /// The size charged for each key and value, in addition to the bytes of a string.
    const VALUE_SIZE: usize = 32;

    /// Copies the values of one call out of the interpreter, and limits their total size.
    #[derive(Default)]
    pub(crate) struct Copier {
        size: usize,
        /// The largest single part of `size`. It is exempt, so that a body of any length can be sent.
        largest: usize,
    }

    impl Copier {
        /// Copies all `values` to the end of `copies`.
        pub(crate) fn append(
            values: impl IntoIterator<Item = Value>,
            mut copies: Vec<Datum>,
        ) -> Result<Vec<Datum>> {
            let mut copier = Self::default();
            for value in values {
                copies.push(copier.copy(value, MAX_DEPTH, 0)?);
            }
            Ok(copies)
        }

        /// `name_length`: the length of the value's key. It counts again for each entry of a table, because the name of
        /// a header is repeated with each of its values.
        fn copy(&mut self, value: Value, depth_left: u32, name_length: usize) -> Result<Datum> {
            self.count(VALUE_SIZE)?;
            Ok(match value {
                Value::Boolean(yes) => Datum::Bool(yes),
                Value::Integer(number) => Datum::Int(number),
                Value::Number(number) => Datum::Number(number),
                Value::String(text) => {
                    let text = text.as_bytes();
                    self.count(text.len())?;
                    Datum::Text(text.to_vec())
                }
                Value::Table(table) if depth_left > 0 => {
                    let mut entries = Vec::new();
                    for (key, value) in table.pairs::<Value, Value>().flatten() {
                        self.count(name_length)?;
                        let key = self.copy(key, 0, 0)?;
                        let length = if let Datum::Text(name) = &key { name.len() } else { 0 };
                        entries.push((key, self.copy(value, depth_left - 1, length)?));
                    }
                    Datum::Table(entries)
                }
                Value::UserData(data) => {
                    data.borrow::<Handle>().map_or(Datum::Nil, |it| Datum::Handle(it.clone()))
                }
                _ => Datum::Nil,
            })
        }

        fn count(&mut self, bytes: usize) -> Result<()> {
            self.size += bytes;
            self.largest = self.largest.max(bytes);
            if self.size - self.largest > MAX_SIZE {
                Err(Error::runtime(TOO_LARGE))
            } else {
                Ok(())
            }
        }
    }

    impl Datum {
        /// The arguments or results of a Lua function.
        pub(crate) fn arguments(all: Vec<Self>) -> Variadic<Either<String, Self>> {
            all.into_iter().map(Self::pushable).collect()
        }

        /// `mlua` pushes a `String` directly, but first creates a counted reference for any other text.
        fn pushable(self) -> Either<String, Self> {
            match self {
                Self::Text(text) => match String::from_utf8(text) {
                    Ok(text) => Either::Left(text),
                    Err(binary) => Either::Right(Self::Text(binary.into_bytes())),
                },
                other => Either::Right(other),
            }
        }
    }

    /// As [`Datum::pushable`], for borrowed text.
    fn pushable(text: &[u8]) -> Either<&str, Datum> {
        str::from_utf8(text).map_or_else(|_| Either::Right(text.into()), Either::Left)
    }

    impl Headers {
        fn to_table(&self, lua: &Lua) -> Result<Table> {
            let mut sorted: Vec<_> = Vec::with_capacity(self.lengths.len());
            sorted.extend(self.iter());
            // The sort only groups equal names. It is stable, so their values keep their order.
            sorted.sort_by_key(|(name, _)| (name.len(), *name));
            let table = lua.create_table_with_capacity(0, sorted.len())?;
            for same in sorted.chunk_by(|one, other| one.0 == other.0) {
                let values = same.iter().map(|(_, value)| pushable(value)).enumerate();
                table.raw_set(pushable(same[0].0), lua.create_table_from(values)?)?;
            }
            Ok(table)
        }
    }

    impl IntoLua for Datum {
        fn into_lua(self, lua: &Lua) -> Result<Value> {
            Ok(match self {
                Self::Nil => Value::Nil,
                Self::Bool(yes) => Value::Boolean(yes),
                Self::Int(number) => Value::Integer(number),
                Self::Number(number) => Value::Number(number),
                Self::Text(text) => Value::String(lua.create_string(text)?),
                Self::Table(all) => {
                    let all =
                        all.into_iter().map(|(key, value)| (key.pushable(), value.pushable()));
                    Value::Table(lua.create_table_from(all)?)
                }
                Self::Headers(headers) => Value::Table(headers.to_table(lua)?),
                Self::Handle(handle) => Value::UserData(lua.create_any_userdata(handle)?),
            })
        }
    }
}
