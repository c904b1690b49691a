//! The environment variables of the proxy and its children, including changes by the program and the file.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

/// The variables that the program sets, and the changes by `setenv` and related keywords.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Variables {
    /// Set by the program.
    pub(crate) builtin: BTreeMap<&'static str, String>,
    /// Set by the file. `None`: removed.
    changes: BTreeMap<String, Option<String>>,
    /// The inherited variables that `resetenv` kept; `None`: all.
    kept: Option<Vec<String>>,
}

impl Variables {
    /// The value of a variable, given the value that the process has `inherited`.
    pub fn value(&self, name: &str, inherited: impl FnOnce() -> Option<String>) -> Option<String> {
        match (self.changes.get(name), self.builtin.get(name)) {
            (Some(changed), _) => changed.clone(),
            (None, Some(builtin)) => Some(builtin.clone()),
            (None, None) => self.keeps(name).then(inherited).flatten(),
        }
    }

    /// All variables, given those that the process has `inherited`.
    pub fn all(
        &self,
        inherited: impl Iterator<Item = (OsString, OsString)>,
    ) -> BTreeMap<OsString, OsString> {
        let mut all: BTreeMap<_, _> = inherited.collect();
        all.retain(|name, _| self.keeps(&name.to_string_lossy()));
        for name in self.builtin.keys().copied().chain(self.changes.keys().map(String::as_str)) {
            match self.value(name, || None) {
                Some(value) => all.insert(name.into(), value.into()),
                None => all.remove(OsStr::new(name)),
            };
        }
        all
    }

    /// `setenv`, or with `None` `unsetenv`.
    pub(crate) fn set(&mut self, name: String, value: Option<String>) {
        self.changes.insert(name, value);
    }

    /// `resetenv`
    pub(crate) fn reset(&mut self, mut kept: Vec<String>) {
        self.changes.retain(|name, _| kept.contains(name));
        kept.retain(|name| self.keeps(name));
        self.kept = Some(kept);
    }

    /// Undoes the file's changes.
    pub(crate) fn rewind(&mut self) {
        self.changes.clear();
        self.kept = None;
    }

    fn keeps(&self, name: &str) -> bool {
        self.kept.as_ref().is_none_or(|kept| kept.iter().any(|it| it == name))
    }
}
