//! Each thread's caches of the expressions and regular expressions that scripts use. Both are compiled at their first use.

use std::cell::RefCell;

use lua::Datum;
use rustc_hash::FxHashMap;
use sample::pattern::Regex;
use sample::{Compiler, Expression, Files, NoFiles};

use crate::state::Generation;

/// How many entries each cache has at most. That also bounds the cost of hash collisions.
const MAX_EXPRESSIONS: usize = 1024;
const MAX_REGEXES: usize = 256;
/// The maximum size of a public key file, in bytes.
const MAX_KEY_FILE_SIZE: u64 = 65536;
/// Scripts load no more keys than this: a token that chooses the path can spell it in many ways.
const MAX_KEYS: usize = 4096;

thread_local! {
    /// The expressions by [`Source::write_key`], each with the id of its generation.
    static EXPRESSIONS: RefCell<FxHashMap<Vec<u8>, (u64, Expression)>> = RefCell::default();
    /// The buffer for the key of a lookup.
    static KEY: RefCell<Vec<u8>> = RefCell::default();
    static REGEXES: RefCell<FxHashMap<Vec<u8>, Regex>> = RefCell::default();
}

/// An expression as a script names it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source<'a> {
    /// The proxy whose table and servers are the defaults.
    pub(super) proxy: &'a str,
    /// The text before the name: nothing for a fetch, `str(),` for a converter.
    pub(super) prefix: &'static str,
    pub(super) name: &'a str,
    /// `nil` is an empty argument, or none if it is last.
    pub(super) args: &'a [Datum],
}

impl Source<'_> {
    /// The compiled expression.
    ///
    /// # Errors
    /// The expression is invalid. The error is the message for the script.
    pub(super) fn expression(&self, generation: &Generation) -> Result<Expression, String> {
        let cached = KEY.with_borrow_mut(|key| {
            self.write_key(generation.id, key)?;
            let found = EXPRESSIONS.with_borrow(|all| all.get(key).map(|(_, it)| it.clone()));
            Ok::<_, String>(found.ok_or_else(|| std::mem::take(key)))
        })?;
        cached.or_else(|key| {
            let compiled = self.compile(generation)?;
            purge_old_expressions(generation);
            let entry = (generation.id, compiled.clone());
            EXPRESSIONS.with_borrow_mut(|all| insert(all, MAX_EXPRESSIONS, key, entry));
            Ok(compiled)
        })
    }

    /// Writes a key that is unique to this source. That is cheaper than [`Self::text`].
    fn write_key(&self, generation_id: u64, key: &mut Vec<u8>) -> Result<(), String> {
        key.clear();
        let mut add = |part: &[u8]| {
            key.extend_from_slice(&part.len().to_ne_bytes());
            key.extend_from_slice(part);
        };
        add(&generation_id.to_ne_bytes());
        for part in [self.proxy, self.prefix, self.name] {
            add(part.as_bytes());
        }
        self.for_each_argument(add)
    }

    /// The expression in the configuration's syntax: `name("a","b")`.
    fn text(&self) -> Result<String, String> {
        let mut quoted = Vec::new();
        self.for_each_argument(|arg| {
            let word = sample::raw::hide(arg);
            quoted.push(format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\"")));
        })?;
        let Self { prefix, name, .. } = self;
        Ok(match quoted.is_empty() {
            true => format!("{prefix}{name}"),
            false => format!("{prefix}{name}({})", quoted.join(",")),
        })
    }

    fn for_each_argument(&self, mut visit: impl FnMut(&[u8])) -> Result<(), String> {
        let given = self.args.iter().rposition(|it| *it != Datum::Nil).map_or(0, |last| last + 1);
        for (at, arg) in self.args[..given].iter().enumerate() {
            match arg.as_text() {
                Some(text) => visit(&text),
                None if *arg == Datum::Nil => visit(b""),
                None => return Err(format!("bad argument #{}: string expected", at + 3)),
            }
        }
        Ok(())
    }

    fn compile(&self, generation: &Generation) -> Result<Expression, String> {
        let (config, text) = (&generation.config, self.text()?);
        let reads_key =
            text.starts_with("str(),jwt_verify(") && config.public_keys.count() < MAX_KEYS;
        let files = ScriptFiles { generation, reads_key };
        let mut compiler = Compiler::new(&files, config.users.clone())
            .with_lists(config.lists.to_vec())
            .with_keys(config.public_keys.clone());
        compiler.start_proxy(self.proxy);
        compiler.expression(&text).map_err(|error| error.message)
    }
}

/// Drops this thread's cached expressions of earlier generations, which keep their maps and lists alive.
pub fn purge_old_expressions(generation: &Generation) {
    EXPRESSIONS.with_borrow_mut(|all| all.retain(|_, (id, _)| *id >= generation.id));
}

/// Compiles a case-sensitive regular expression, or returns it from the cache.
pub(super) fn regex(text: &[u8]) -> Result<Regex, String> {
    REGEXES.with_borrow_mut(|all| {
        if let Some(known) = all.get(text) {
            return Ok(known.clone());
        }
        let compiled = Regex::new(&sample::raw::hide(text), false)?;
        insert(all, MAX_REGEXES, text.to_vec(), compiled.clone());
        Ok(compiled)
    })
}

/// Adds an entry to a cache, which is emptied first if it is full.
fn insert<T>(cache: &mut FxHashMap<Vec<u8>, T>, limit: usize, key: Vec<u8>, value: T) {
    if cache.len() >= limit {
        cache.clear();
    }
    cache.insert(key, value);
}

/// What scripts' expressions can read: the environment, and no files except the keys of `jwt_verify`.
struct ScriptFiles<'a> {
    generation: &'a Generation,
    reads_key: bool,
}

impl Files for ScriptFiles<'_> {
    fn read(&self, path: &str) -> Result<String, String> {
        // A token may have chosen the path.
        let is_small = |file: std::fs::Metadata| (1..=MAX_KEY_FILE_SIZE).contains(&file.len());
        if self.reads_key && std::fs::metadata(path).is_ok_and(is_small) {
            let text = sys::fsafe::read_text(path.as_ref()).map_err(|error| error.to_string())?;
            return Ok(String::from_utf8_lossy(&text).into_owned());
        }
        NoFiles.read(path)
    }

    fn environment(&self, name: &str) -> Option<String> {
        self.generation.environment_variable(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_sources_have_the_same_key_only_if_they_have_the_same_text() {
        let values = [Datum::Nil, "".into(), "1".into(), Datum::Int(1), "1\",\"1".into()];
        let pairs = values.iter().flat_map(|one| values.iter().map(|it| [one.clone(), it.clone()]));
        let mut all = Vec::new();
        for args in pairs {
            for (proxy, name) in [("a", "bc"), ("ab", "c"), ("b", "bc")] {
                for prefix in ["", "str(),"] {
                    let (source, mut key) = (Source { proxy, prefix, name, args: &args }, vec![]);
                    source.write_key(1, &mut key).unwrap();
                    all.push((key, (proxy, source.text().unwrap())));
                }
            }
        }
        for (key, text) in &all {
            assert!(all.iter().all(|other| (other.0 == *key) == (other.1 == *text)), "{text:?}");
        }
    }
}
