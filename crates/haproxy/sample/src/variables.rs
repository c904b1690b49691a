//! Variables of `set-var` and `var()`.

use std::cmp::Ordering;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::value::Value;

/// How long a variable lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Scope {
    /// The process.
    Process,
    /// The client's connection.
    Session,
    /// A request and its response.
    Transaction,
    /// The request, until its response begins.
    Request,
    /// The response.
    Response,
    /// One run of a health check.
    Check,
}

impl Scope {
    /// Parses the scope prefix of a variable name.
    pub fn named(word: &str) -> Option<Self> {
        Some(match word {
            "proc" => Self::Process,
            "sess" => Self::Session,
            "txn" => Self::Transaction,
            "req" => Self::Request,
            "res" => Self::Response,
            "check" => Self::Check,
            _ => return None,
        })
    }
}

/// Scope and name, as in `txn.user`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Name {
    pub scope: Scope,
    /// The name, without the scope.
    pub name: Arc<str>,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = match self.scope {
            Scope::Process => "proc",
            Scope::Session => "sess",
            Scope::Transaction => "txn",
            Scope::Request => "req",
            Scope::Response => "res",
            Scope::Check => "check",
        };
        write!(f, "{scope}.{}", self.name)
    }
}

impl Name {
    /// Parses a name such as `txn.user`.
    pub fn parse(text: &str) -> Option<Self> {
        let (scope, name) = text.split_once('.')?;
        let scope = Scope::named(scope)?;
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.');
        (!name.is_empty() && name.bytes().all(fits)).then(|| Self { scope, name: name.into() })
    }
}

/// `tune.vars.…-max-size`: the byte limit of each scope, including narrower scopes. `None`: unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SizeLimits {
    /// The session and the process together.
    pub global: Option<usize>,
    /// The process.
    pub process: Option<usize>,
    /// A session with its requests.
    pub session: Option<usize>,
    /// A request with its response.
    pub transaction: Option<usize>,
    /// The request or the response.
    pub message: Option<usize>,
    /// A health check.
    pub check: Option<usize>,
}

/// The overhead that HAProxy counts for each variable, in bytes.
const OVERHEAD: usize = 80;

fn size(value: &Value<'_>) -> usize {
    OVERHEAD
        + match value {
            Value::Text(text) => text.len(),
            Value::Binary(bytes) => bytes.len(),
            _ => 0,
        }
}

/// The conditions of `set-var`. All must be true for the variable to be set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions(Vec<usize>);

impl Conditions {
    /// The condition keywords. Each condition is stored as its index here.
    pub const WORDS: &str = "ifexists ifnotexists ifempty ifnotempty ifset ifnotset ifgt iflt";

    /// Parses condition keywords.
    ///
    /// # Errors
    /// The first unknown keyword.
    pub fn parse<'a>(words: impl Iterator<Item = &'a str>) -> Result<Self, &'a str> {
        let number = |word| Self::WORDS.split(' ').position(|known| known == word).ok_or(word);
        words.map(number).collect::<Result<_, _>>().map(Self)
    }

    /// Builds the conditions from their indexes.
    pub(crate) fn of(numbers: impl Iterator<Item = i64>) -> Self {
        Self(numbers.filter_map(|number| usize::try_from(number).ok()).collect())
    }

    /// Whether a variable may get this value. As in HAProxy it exists afterwards even if it may not, except with
    /// `ifexists`.
    pub fn admit(&self, all: &mut Variables, name: &Name, new: &Value<'_>) -> bool {
        let old = all.get(name);
        let compared = match (old, new) {
            (Some(Value::Int(old)), Value::Int(new)) => Some(old.cmp(new)),
            _ => None,
        };
        let is_empty = matches!(new, Value::Text(it) | Value::Binary(it) if it.is_empty());
        // Process variables exist from startup.
        let exists = name.scope == Scope::Process || all.list.iter().any(|(it, _)| it == name);
        let holds = self.0.iter().all(|condition| match condition {
            0 => exists,
            1 => !exists,
            2 => is_empty,
            3 => !is_empty,
            4 => old.is_some(),
            5 => old.is_none(),
            6 => compared.is_none_or(Ordering::is_gt),
            _ => compared.is_none_or(Ordering::is_lt),
        });
        if !holds && !exists && !self.0.contains(&0) {
            all.list.push((name.clone(), None));
        }
        holds
    }
}

/// Variables with their values. There are few: a list is faster than a table.
#[derive(Clone, Debug, Default)]
pub struct Variables {
    /// `None`: it exists, but is not set.
    list: Vec<(Name, Option<Value<'static>>)>,
    /// The session variables that a connection shares with its streams. The last write wins.
    shared: Option<Arc<Mutex<Self>>>,
}

impl Variables {
    /// The value of a variable.
    pub fn get(&self, name: &Name) -> Option<&Value<'static>> {
        self.list.iter().find(|(found, _)| found == name).and_then(|(_, value)| value.as_ref())
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Name, &Value<'static>)> {
        self.list.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)))
    }

    pub fn set(&mut self, name: &Name, value: Value<'static>) {
        if let Some(mut shared) = self.shared(name.scope) {
            shared.set(name, value.clone());
        }
        match self.list.iter_mut().find(|(found, _)| found == name) {
            Some((_, old)) => *old = Some(value),
            None => self.list.push((name.clone(), Some(value))),
        }
    }

    /// Whether a value fits the size limits. Scopes are nested: a request counts towards its session.
    pub fn has_room(&self, name: &Name, value: &Value<'_>, room: &SizeLimits) -> bool {
        if *room == SizeLimits::default() {
            return true;
        }
        let depth = |scope: Scope| match scope {
            Scope::Process | Scope::Check => 0,
            Scope::Session => 1,
            Scope::Transaction => 2,
            Scope::Request | Scope::Response => 3,
        };
        let others = self.iter().filter(|(other, _)| *other != name);
        let all = others.map(|(other, value)| (other.scope, size(value)));
        let all: Vec<_> = all.chain([(name.scope, size(value))]).collect();
        let used = |least: u8| {
            let inside = all.iter().filter(|(scope, _)| depth(*scope) >= least);
            inside.map(|(_, size)| size).sum::<usize>()
        };
        let own = match name.scope {
            Scope::Process => room.process,
            Scope::Check => room.check,
            _ => None,
        };
        let limits = [(0, own), (0, room.global), (1, room.session), (2, room.transaction)];
        let limits = limits.into_iter().chain([(3, room.message)]);
        limits
            .filter(|(least, _)| *least <= depth(name.scope))
            .all(|(least, max)| max.is_none_or(|max| used(least) <= max))
    }

    /// Removes a variable.
    pub fn unset(&mut self, name: &Name) {
        if let Some(mut shared) = self.shared(name.scope) {
            shared.unset(name);
        }
        self.list.retain(|(found, _)| found != name);
    }

    fn shared(&self, scope: Scope) -> Option<MutexGuard<'_, Self>> {
        let shared = self.shared.as_ref().filter(|_| scope == Scope::Session)?;
        Some(shared.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Removes all variables of a scope whose names have this prefix.
    pub fn unset_all(&mut self, scope: Scope, prefix: &str) {
        self.list.retain(|(it, _)| it.scope != scope || !it.name.starts_with(prefix));
    }

    /// A copy that shares no changes with the connection.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self { list: self.list.clone(), shared: None }
    }

    /// Shares session variables: this stream's changes reach the connection and its other streams when they
    /// [refresh](Self::refresh).
    pub fn share_with(&mut self, connection: &mut Self) {
        if connection.shared.is_none() {
            connection.shared = Some(Arc::new(Mutex::new(connection.detached())));
        }
        self.shared.clone_from(&connection.shared);
    }

    /// Loads the latest shared session variables.
    pub fn refresh(&mut self) {
        let Some(list) = self.shared(Scope::Session).map(|it| it.list.clone()) else { return };
        self.end(Scope::Session);
        self.list.extend(list.into_iter().filter(|(name, _)| name.scope == Scope::Session));
    }

    /// Applies the differences between `before` and its modified `copy`.
    pub fn take_changes(&mut self, before: &Self, copy: &Self) {
        for (name, value) in copy.iter().filter(|(name, value)| before.get(name) != Some(*value)) {
            self.set(name, value.clone());
        }
        for (name, _) in before.iter().filter(|(name, _)| copy.get(name).is_none()) {
            self.unset(name);
        }
    }

    /// Removes all variables of a scope when it ends.
    #[inline]
    pub fn end(&mut self, scope: Scope) {
        if !self.list.is_empty() {
            self.list.retain(|(found, _)| found.scope != scope);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_limit_of_a_scope_includes_narrower_scopes() {
        let name = |text: &str| Name::parse(text).unwrap();
        let text = |length: usize| Value::Text(vec![b'x'; length].into());
        let mut all = Variables::default();
        let room = SizeLimits { transaction: Some(200), ..SizeLimits::default() };
        assert!(all.has_room(&name("txn.a"), &text(120), &room));
        assert!(!all.has_room(&name("txn.a"), &text(121), &room));
        all.set(&name("txn.a"), Value::Int(1));
        assert!(all.has_room(&name("req.b"), &text(40), &room));
        assert!(!all.has_room(&name("req.b"), &text(41), &room), "it is part of the transaction");
        assert!(all.has_room(&name("txn.a"), &text(120), &room), "it replaces the old value");
        assert!(all.has_room(&name("sess.b"), &text(1000), &room));
        assert!(all.has_room(&name("txn.b"), &text(1000), &SizeLimits::default()));
    }
}
