//! Interpreter states, their loaded scripts, and running functions.

use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

use mlua::{
    ChunkMode, IntoLuaMulti as _, Lua, LuaOptions, MultiValue, StdLib, Table, Thread, Value,
};
use rustc_hash::FxHashMap;

use crate::pattern::{self, Length, Search};
use crate::{Datum, Filter, Function, Host, Kind, Settings};

mod bridge;
mod run;
mod turn;
mod watchdog;
use bridge::Frame;
pub use run::Run;
pub use turn::Driven;
use turn::Turn;
use watchdog::Watchdog;

/// The prefix of the chunk names of [`CLASSES`]. It is the only way to recognize their stack frames.
const CLASS: &str = "(HAProxy ";
/// The globals that each chunk of [`CLASSES`] keeps as locals: scripts use such names for variables of their own.
const STANDARD: &str = "assert, collectgarbage, coroutine, error, getmetatable, io, ipairs, math, next, \
    package, pairs, rawset, select, setmetatable, string, table, tonumber, tostring, type";
/// The classes that scripts use, in load order.
const CLASSES: &[(&str, &str)] = &[
    ("base", include_str!("script/base.lua")),
    ("older", include_str!("script/older.lua")),
    ("json", include_str!("script/json.lua")),
    ("patterns", include_str!("script/patterns.lua")),
    ("files", include_str!("script/files.lua")),
    ("core", include_str!("script/core.lua")),
    ("patref", include_str!("script/patref.lua")),
    ("txn", include_str!("script/txn.lua")),
    ("applet", include_str!("script/applet.lua")),
    ("socket", include_str!("script/socket.lua")),
    ("proxy", include_str!("script/proxy.lua")),
    ("filter", include_str!("script/filter.lua")),
];

/// The host for `__gc` finalizers that run outside any script call.
struct NoHost;

impl Host for NoHost {
    fn call(&mut self, _: &str, _: Vec<Datum>) -> Result<Vec<Datum>, String> {
        Ok(Vec::new())
    }
}

/// All loaded scripts and their interpreters.
#[derive(Debug, Default)]
pub struct Scripts {
    settings: Settings,
    /// `lua-load`: the interpreter that all threads share.
    shared: Option<Arc<State>>,
    /// `lua-load-per-thread`: the first thread's interpreter. `others` has the rest.
    first: Option<Arc<State>>,
    others: OnceLock<Vec<Arc<State>>>,
    /// The files that each thread loads.
    files: Vec<(String, Vec<u8>, Vec<String>)>,
    /// The `filter` lines that each thread applies after loading them.
    lines: Mutex<Vec<(String, Vec<String>)>>,
    functions: Vec<Function>,
    /// For each [`Kind`], the indexes into `functions` by name.
    by_name: [FxHashMap<Arc<str>, usize>; KINDS.len()],
    /// Each running call holds a clone.
    calls: Arc<()>,
}

/// One interpreter. Only one thread runs in it at a time.
struct State {
    /// The `state-id`; 0: shared by all threads.
    number: u32,
    lua: Lua,
    /// The private table that the Lua classes and the Rust code share.
    inner: Table,
    /// `inner.enter`, where the coroutines of registered functions start.
    entry: mlua::Function,
    /// Locked by the thread that is in the interpreter. It holds finished coroutines for reuse.
    busy: Mutex<Vec<Thread>>,
    /// Values that the proxy has dropped. They are released when the interpreter is next entered.
    dropped: Dropped,
    watchdog: Arc<Watchdog>,
}

type Dropped = Arc<Mutex<Vec<Value>>>;

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("State").field(&self.number).finish()
    }
}

/// A Lua value that the proxy stores on behalf of a script.
#[derive(Debug)]
pub struct StoredValue {
    value: Value,
    dropped: Dropped,
}

impl StoredValue {
    /// Whether the value belongs to the interpreter that owns this list.
    fn belongs_to(&self, dropped: &Dropped) -> bool {
        Arc::ptr_eq(&self.dropped, dropped)
    }

    /// Returns the value. The caller must hold its interpreter's lock.
    fn take(mut self) -> Value {
        std::mem::take(&mut self.value)
    }
}

impl Drop for StoredValue {
    fn drop(&mut self) {
        if !self.value.is_nil() {
            lock(&self.dropped).push(std::mem::take(&mut self.value));
        }
    }
}

impl Scripts {
    pub fn new(settings: Settings) -> Self {
        Self { settings, ..Self::default() }
    }

    /// Loads and runs a file with its arguments, in the `shared` interpreter or in each thread's own.
    pub fn load(
        &mut self,
        shared: bool,
        name: &str,
        text: &[u8],
        arguments: &[String],
        host: &mut dyn Host,
    ) -> Result<(), String> {
        let slot = if shared { &mut self.shared } else { &mut self.first };
        let state = match slot {
            Some(state) => state,
            None => slot.insert(State::new(u32::from(!shared), &self.settings)?),
        };
        state.load(name, text, arguments, host)?;
        for function in state.registered(shared)? {
            let same = |it: &Function| it.kind == function.kind && it.name == function.name;
            self.functions.retain(|it| !same(it));
            self.functions.push(function);
        }
        for (index, function) in self.functions.iter().enumerate() {
            self.by_name[function.kind as usize].insert(Arc::clone(&function.name), index);
        }
        if !shared {
            self.files.push((name.to_owned(), text.to_vec(), arguments.to_vec()));
        }
        Ok(())
    }

    /// Creates the interpreters of `lua-load-per-thread` for the remaining threads.
    fn create_thread_states(&self, threads: u32, host: &mut dyn Host) -> Result<(), String> {
        if self.first.is_none() || self.others.get().is_some() {
            return Ok(());
        }
        let make = |number| {
            let state = State::new(number, &self.settings)?;
            for (name, text, arguments) in &self.files {
                state.load(name, text, arguments, host)?;
            }
            for (name, args) in &*lock(&self.lines) {
                state.configure(name, args, host)?;
            }
            Ok(state)
        };
        let made = (2..=threads).map(make).collect::<Result<Vec<_>, String>>()?;
        let _ = self.others.set(made);
        Ok(())
    }

    /// Call this once the configuration is parsed. Loads the other threads' files, and runs the init functions.
    pub fn initialize(&self, threads: u32, host: &mut dyn Host) -> Result<(), String> {
        self.create_thread_states(threads, host)?;
        self.states().try_for_each(|state| state.initialize(host))
    }

    /// Applies a `filter lua.name` line.
    ///
    /// # Errors
    /// The filter is not registered, or rejects these arguments.
    pub fn configure(
        &self,
        name: &str,
        args: &[String],
        host: &mut dyn Host,
    ) -> Result<Filter, String> {
        let known = self.find(Kind::Filter, name).ok_or("no script has registered it")?;
        let state = if known.shared { &self.shared } else { &self.first };
        let state = state.as_ref().ok_or("no script has registered it")?;
        let number = state.configure(name, args, host)?;
        if !known.shared {
            lock(&self.lines).push((name.to_owned(), args.to_vec()));
        }
        Ok(Filter { name: Arc::clone(&known.name), number })
    }

    /// Starts a filter for a stream. The first [`Run::step`] passes its number, and whether the stream is HTTP. Each
    /// later one passes the next event.
    pub fn filter(&self, filter: &Filter, thread: u32) -> Option<Run> {
        self.prepare(Kind::Filter, &filter.name, thread)
    }

    /// Whether a script has opened a file or run a command directly. It might load differently with fewer privileges.
    pub fn have_used_system(&self) -> bool {
        self.states().any(|state| {
            let _busy = lock(&state.busy);
            state.inner.raw_get("has_used_system").unwrap_or(false)
        })
    }

    /// The functions that scripts have registered.
    pub fn functions(&self) -> &[Function] {
        &self.functions
    }

    pub fn find(&self, kind: Kind, name: &str) -> Option<&Function> {
        self.functions.get(*self.by_name[kind as usize].get(name)?)
    }

    /// Takes the tasks that are registered but not yet started.
    pub fn tasks(&self) -> Vec<Run> {
        let mut runs = Vec::new();
        for state in self.states() {
            let functions: Vec<mlua::Function> = state.take("tasks").unwrap_or_default();
            runs.extend(functions.into_iter().filter_map(|function| {
                let thread = state.lua.create_thread(function).ok()?;
                Some(Run::task(state, thread, self.settings.task))
            }));
        }
        runs
    }

    /// Starts a function on a thread, counted from 0. Fetches and converters cannot wait. The first [`Run::step`] passes
    /// its arguments.
    pub fn start(&self, kind: Kind, name: &str, thread: u32) -> Option<Run> {
        if bridge::is_running() {
            // A script evaluates an expression that calls another script, which would deadlock.
            return None;
        }
        self.prepare(kind, name, thread)
    }

    fn prepare(&self, kind: Kind, name: &str, thread: u32) -> Option<Run> {
        let function = self.find(kind, name)?;
        let state = self.state(function.shared, thread)?;
        let (limit, may_wait) = match kind {
            Kind::Action => (self.settings.session, true),
            Kind::Fetch | Kind::Converter | Kind::Filter => (self.settings.session, false),
            Kind::Service | Kind::Command => (self.settings.service, true),
        };
        let mut run = Run::function(state, (kind, Arc::clone(&function.name)), limit, may_wait);
        run.call.guard = may_wait.then(|| self.expect_call());
        Some(run)
    }

    /// Runs a full garbage collection, which drops the [`crate::Handle`]s that no script references.
    pub fn collect(&self) {
        for state in self.states() {
            // An error in a script's `__gc` has no caller to report to.
            let _ = state.enter(&Turn::new(state), &mut NoHost, &mut Frame::default(), || {
                let until = self.settings.session.map(|limit| Instant::now() + limit);
                state.watchdog.begin(until, false, 0);
                state.lua.gc_collect()
            });
        }
    }

    /// Returns a guard. A call counts as in progress while the guard exists.
    pub fn expect_call(&self) -> Arc<()> {
        Arc::clone(&self.calls)
    }

    /// Whether an action, a service or a command is in progress. It may be waiting for a task.
    pub fn has_active_calls(&self) -> bool {
        Arc::strong_count(&self.calls) > 1
    }

    /// The shared interpreter, or a thread's own.
    fn state(&self, shared: bool, thread: u32) -> Option<&Arc<State>> {
        if shared {
            return self.shared.as_ref();
        }
        let own = match thread {
            0 => None,
            _ => self.others.get().and_then(|all| all.get(thread as usize - 1)),
        };
        own.or(self.first.as_ref())
    }

    fn states(&self) -> impl Iterator<Item = &Arc<State>> {
        let others = self.others.get().into_iter().flatten();
        self.shared.iter().chain(&self.first).chain(others)
    }
}

impl State {
    fn new(number: u32, settings: &Settings) -> Result<Arc<Self>, String> {
        let (watchdog, dropped) = (Arc::new(Watchdog::default()), Dropped::default());
        let make = || {
            let lua = Lua::new_with(StdLib::ALL_SAFE, LuaOptions::default())?;
            if settings.memory > 0 {
                lua.set_memory_limit(settings.memory)?;
            }
            watchdog.install_hook(&lua, settings.forced_yield)?;
            // Scripts rely on HAProxy to seed the generator. Otherwise every start on every node gives the same
            // numbers.
            let seed = RandomState::new().hash_one(number) as u32;
            lua.load("math.randomseed(...)").call::<()>(seed)?;
            let inner = lua.create_table()?;
            inner.raw_set("thread", number)?;
            inner.raw_set("machine", std::env::consts::ARCH)?;
            inner.raw_set("only_in_c", crate::ONLY_IN_C)?;
            inner.raw_set("null", Value::NULL)?;
            bridge::install(&lua, &inner, &dropped)?;
            let monitor = Arc::clone(&watchdog);
            let blame = lua.create_function(move |_, ()| {
                monitor.blame_json();
                Ok(())
            })?;
            inner.raw_set("blame_json", blame)?;
            let monitor = Arc::clone(&watchdog);
            inner
                .raw_set("expired", lua.create_function(move |_, ()| Ok(monitor.is_expired()))?)?;
            let monitor = Arc::clone(&watchdog);
            let nest = lua.create_function(move |_, by: i32| {
                monitor.nest(by);
                Ok(())
            })?;
            inner.raw_set("nest", nest)?;
            let trace = |lua: &Lua, level: usize| lua.traceback(None, level);
            inner.raw_set("traceback", lua.create_function(trace)?)?;
            inner.raw_set("getinfo", lua.create_function(caller)?)?;
            let monitor = Arc::clone(&watchdog);
            let search =
                move |lua: &Lua, args: SearchArgs| search(lua, args, monitor.deadline_check());
            inner.raw_set("search", lua.create_function(search)?)?;
            let longest = |_: &Lua, pattern: mlua::String| {
                Ok(pattern::longest(&pattern.as_bytes()).map_or(-1, |length| length as i64))
            };
            inner.raw_set("longest", lua.create_function(longest)?)?;
            let load = |lua: &Lua, (text, name, globals): (mlua::String, String, Option<Table>)| {
                let globals = globals.unwrap_or_else(|| lua.globals());
                let text = textfile::decode(&text.as_bytes())
                    .map_err(|error| mlua::Error::runtime(format!("{name}: {error}")))?;
                chunk(lua, &text, &name).set_environment(globals).into_function()
            };
            inner.raw_set("load", lua.create_function(load)?)?;
            let paths = settings.paths.iter().map(|(path, is_c)| [path.clone(), is_c.to_string()]);
            inner.raw_set("paths", paths.collect::<Vec<_>>())?;
            for (name, text) in CLASSES {
                let text = format!("local {STANDARD} = {STANDARD}; {text}");
                lua.load(text).set_name(format!("={CLASS}{name})")).call::<()>(inner.clone())?;
            }
            inner.raw_set("may_fork", settings.may_fork)?;
            let loaded: Table = lua.globals().raw_get::<Table>("package")?.raw_get("loaded")?;
            for name in &settings.closed {
                lua.globals().raw_set(*name, Value::Nil)?;
                loaded.raw_set(*name, Value::Nil)?;
            }
            if settings.closed.contains(&"package") {
                lua.globals().raw_set("require", Value::Nil)?;
            }
            let entry = inner.raw_get("enter")?;
            Ok((lua, inner, entry))
        };
        let (lua, inner, entry) = make().map_err(|error| describe(&error))?;
        Ok(Arc::new(Self { number, lua, inner, entry, busy: Mutex::default(), dropped, watchdog }))
    }

    /// Releases the values that the proxy has dropped to the garbage collector. The caller holds `busy`.
    fn release_dropped(&self) {
        let dropped = std::mem::take(&mut *lock(&self.dropped));
        drop(dropped);
    }

    fn keep(&self, thread: Thread) -> StoredValue {
        StoredValue { value: Value::Thread(thread), dropped: Arc::clone(&self.dropped) }
    }

    /// Calls `run` inside the interpreter, with `host` serving the script's calls.
    fn enter<R>(
        &self,
        turn: &Turn<'_>,
        host: &mut dyn Host,
        frame: &mut Frame,
        run: impl FnOnce() -> mlua::Result<R>,
    ) -> Result<R, String> {
        if bridge::is_running() {
            return Err("a script cannot run within another one".to_owned());
        }
        turn.take();
        // Values left by earlier requests may use up all of `tune.lua.maxmem`.
        self.release_dropped();
        bridge::serve(host, frame, run).map_err(|error| self.failure(&error))
    }

    /// The message for the error that has just ended a script.
    fn failure(&self, error: &mlua::Error) -> String {
        let what = match self.watchdog.is_expired() {
            true if self.watchdog.is_json_to_blame() => format!(
                "runtime error: execution timeout in the built-in 'cjson' (the faster module {}){}",
                crate::ONLY_IN_C,
                trace(&error.to_string())
            ),
            true => format!("runtime error: execution timeout{}", trace(&error.to_string())),
            false => describe(error),
        };
        format!("[state-id {}] {what}", self.number)
    }

    fn load(
        &self,
        name: &str,
        text: &[u8],
        arguments: &[String],
        host: &mut dyn Host,
    ) -> Result<(), String> {
        let refusal = self.enter(&Turn::new(self), host, &mut Frame::default(), || {
            self.watchdog.begin(None, false, 0);
            let arguments = arguments.iter().map(String::as_str);
            chunk(&self.lua, text, name).call::<()>(arguments.collect::<mlua::Variadic<_>>())?;
            if self.number > 1 {
                return Ok(None);
            }
            // Errors of the check itself are ignored: a script may have replaced the functions that it uses.
            let check: mlua::Function = self.inner.raw_get("check_requires")?;
            Ok(check.call((self.lua.create_string(text)?, name)).unwrap_or_default())
        })?;
        refusal.map_or(Ok(()), Err)
    }

    fn configure(&self, name: &str, args: &[String], host: &mut dyn Host) -> Result<i64, String> {
        self.enter(&Turn::new(self), host, &mut Frame::default(), || {
            self.watchdog.begin(None, false, 0);
            self.inner.raw_get::<mlua::Function>("configure")?.call((name, args))
        })
    }

    fn initialize(&self, host: &mut dyn Host) -> Result<(), String> {
        for function in self.take("inits")? {
            self.enter(&Turn::new(self), host, &mut Frame::default(), || {
                self.watchdog.begin(None, false, 0);
                function.call::<()>(())
            })?;
        }
        let _busy = lock(&self.busy);
        self.inner.raw_set("is_initialized", true).map_err(|error| describe(&error))
    }

    /// Takes the functions that scripts have added to a list, and leaves it empty.
    fn take(&self, list: &str) -> Result<Vec<mlua::Function>, String> {
        let _busy = lock(&self.busy);
        let take = || {
            let all = self.inner.raw_get(list)?;
            self.inner.raw_set(list, self.lua.create_table()?)?;
            Ok(all)
        };
        take().map_err(|error| describe(&error))
    }

    fn registered(&self, shared: bool) -> Result<Vec<Function>, String> {
        let _busy = lock(&self.busy);
        let read = || {
            let functions: Table = self.inner.raw_get("functions")?;
            let mut all = Vec::new();
            for kind in KINDS {
                for pair in functions.raw_get::<Table>(kind_name(kind))?.pairs::<String, Table>() {
                    let (name, info) = pair?;
                    all.push(Function {
                        kind,
                        name: name.into(),
                        contexts: info.raw_get("contexts")?,
                        arguments: info.raw_get("arguments")?,
                        usage: info.raw_get("usage")?,
                        shared,
                    });
                }
            }
            Ok(all)
        };
        read().map_err(|error| describe(&error))
    }
}

/// `debug.getinfo` for a stack level. Scripts use it to find their own directory, and the line of a log call.
fn caller(lua: &Lua, level: usize) -> mlua::Result<Option<Table>> {
    let info = lua.inspect_stack(level, |frame| {
        let (info, source) = (lua.create_table()?, frame.source());
        info.raw_set("source", source.source.as_deref())?;
        info.raw_set("short_src", source.short_src.as_deref())?;
        info.raw_set("what", source.what)?;
        info.raw_set("name", frame.names().name.as_deref())?;
        for (name, line) in
            [("currentline", frame.current_line()), ("linedefined", source.line_defined)]
        {
            info.raw_set(name, line.map_or(-1, |line| line as i64))?;
        }
        Ok(info)
    });
    info.transpose()
}

/// The subject, the pattern, the start position, whether the match is anchored there, a position at which it must not
/// end, and whether unfinished captures are allowed (as `false`).
type SearchArgs = (mlua::String, mlua::String, usize, bool, Option<usize>, bool);

/// Searches for a pattern. Returns `true`, the start and end of the match, and its captures; or `false` and an error
/// message.
pub(crate) fn search(
    lua: &Lua,
    (text, pattern, from, anchored, last, lenient): SearchArgs,
    check_deadline: impl FnMut() -> Result<(), String>,
) -> mlua::Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let mut search = Search::new(&text, &pattern, check_deadline);
    let found = search.find(from.saturating_sub(1), anchored, last);
    let (start, end) = match found {
        Ok(Some(found)) => found,
        Ok(None) => return (true, Value::Nil).into_lua_multi(lua),
        Err(why) => return (false, why).into_lua_multi(lua),
    };
    let mut results = (true, start + 1, end).into_lua_multi(lua)?;
    for group in &search.groups {
        results.push_back(match group.length {
            Length::Open if lenient => Value::Boolean(false),
            Length::Open => return (false, "unfinished capture").into_lua_multi(lua),
            Length::Position => Value::Integer(group.start as i64 + 1),
            Length::Bytes(length) => {
                Value::String(lua.create_string(&text[group.start..group.start + length])?)
            }
        });
    }
    Ok(results)
}

const KINDS: [Kind; 6] =
    [Kind::Action, Kind::Fetch, Kind::Converter, Kind::Service, Kind::Command, Kind::Filter];

/// The name of a function kind in the Lua classes.
pub(crate) fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Action => "action",
        Kind::Fetch => "fetch",
        Kind::Converter => "converter",
        Kind::Service => "service",
        Kind::Command => "command",
        Kind::Filter => "filter",
    }
}

/// A chunk to run. As in standalone Lua, a first line that starts with `#` (a shebang) is skipped.
fn chunk<'a>(lua: &Lua, text: &[u8], name: &str) -> mlua::Chunk<'a> {
    let begin = if text.starts_with(b"#") {
        text.iter().position(|&byte| byte == b'\n').unwrap_or(text.len())
    } else {
        0
    };
    lua.load(text[begin..].to_vec()).set_name(format!("@{name}")).set_mode(ChunkMode::Text)
}

/// Formats an error as one line: the message, then the traceback.
fn describe(error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } => describe(cause),
        mlua::Error::RuntimeError(text) => {
            let message = text.split("\nstack traceback:").next().unwrap_or_default();
            format!("runtime error: {message}{}", trace(text))
        }
        mlua::Error::SyntaxError { message, .. } => format!("syntax error: {message}"),
        mlua::Error::MemoryError(_) => "out of memory error".to_owned(),
        other => other.to_string().replace('\n', " "),
    }
}

/// Extracts the script's frames from a text that ends with a traceback.
fn trace(text: &str) -> String {
    let Some((_, lines)) = text.split_once("stack traceback:") else { return String::new() };
    let own = |line: &str| line.starts_with(CLASS) || line == "(...tail calls...)";
    let lines = lines.lines().map(str::trim).filter(|line| !line.is_empty() && !own(line));
    let lines: Vec<_> = lines.collect();
    if lines.is_empty() { String::new() } else { format!(" from {}", lines.join(", ")) }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
