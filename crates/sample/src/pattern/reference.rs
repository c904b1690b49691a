//! Pattern lists and maps that the runtime API and rules (`add-acl`, `set-map`) can modify while the proxy runs.

use std::hash::BuildHasherDefault;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use regexes::TooManySteps;
use rustc_hash::FxHasher;

use super::entries::{Entries, Which};
use super::index::Index;
use super::{Entry, Method, Regex};
use crate::convert::mapped;
use crate::value::{Type, Value};

/// One list: a file, or the patterns of an `acl` line. All who name the same file share it.
#[derive(Debug)]
pub struct Reference {
    /// See [`Self::id`].
    number: OnceLock<u32>,
    /// The file that it came from.
    pub file: Option<String>,
    /// Where it is used, for `show acl`.
    pub about: String,
    /// It is a map: its entries have values.
    pub is_map: bool,
    /// Of its entries as they were read, in any order: what is changed while the proxy runs does not count.
    pub digest: u64,
    /// An ACL reads it: it is no map, or one that `-M -f` names.
    is_acl: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    entries: Entries,
    next: u64,
    views: Vec<Arc<View>>,
    /// What converters make of its values.
    kinds: Vec<Type>,
}

/// A list as one matching method sees it.
#[derive(Debug)]
pub(super) struct View {
    pub(super) method: Method,
    fold: bool,
    /// As it was read. Nobody waits for a lock while nothing has been changed.
    first: Index<BuildHasherDefault<FxHasher>>,
    changed: AtomicBool,
    /// After a change. Clients can choose its keys (`set-map`, `add-acl`), so its hash is keyed.
    now: RwLock<Index>,
}

impl View {
    /// Gives the matching pattern to `look`.
    pub(super) fn find<T>(
        &self,
        value: &Value<'_>,
        look: impl FnOnce(&Entry) -> T,
    ) -> Result<Option<T>, TooManySteps> {
        if !self.changed.load(Ordering::Acquire) {
            return Ok(self.first.find(self.method, self.fold, value)?.map(|entry| look(entry)));
        }
        let now = self.now.read().unwrap_or_else(PoisonError::into_inner);
        Ok(now.find(self.method, self.fold, value)?.map(|entry| look(entry)))
    }

    /// The same with the regular expression that matches.
    pub(super) fn find_regex<T>(
        &self,
        text: &[u8],
        look: impl FnOnce(&Regex, &Entry) -> T,
    ) -> Result<Option<T>, TooManySteps> {
        if !self.changed.load(Ordering::Acquire) {
            return Ok(self.first.find_regex(text)?.map(|(regex, entry)| look(regex, entry)));
        }
        let now = self.now.read().unwrap_or_else(PoisonError::into_inner);
        Ok(now.find_regex(text)?.map(|(regex, entry)| look(regex, entry)))
    }

    fn change<T>(&self, change: impl FnOnce(&mut Index) -> T) -> T {
        let mut now = self.now.write().unwrap_or_else(PoisonError::into_inner);
        if !self.changed.load(Ordering::Acquire) {
            *now = self.first.keyed();
        }
        let result = change(&mut now);
        now.settle();
        self.changed.store(true, Ordering::Release);
        result
    }

    /// Returns the index that it had, if it was changed before: the caller drops that, when nobody waits for it.
    fn replace(&self, index: Index) -> Index {
        let mut now = self.now.write().unwrap_or_else(PoisonError::into_inner);
        self.changed.store(true, Ordering::Release);
        std::mem::replace(&mut now, index)
    }
}

impl Reference {
    /// A list with these patterns; those of a map have values.
    pub fn new(
        number: Option<u32>,
        file: Option<String>,
        about: String,
        is_map: bool,
        patterns: impl IntoIterator<Item = (String, Option<String>)>,
    ) -> Self {
        let mut state = State::default();
        let mut digest = 0;
        for (key, value) in patterns {
            let entry = state.entry(key, value);
            digest = digest_with(digest, &entry);
            state.entries.push(entry);
        }
        let number = number.map(OnceLock::from).unwrap_or_default();
        let is_acl = AtomicBool::new(!is_map);
        Self { number, file, about, is_map, digest, is_acl, state: Mutex::new(state) }
    }

    /// Its number in the runtime API (`#3`): `-u` gives one, and others get theirs when the configuration is complete.
    pub fn id(&self) -> Option<u32> {
        self.number.get().copied()
    }

    /// Whether it came from the file of this name.
    pub fn is_from(&self, name: &str) -> bool {
        self.file.as_deref() == Some(path_in(name))
    }

    /// Whether the runtime API shows it among the maps, or among the ACLs.
    pub fn is_among(&self, maps: bool) -> bool {
        if maps { self.is_map } else { self.is_acl.load(Ordering::Relaxed) }
    }

    pub(crate) fn serve_acl(&self) {
        self.is_acl.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set_id(&self, number: u32) {
        // Who has one keeps it.
        let _ = self.number.set(number);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The list for a method, made when it is first asked for. An error names the pattern that the
    /// method cannot use, by its place.
    pub(super) fn view(&self, method: Method, fold: bool) -> Result<Arc<View>, (usize, String)> {
        let mut state = self.state();
        if let Some(view) = state.views.iter().find(|it| it.method == method && it.fold == fold) {
            return Ok(Arc::clone(view));
        }
        let first = Index::of(method, fold, state.entries.all())?;
        let changed = AtomicBool::new(false);
        let view = Arc::new(View { method, fold, first, changed, now: RwLock::default() });
        state.views.push(Arc::clone(&view));
        Ok(view)
    }

    /// A converter makes this type of its values from now on. An error names the one that it cannot use, and its place.
    pub(crate) fn give(&self, kind: Type) -> Result<(), (usize, String)> {
        let mut state = self.state();
        if state.kinds.contains(&kind) {
            return Ok(());
        }
        for (place, entry) in state.entries.all().iter().enumerate() {
            if let Some(value) = entry.value().filter(|it| mapped(it, kind).is_none()) {
                return Err((place, String::from_utf8_lossy(&value).into_owned()));
            }
        }
        state.kinds.push(kind);
        Ok(())
    }

    /// Whether each pattern is an address or a network. If so, their index is ready.
    pub(crate) fn has_only_addresses(&self) -> bool {
        self.view(Method::Ip, false).is_ok()
    }

    /// [`Self::digest`] of the entries that it has now.
    pub fn present_digest(&self) -> u64 {
        self.entries().iter().fold(0, |digest, entry| digest_with(digest, entry))
    }

    /// All entries, in order.
    pub fn entries(&self) -> Vec<Arc<Entry>> {
        self.state().entries.all().to_vec()
    }

    /// What a text finds (`get acl`, `get map`), for each method that uses the list: the method, whether
    /// it ignores case, and the entry.
    pub fn look(&self, text: &str) -> Vec<(Method, bool, Option<Arc<Entry>>)> {
        let text = crate::raw::show(text.as_bytes());
        let State { entries, views, .. } = &mut *self.state();
        let views = views.iter().map(|view| {
            let value = Value::text(&text);
            let found = value.view_as(view.method.wants());
            let id = found.and_then(|value| view.find(&value, |entry| entry.id).ok()?);
            (view.method, view.fold, id.and_then(|id| entries.find(Which::Id(id)).pop()))
        });
        views.collect()
    }

    /// Adds an entry (`add acl`, `add map`).
    ///
    /// # Errors
    /// A method that uses the list cannot use the pattern.
    pub fn add(&self, key: &str, value: Option<&str>) -> Result<(), String> {
        self.state().add(key, value)
    }

    /// Whether a pattern could be added.
    ///
    /// # Errors
    /// A method that uses the list cannot use it.
    pub fn check(&self, key: &str) -> Result<(), String> {
        self.state().check(&Arc::new(Entry { id: 0, key: key.to_owned(), value: None }))
    }

    /// Whether an entry could have this value.
    ///
    /// # Errors
    /// A converter that uses the map cannot use it.
    pub fn check_value(&self, value: Option<&str>) -> Result<(), String> {
        self.state().check_value(value)
    }

    /// Sees to it that there is such an entry, with this value (`add-acl` and `set-map` in rules, which are run for each
    /// request).
    ///
    /// # Errors
    /// A method that uses the list cannot use the pattern.
    pub fn ensure(&self, key: &str, value: Option<&str>) -> Result<(), String> {
        let mut state = self.state();
        let known = state.entries.find(Which::Key(key));
        if known.is_empty() {
            // Each entry of a map has a value that `set-map` can change.
            return state.add(key, value.or(self.is_map.then_some("")));
        }
        state.check_value(value)?;
        if let Some(value) = value {
            known.iter().for_each(|entry| entry.set(value));
        }
        Ok(())
    }

    /// Sees to it that there is no such entry (`del-acl` and `del-map` in rules).
    pub fn discard(&self, key: &str) {
        self.remove(Which::Key(key));
    }

    /// Removes entries; returns how many there were (`del acl`).
    pub fn remove(&self, which: Which<'_>) -> usize {
        let mut state = self.state();
        let gone = state.entries.find(which);
        if gone.is_empty() {
            return 0;
        }
        gone.iter().for_each(|entry| state.entries.remove(entry));
        for view in &state.views {
            view.change(|index| {
                for entry in &gone {
                    index.remove(view.method, view.fold, entry);
                }
            });
        }
        gone.len()
    }

    /// Gives another value to entries; returns how many there are (`set map`).
    pub fn set(&self, value: &str, which: Which<'_>) -> usize {
        let found = self.state().entries.find(which);
        found.iter().for_each(|entry| entry.set(value));
        found.len()
    }

    /// Replaces all entries at once (`commit acl`, `clear acl`).
    ///
    /// # Errors
    /// A method that uses the list cannot use one of the patterns: nothing has changed.
    pub fn replace(
        &self,
        patterns: impl IntoIterator<Item = (String, Option<String>)>,
    ) -> Result<(), String> {
        let mut state = self.state();
        let entries: Vec<_> =
            patterns.into_iter().map(|(key, value)| state.entry(key, value)).collect();
        let mut made = Vec::with_capacity(state.views.len());
        for view in &state.views {
            made.push(Index::of(view.method, view.fold, &entries).map_err(|(_, error)| error)?);
        }
        for (view, index) in state.views.iter().zip(made) {
            drop(view.replace(index));
        }
        state.entries = Entries::new(entries);
        Ok(())
    }
}

/// The digest of a list that has one more entry.
fn digest_with(digest: u64, entry: &Entry) -> u64 {
    digest.wrapping_add(balance::hash::digest((&entry.key, entry.value())))
}

/// The path in the name of a list: `file@` says that it is one, `opt@` that the file may be missing.
pub(crate) fn path_in(name: &str) -> &str {
    name.strip_prefix("file@").or_else(|| name.strip_prefix("opt@")).unwrap_or(name)
}

impl State {
    fn add(&mut self, key: &str, value: Option<&str>) -> Result<(), String> {
        let entry = self.entry(key.to_owned(), value.map(str::to_owned));
        // Nobody is to have half of it.
        self.check(&entry)?;
        self.check_value(value)?;
        for view in &self.views {
            view.change(|index| index.add(view.method, view.fold, &entry))?;
        }
        self.entries.push(entry);
        Ok(())
    }

    fn check(&self, entry: &Arc<Entry>) -> Result<(), String> {
        self.views.iter().try_for_each(|view| <Index>::default().add(view.method, view.fold, entry))
    }

    fn check_value(&self, value: Option<&str>) -> Result<(), String> {
        let is_bad =
            |it: &&str| self.kinds.iter().any(|kind| mapped(it.as_bytes(), *kind).is_none());
        value.filter(is_bad).map_or(Ok(()), |value| Err(format!("unable to parse '{value}'")))
    }

    fn entry(&mut self, key: String, value: Option<String>) -> Arc<Entry> {
        self.next += 1;
        let value = value.map(|value| RwLock::new(crate::raw::show(value.as_bytes()).into()));
        Arc::new(Entry { id: self.next, key, value })
    }
}
