//! Commands on ACLs and maps. Their pattern lists are named by id or file. A new version of a list can be prepared and
//! then activated atomically.

use std::fmt::Write as _;
use std::iter::once;
use std::sync::{Arc, Mutex, Weak};

use haproxy_cfg::model::Config;
use proxy_io::lock::lock;
use proxy_io::memory;
use sample::pattern::{Entry, Method, Reference, Which};

use super::command::{Call, CommandResult};

/// After a list with this many entries is freed, its memory is returned to the kernel.
const LARGE: usize = 50_000;
/// The bytes that are reserved for each entry of a version that is activated, for its indexes.
const INDEX_BYTES: u64 = 192;
/// The response to a command that does not fit into the memory limit.
pub(super) const OUT_OF_MEMORY: &str = "Out of memory error.\n";

/// Versions that are being prepared (`prepare map`), of all lists.
#[derive(Debug, Default)]
pub struct Drafts(Mutex<Vec<Versions>>);

/// The versions of one list.
#[derive(Debug)]
struct Versions {
    list: Weak<Reference>,
    /// The list's file or id, until a list of a later configuration replaces it.
    name: Option<String>,
    /// The active version. `next` is the most recently prepared one.
    current: u32,
    next: u32,
    drafts: Vec<(u32, Vec<Arc<Entry>>)>,
}

impl Versions {
    /// The last version that a client may have partly filled. A reload drops it. If another client then got the same
    /// number, the first would add its remaining entries there and commit half a list. In all other cases scripts can
    /// rely on version 1 after a reload.
    fn unfinished(&self) -> u32 {
        if self.current == 0 && self.drafts.is_empty() {
            // Nothing was prepared since the last reload.
            return self.next;
        }
        self.drafts.iter().rfind(|(_, draft)| !draft.is_empty()).map_or(0, |(number, _)| *number)
    }
}

impl Drafts {
    /// Calls `act` with the versions of a list.
    fn with<T>(&self, list: &Arc<Reference>, act: impl FnOnce(&mut Versions) -> T) -> T {
        let mut all = lock(&self.0);
        // Clean up the lists of configurations that were dropped.
        all.retain_mut(|it| {
            if it.list.strong_count() > 0 {
                return true;
            }
            (it.next, it.current) = (it.unfinished(), 0);
            it.drafts.clear();
            it.next > 0 && it.name.is_some()
        });
        let found = all.iter().position(|it| it.list.as_ptr() == Arc::as_ptr(list));
        let at = found.unwrap_or_else(|| {
            let name = list.file.clone().or_else(|| list.id().map(|id| format!("#{id}")));
            let mut next = 0;
            if let Some(previous) = all.iter_mut().find(|it| name.is_some() && it.name == name) {
                previous.name = None;
                next = previous.unfinished();
            }
            let list = Arc::downgrade(list);
            all.push(Versions { list, name, current: 0, next, drafts: Vec::new() });
            all.len() - 1
        });
        act(&mut all[at])
    }
}

/// The list that a command names, its optional version, and the remaining arguments.
struct ListArgument<'a> {
    list: Arc<Reference>,
    /// `None`: the active version.
    version: Option<u32>,
    words: &'a [String],
    drafts: &'a Drafts,
}

impl ListArgument<'_> {
    /// Rejects a prepared version, for commands without version support: they must not act on the active list instead.
    fn require_active(self, map: bool) -> Result<Self, String> {
        if self.version.is_none() { Ok(self) } else { Err(unknown(map)) }
    }
}

fn unknown(map: bool) -> String {
    let kind = if map { "map" } else { "ACL" };
    format!("Unknown {kind} identifier. Please use #<id> or <file>.\n")
}

/// `[@version] <file or #number> …`, of a map or of an ACL.
fn find<'a>(call: &'a Call<'_>, map: bool) -> Result<ListArgument<'a>, String> {
    let named = find_any(call, map)?;
    if named.list.is_among(map) { Ok(named) } else { Err(unknown(map)) }
}

/// Like [`find`], for `add`, `get` and `set`, which also accept a list of the other kind, as in HAProxy.
fn find_any<'a>(call: &'a Call<'_>, map: bool) -> Result<ListArgument<'a>, String> {
    let (version, words) = match call.words {
        [first, rest @ ..] if first.starts_with('@') => match first[1..].parse::<u32>() {
            Ok(version) => (Some(version), rest),
            Err(_) => return Err("Version number out of range.\n".to_owned()),
        },
        words => (None, words),
    };
    let [name, words @ ..] = words else { return Err(unknown(map)) };
    let number = name.strip_prefix('#').and_then(|number| number.parse::<u32>().ok());
    let is_named =
        |it: &&Arc<Reference>| (number.is_some() && number == it.id()) || it.is_from(name);
    let named = call.generation.config.lists.iter().filter(is_named);
    let list = named.min_by_key(|it| it.is_map != map).cloned();
    let list = list.ok_or_else(|| unknown(map))?;
    let drafts = call.generation.process.extension::<Drafts>();
    let (current, next) = drafts.with(&list, |it| (it.current, it.next));
    match version {
        Some(version) if version > next => {
            Err("Version number in the future, please use 'prepare map' before.\n".to_owned())
        }
        Some(version) if version == current => {
            Ok(ListArgument { list, version: None, words, drafts })
        }
        version => Ok(ListArgument { list, version, words, drafts }),
    }
}

/// The file and line that use a list, in the format that scripts expect.
fn source_location(config: &Config, list: usize) -> String {
    let Some(&position) = config.list_spans.get(list) else { return String::new() };
    let position = config.sources.outermost(position);
    let (file, line) = (config.sources.file(position.file), config.sources.location(position).line);
    let link = if config.lists[list].file.is_some() { " at" } else { "" };
    format!("{link} file '{}' line {line}", file.path().display())
}

fn show(call: &Call<'_>, map: bool) -> CommandResult {
    let mut out = String::new();
    if call.words.is_empty() {
        out.push_str("# id (file) description\n");
        let config = &call.generation.config;
        for (at, list) in config.lists.iter().enumerate().filter(|(_, it)| it.is_among(map)) {
            let (current, next) = call
                .generation
                .process
                .extension::<Drafts>()
                .with(list, |it| (it.current, it.next));
            let (file, count) = (list.file.as_deref().unwrap_or_default(), list.entry_count());
            // Writing to a string cannot fail.
            let _ = writeln!(
                out,
                "{} ({file}) {}{}. curr_ver={current} next_ver={next} entry_cnt={count}",
                list.id().unwrap_or_default(),
                list.description,
                source_location(config, at),
            );
        }
        return Ok(out);
    }
    let named = find(call, map)?;
    // The text grows by doubling, and is copied for sending.
    let room = memory::room() / 4;
    let mut line = |id: u64, entry: &Entry| {
        if out.len() > room {
            return;
        }
        let key = &entry.key;
        let _ = match entry.value() {
            Some(value) => writeln!(out, "{id:#x} {key} {value}"),
            None => writeln!(out, "{id:#x} {key}"),
        };
    };
    match named.version {
        None => named.list.entries().for_each(|entry| line(entry.id, &entry)),
        Some(version) => named.drafts.with(&named.list, |it| {
            let draft = it.drafts.iter().filter(|(number, _)| *number == version);
            let entries = draft.flat_map(|(_, entries)| entries);
            (1..).zip(entries).for_each(|(id, entry)| line(id, entry));
        }),
    }
    if out.len() > room { Err(OUT_OF_MEMORY.to_owned()) } else { Ok(out) }
}

fn add(call: &Call<'_>, map: bool) -> CommandResult {
    let usage = || match map {
        true => {
            "'add map' expects three parameters (map identifier, key and value) or one parameter (map \
             identifier) and a payload\n"
        }
        false => "'add acl' expects two parameters: ACL identifier and pattern.\n",
    };
    if call.words.is_empty() {
        return Err(usage().to_owned());
    }
    let named = find_any(call, map)?;
    if named.list.is_map && !map {
        let message = "This ACL is shared with a map containing samples. You must use the command \
                      'add map' to add values.\n";
        return Err(message.to_owned());
    }
    // As in HAProxy, the entries before a key without a value are added.
    let mut incomplete = None;
    let pairs: Box<dyn Iterator<Item = (&str, Option<&str>)>> = match (call.payload, named.words) {
        (Some(payload), []) => Box::new(
            payload.lines().map(str::trim_ascii).filter(|line| !line.is_empty()).map_while(
                |line| match line.split_once([' ', '\t']) {
                    _ if !map => Some((line, None)),
                    Some((key, value)) => Some((key, Some(value.trim_ascii()))),
                    None => {
                        incomplete = Some(format!("Missing value for key '{line}'.\n"));
                        None
                    }
                },
            ),
        ),
        (None, [key, value, ..]) if map => Box::new(once((&**key, Some(&**value)))),
        (None, [key, ..]) if !map => Box::new(once((&**key, None))),
        _ => return Err(usage().to_owned()),
    };
    // A list that operators fill must not take the memory for new clients, but a single entry may be an urgent ban.
    let mut is_short = false;
    let pairs = pairs.take_while(|_| {
        is_short = if call.payload.is_some() { memory::is_short() } else { memory::room() == 0 };
        !is_short
    });
    let errors: Vec<String> = match named.version {
        None => {
            let added = pairs.map(|(key, value)| named.list.add(key, value));
            added.filter_map(Result::err).collect()
        }
        Some(version) => named.drafts.with(&named.list, |it| {
            let found = it.drafts.iter_mut().find(|(number, _)| *number == version);
            let (_, draft) = found.ok_or("Version number out of range.\n")?;
            // One invalid pattern would prevent the commit of the whole version.
            let added = pairs
                .map(|(key, value)| named.list.prepare(key, value).map(|entry| draft.push(entry)));
            Ok::<_, &str>(added.filter_map(Result::err).collect())
        })?,
    };
    let errors: String = errors.iter().map(|why| format!("{why}.\n")).collect();
    let shortage = if is_short { OUT_OF_MEMORY } else { "" };
    let errors = errors.replace("..", ".") + &incomplete.unwrap_or_default() + shortage;
    if errors.is_empty() { Ok(errors) } else { Err(errors) }
}

/// The entries that `word` selects: those with this key, or the one with the id that `show` prints (`#0x…`).
fn entry_selector(word: &str) -> Which<'_> {
    let number = word.strip_prefix("#0x").and_then(|number| u64::from_str_radix(number, 16).ok());
    number.map_or(Which::Key(word), Which::Id)
}

fn delete(call: &Call<'_>, map: bool) -> CommandResult {
    if call.words.len() < 2 {
        let kind = if map { "map" } else { "ACL" };
        return Err(format!("This command expects two parameters: {kind} identifier and key.\n"));
    }
    let ListArgument { list, words, .. } = find(call, map)?.require_active(map)?;
    match words {
        [key, ..] if list.remove(entry_selector(key)) > 0 => Ok(String::new()),
        _ => Err("Key not found.\n".to_owned()),
    }
}

fn clear(call: &Call<'_>, map: bool) -> CommandResult {
    if call.words.is_empty() {
        return Err(format!("Missing {} identifier.\n", if map { "map" } else { "ACL" }));
    }
    match find(call, map) {
        Ok(ListArgument { list, version: None, .. }) => {
            replace(&list, Vec::new()).map(|()| String::new())
        }
        Ok(ListArgument { list, version: Some(version), drafts, .. }) => {
            drafts.with(&list, |it| {
                let draft = it.drafts.iter_mut().find(|(number, _)| *number == version);
                draft.into_iter().for_each(|(_, entries)| *entries = Vec::new());
            });
            Ok(String::new())
        }
        Err(message) => Err(message),
    }
}

fn replace(list: &Reference, entries: Vec<Arc<Entry>>) -> Result<(), String> {
    let freed = list.entry_count();
    let _memory = memory::reserve(entries.len() as u64 * INDEX_BYTES)?;
    list.replace(entries)?;
    if freed >= LARGE {
        sys::memory::release_unused();
    }
    Ok(())
}

fn prepare(call: &Call<'_>, map: bool) -> CommandResult {
    match find(call, map) {
        Ok(named) => {
            let version = named.drafts.with(&named.list, |it| {
                it.next += 1;
                it.drafts.push((it.next, Vec::new()));
                it.next
            });
            Ok(format!("New version created: {version}\n"))
        }
        Err(message) => Err(message),
    }
}

fn commit(call: &Call<'_>, map: bool) -> CommandResult {
    if !call.word(0).starts_with('@') {
        return Err("Missing version number.\n".to_owned());
    }
    let ListArgument { list, version, drafts, .. } = match find(call, map) {
        Ok(named) => named,
        Err(message) if message.contains("future") => {
            return Err("Version number out of range.\n".to_owned());
        }
        Err(message) => return Err(message),
    };
    let draft = drafts.with(&list, |it| {
        let at = it.drafts.iter().position(|(number, _)| Some(*number) == version)?;
        Some(it.drafts.remove(at))
    });
    let Some((version, entries)) = draft else {
        return Err("Version number out of range.\n".to_owned());
    };
    match replace(&list, entries) {
        Ok(()) => {
            drafts.with(&list, |it| {
                it.current = version;
                it.drafts.retain(|(number, _)| *number > version);
            });
            Ok(String::new())
        }
        Err(why) => Err(format!("{why}\n")),
    }
}

fn get(call: &Call<'_>, map: bool) -> CommandResult {
    let (kind, found) = if map { ("map", "found") } else { ("ACL", "match") };
    if call.words.len() < 2 {
        return Err(format!("Missing {kind} identifier and/or key.\n"));
    }
    let named = find_any(call, map)?.require_active(map)?;
    let text = named.words.first().map_or("", String::as_str);
    let mut out = String::new();
    for (method, ignores_case, entry) in named.list.lookup(text) {
        let case = if ignores_case { "insensitive" } else { "sensitive" };
        // HAProxy looks these up in a tree, and compares the others one by one.
        let is_tree = matches!(method, Method::Str | Method::Beg | Method::Ip) && !ignores_case;
        let index = if is_tree { "tree" } else { "list" };
        let method = Method::ALL.iter().find(|(_, it)| *it == method).map_or("", |(word, _)| word);
        let _ = write!(out, "type={method}, case={case}, {found}=");
        let _ = match entry {
            None => write!(out, "no"),
            Some(entry) if map => {
                let value = entry.value().unwrap_or_default();
                write!(
                    out,
                    "yes, idx={index}, key=\"{}\", value=\"{value}\", type=\"str\"",
                    entry.key
                )
            }
            Some(entry) => write!(out, "yes, idx={index}, pattern=\"{}\"", entry.key),
        };
        out.push('\n');
    }
    Ok(out)
}

/// `set map`
pub(super) fn set_map(call: &mut Call<'_>) -> CommandResult {
    if call.words.len() < 3 {
        return Err(
            "'set map' expects three parameters: map identifier, key and value.\n".to_owned()
        );
    }
    let ListArgument { list, words, .. } = find_any(call, true)?.require_active(true)?;
    list.check_value(words.get(1).map(String::as_str)).map_err(|why| why + ".\n")?;
    match words {
        [key, value, ..] if list.set(value, entry_selector(key)) > 0 => Ok(String::new()),
        _ => Err("entry not found.\n".to_owned()),
    }
}

/// The same command for ACLs and for maps.
macro_rules! both {
    ($($acl:ident $map:ident $run:ident),+ $(,)?) => {$(
        pub(super) fn $acl(call: &mut Call<'_>) -> CommandResult {
            $run(call, false)
        }

        pub(super) fn $map(call: &mut Call<'_>) -> CommandResult {
            $run(call, true)
        }
    )+};
}

both! {
    show_acl show_map show,
    add_acl add_map add,
    delete_acl delete_map delete,
    clear_acl clear_map clear,
    prepare_acl prepare_map prepare,
    commit_acl commit_map commit,
    get_acl get_map get,
}
