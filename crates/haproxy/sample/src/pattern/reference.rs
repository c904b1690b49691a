//! Pattern lists and maps that the runtime API and rules (`add-acl`, `set-map`) can modify while the proxy runs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use super::Method;
use super::entry::{Entries, Entry, Which};
use super::index::{Comparison, Pattern};
use super::table::Origin;
use super::view::View;
use crate::convert::mapped;
use crate::raw;
use crate::value::{Type, Value};

/// [`Reference::entries`] copies this many while it holds the lock.
const PAGE: usize = 256;

/// One list: a file, or the patterns of an `acl` line. All users of the same file share it.
#[derive(Debug)]
pub struct Reference {
    /// See [`Self::id`].
    number: OnceLock<u32>,
    /// The file that it came from.
    pub file: Option<String>,
    /// Where it is used, for `show acl`.
    pub description: String,
    /// It is a map: its entries have values.
    pub is_map: bool,
    /// A hash of the entries as loaded, independent of their order. Runtime changes do not affect it.
    pub digest: u64,
    /// An ACL uses it: it is a plain list, or a map named with `-M -f`.
    is_acl: AtomicBool,
    /// See [`Self::is_dynamic`].
    is_dynamic: AtomicBool,
    /// Rules take this lock on traffic threads, so no work that grows with the list is done while it is held.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    entries: Entries,
    /// The highest id so far.
    last_id: u64,
    /// See [`Reference::changes`].
    changes: u64,
    views: Vec<Arc<View>>,
    /// Finds entries by their keys, if none of `views` can.
    keys: Option<Arc<View>>,
    /// The types to which converters cast its values.
    kinds: Vec<Type>,
}

impl Reference {
    /// A list with these patterns; those of a map have values.
    pub fn new<S: AsRef<str>>(
        number: Option<u32>,
        file: Option<String>,
        about: String,
        is_map: bool,
        patterns: impl IntoIterator<Item = (S, Option<S>)>,
    ) -> Self {
        let mut digest = 0;
        let entries = (1..).zip(patterns).map(|(id, (key, value))| {
            let entry = Entry::new(id, key.as_ref(), value.as_ref().map(S::as_ref));
            digest = digest_with(digest, &entry);
            (id, entry)
        });
        let entries: Entries = entries.collect();
        let state = State { last_id: entries.len() as u64, entries, ..State::default() };
        let number = number.map(OnceLock::from).unwrap_or_default();
        let is_acl = AtomicBool::new(!is_map);
        let is_dynamic = AtomicBool::new(false);
        Self {
            number,
            file,
            description: about,
            is_map,
            digest,
            is_acl,
            is_dynamic,
            state: Mutex::new(state),
        }
    }

    /// Its ID in the runtime API (`#3`): set by `-u`, or assigned when the configuration is complete.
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

    pub(crate) fn mark_acl(&self) {
        self.is_acl.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set_id(&self, number: u32) {
        // An existing ID is kept.
        let _ = self.number.set(number);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The index for a method, built on first use. An error has the position of a pattern that the method cannot use.
    pub(super) fn view(&self, method: Method, fold: bool) -> Result<Arc<View>, (usize, String)> {
        let mut state = self.state();
        let comparison = Comparison { method, fold };
        if let Some(view) = state.views.iter().find(|it| it.comparison == comparison) {
            return Ok(Arc::clone(view));
        }
        let view = Arc::new(View::new(comparison, &state.entries)?);
        state.views.push(Arc::clone(&view));
        if comparison.finds_keys() {
            state.keys = None;
        } else if state.entries.len() > PAGE {
            // For a long list this is too slow to leave to the first request that changes it.
            state.key_view();
        }
        Ok(view)
    }

    /// Registers a type to which a converter casts the values. An error has the position and text of an invalid value.
    pub(crate) fn add_value_type(&self, kind: Type) -> Result<(), (usize, String)> {
        let mut state = self.state();
        if state.kinds.contains(&kind) {
            return Ok(());
        }
        for (position, entry) in state.entries.values().enumerate() {
            if let Some(value) =
                entry.value().filter(|it| mapped(&raw::show(it.as_bytes()), kind).is_none())
            {
                let value = raw::show(value.as_bytes());
                return Err((position, String::from_utf8_lossy(&value).into_owned()));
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
        self.entries().fold(0, |digest, entry| digest_with(digest, &entry))
    }

    /// A number that grows with each change by the runtime API.
    pub fn changes(&self) -> u64 {
        self.state().changes
    }

    /// Whether rules or scripts change it, so that each node has its own entries.
    pub fn is_dynamic(&self) -> bool {
        self.is_dynamic.load(Ordering::Relaxed)
    }

    /// Notes that rules or scripts change it.
    pub fn mark_dynamic(&self) {
        self.is_dynamic.store(true, Ordering::Relaxed);
    }

    /// The number of entries.
    pub fn entry_count(&self) -> usize {
        self.state().entries.len()
    }

    /// The entries that it has now, in order. One that is removed in the meantime may be left out.
    pub fn entries(&self) -> impl Iterator<Item = Arc<Entry>> {
        let (mut next, last) = (0, self.state().last_id);
        let pages = std::iter::from_fn(move || {
            let state = self.state();
            let page = state.entries.range(next..last + 1).take(PAGE);
            let page: Vec<_> = page.map(|(_, entry)| Arc::clone(entry)).collect();
            next = page.last()?.id + 1;
            Some(page)
        });
        pages.flatten()
    }

    /// The first entry whose pattern is written like this.
    pub fn first(&self, key: &str) -> Option<Arc<Entry>> {
        self.state().find(Which::Key(key)).into_iter().next()
    }

    /// Looks up a text with each method that uses the list (`get acl`, `get map`). Returns the method, whether it
    /// ignores case, and the matching entry.
    pub fn lookup(&self, text: &str) -> Vec<(Method, bool, Option<Arc<Entry>>)> {
        let text = raw::show(text.as_bytes());
        let views = self.state().views.clone();
        let found = views.iter().map(|view| {
            let Comparison { method, fold } = view.comparison;
            let value = Value::text(&text);
            let value = value.view_as(method.input_type());
            (method, fold, value.and_then(|it| view.read(|index| index.find(&it).ok()?.cloned())))
        });
        found.collect()
    }

    /// Adds an entry (`add acl`, `add map`).
    ///
    /// # Errors
    /// A method that uses the list cannot use the pattern.
    pub fn add(&self, key: &str, value: Option<&str>) -> Result<(), String> {
        self.state().add(key, value)
    }

    /// Makes an entry for a later [`Self::replace`], without adding it.
    ///
    /// # Errors
    /// A method or a converter that uses the list cannot use it.
    pub fn prepare(&self, key: &str, value: Option<&str>) -> Result<Arc<Entry>, String> {
        self.state().prepare(key, value).map(|(entry, _)| entry)
    }

    /// Whether an entry could have this value.
    ///
    /// # Errors
    /// A converter that uses the map cannot use it.
    pub fn check_value(&self, value: Option<&str>) -> Result<(), String> {
        self.state().check_value(value)
    }

    /// Adds the entry if it is missing, and sets its value. For `add-acl` and `set-map` in rules, which run for each
    /// request.
    ///
    /// # Errors
    /// A method that uses the list cannot use the pattern.
    pub fn ensure(&self, key: &str, value: Option<&str>) -> Result<(), String> {
        let mut state = self.state();
        let known = state.find(Which::Key(key));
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

    /// Removes the entries with this key, if any (`del-acl` and `del-map` in rules).
    pub fn discard(&self, key: &str) {
        self.remove(Which::Key(key));
    }

    /// Removes entries; returns how many there were (`del acl`).
    pub fn remove(&self, which: Which<'_>) -> usize {
        let mut state = self.state();
        let gone = state.find(which);
        for entry in &gone {
            for view in state.all_views() {
                view.change(&state.entries, |index| index.remove(entry));
            }
            state.entries.remove(&entry.id);
        }
        state.changes += 1;
        gone.len()
    }

    /// Sets the value of entries, and returns how many there are (`set map`).
    pub fn set(&self, value: &str, which: Which<'_>) -> usize {
        let found = self.state().find(which);
        found.iter().for_each(|entry| entry.set(value));
        self.state().changes += 1;
        found.len()
    }

    /// Replaces all entries at once with ones from [`Self::prepare`] (`commit acl`, `clear acl`). The calling thread
    /// builds the new indexes and frees the old ones, while other threads continue to use the list.
    ///
    /// # Errors
    /// A method that uses the list cannot use one of the patterns: nothing has changed.
    pub fn replace(&self, entries: Vec<Arc<Entry>>) -> Result<(), String> {
        let mut entries: Entries = entries.into_iter().map(|entry| (entry.id, entry)).collect();
        let views: Vec<_> = {
            let mut state = self.state();
            // A rule must not add this view between here and the switch.
            state.key_view();
            state.all_views().cloned().collect()
        };
        let new = views.iter().map(|view| view.build(&entries)).collect::<Result<Vec<_>, _>>()?;
        let mut state = self.state();
        let old: Vec<_> = views.iter().zip(new).map(|(view, new)| view.replace(new)).collect();
        std::mem::swap(&mut state.entries, &mut entries);
        state.changes += 1;
        drop(state);
        drop((old, entries));
        Ok(())
    }
}

/// The digest of a list that has one more entry.
fn digest_with(digest: u64, entry: &Entry) -> u64 {
    let value = entry.value();
    let value = value.as_ref().map(|it| raw::show(it.as_bytes()));
    digest.wrapping_add(proxy_select::hash::digest((entry.key.as_str(), value)))
}

/// The path in a list's name, without the prefix `file@`, or `opt@` for a file that may be missing.
pub(crate) fn path_in(name: &str) -> &str {
    name.strip_prefix("file@").or_else(|| name.strip_prefix("opt@")).unwrap_or(name)
}

impl State {
    fn add(&mut self, key: &str, value: Option<&str>) -> Result<(), String> {
        let (entry, patterns) = self.prepare(key, value)?;
        for (view, pattern) in self.all_views().zip(patterns) {
            view.change(&self.entries, |index| index.insert(pattern, &entry, Origin::Added));
        }
        self.entries.insert(entry.id, entry);
        self.changes += 1;
        Ok(())
    }

    /// A new entry, and its pattern for each of [`Self::all_views`].
    fn prepare<'a>(
        &mut self,
        key: &'a str,
        value: Option<&str>,
    ) -> Result<(Arc<Entry>, Vec<Pattern<'a>>), String> {
        self.last_id += 1;
        // A list that starts short may become long.
        self.key_view();
        let patterns = self.all_views().map(|view| view.comparison.parse(key));
        let patterns = patterns.collect::<Result<_, _>>()?;
        self.check_value(value)?;
        Ok((Entry::new(self.last_id, key, value), patterns))
    }

    fn find(&mut self, which: Which<'_>) -> Vec<Arc<Entry>> {
        match which {
            Which::Id(id) => self.entries.get(&id).cloned().into_iter().collect(),
            Which::Key(key) => {
                self.key_view().map_or_else(Vec::new, |view| view.read(|index| index.with_key(key)))
            }
        }
    }

    /// The view that finds entries by their keys. It is created if there is none.
    fn key_view(&mut self) -> Option<&Arc<View>> {
        let found = self.views.iter().find(|view| view.comparison.finds_keys());
        if found.is_none() && self.keys.is_none() {
            self.keys = View::new(Comparison::EXACT, &self.entries).ok().map(Arc::new);
        }
        found.or(self.keys.as_ref())
    }

    fn all_views(&self) -> impl Iterator<Item = &Arc<View>> {
        self.views.iter().chain(&self.keys)
    }

    fn check_value(&self, value: Option<&str>) -> Result<(), String> {
        let is_bad =
            |it: &&str| self.kinds.iter().any(|kind| mapped(it.as_bytes(), *kind).is_none());
        value.filter(is_bad).map_or(Ok(()), |value| Err(format!("unable to parse '{value}'")))
    }
}
