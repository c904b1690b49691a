//! Interpreter states, their loaded scripts, and running functions.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

use mlua::{
    ChunkMode, IntoLuaMulti as _, Lua, LuaOptions, MultiValue, StdLib, Table, Thread, Value,
    Variadic,
};

use crate::pattern::{self, Length, Search};
use crate::{Datum, Filter, Function, Host, Kind, Settings, Step, helper};

mod turn;
mod watch;
pub use turn::Driven;
use turn::Turn;
use watch::Watch;

/// How the name of a chunk of [`CLASSES`] begins. Of a frame of the stack nothing else tells whose code it runs.
const CLASS: &str = "(HAProxy ";
/// The globals that each chunk of [`CLASSES`] keeps as locals: scripts use such names for variables of their own.
const STANDARD: &str = "assert, collectgarbage, coroutine, error, getmetatable, io, ipairs, math, next, \
    package, pairs, select, setmetatable, string, table, tonumber, tostring, type";
/// The classes that scripts see, in this order.
const CLASSES: &[(&str, &str)] = &[
    ("base", include_str!("script/base.lua")),
    ("older", include_str!("script/older.lua")),
    ("json", include_str!("script/json.lua")),
    ("patterns", include_str!("script/patterns.lua")),
    ("files", include_str!("script/files.lua")),
    ("core", include_str!("script/core.lua")),
    ("txn", include_str!("script/txn.lua")),
    ("applet", include_str!("script/applet.lua")),
    ("socket", include_str!("script/socket.lua")),
    ("proxy", include_str!("script/proxy.lua")),
    ("filter", include_str!("script/filter.lua")),
];

thread_local! {
    /// This thread runs a script: what that looks at must not run another one.
    static RUNS: Cell<bool> = const { Cell::new(false) };
}

/// As long as it lives, this thread runs a script.
struct Running;

impl Running {
    fn begin() -> Option<Self> {
        // Not `then_some`: the one that it drops would clear the flag.
        if RUNS.replace(true) { None } else { Some(Self) }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        RUNS.set(false);
    }
}

/// What a script's `__gc` asks while no script runs.
struct NoHost;

impl Host for NoHost {
    fn call(&mut self, _: &str, _: Vec<Datum>) -> Result<Vec<Datum>, String> {
        Ok(Vec::new())
    }
}

/// Everything that was loaded.
#[derive(Debug, Default)]
pub struct Scripts {
    settings: Settings,
    /// `lua-load`: one for all threads.
    shared: Option<Arc<State>>,
    /// `lua-load-per-thread`: that of the first thread, then the others.
    first: Option<Arc<State>>,
    others: OnceLock<Vec<Arc<State>>>,
    /// What each thread loads.
    files: Vec<(String, Vec<u8>, Vec<String>)>,
    /// And the lines `filter` that it reads then.
    lines: Mutex<Vec<(String, Vec<String>)>>,
    functions: Vec<Function>,
    /// Each of them that runs has a share.
    calls: Arc<()>,
}

/// One interpreter. One thread at a time is in it.
struct State {
    /// 0: all threads have it.
    number: u32,
    lua: Lua,
    /// What the classes and we know of each other.
    inner: Table,
    busy: Mutex<()>,
    /// Values that nobody outside holds any more, until somebody is in the interpreter again.
    dropped: Dropped,
    watch: Arc<Watch>,
}

type Dropped = Arc<Mutex<Vec<Value>>>;

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("State").field(&self.number).finish()
    }
}

/// A value of a script that the proxy keeps for it.
#[derive(Debug)]
pub struct Kept {
    value: Value,
    dropped: Dropped,
}

impl Drop for Kept {
    fn drop(&mut self) {
        lock(&self.dropped).push(std::mem::replace(&mut self.value, Value::Nil));
    }
}

/// A function that runs.
#[derive(Debug)]
pub struct Run {
    state: Arc<State>,
    thread: Kept,
    /// How long it may compute, and how long yet.
    limit: Option<std::time::Duration>,
    left: Option<std::time::Duration>,
    /// How many coroutines of its own it is in.
    nested: i32,
    may_wait: bool,
    _call: Option<Arc<()>>,
}

impl Scripts {
    /// Nothing is loaded yet.
    pub fn new(settings: Settings) -> Self {
        Self { settings, ..Self::default() }
    }

    /// Loads and runs a file with its arguments: for all threads together, or for each.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn load(
        &mut self,
        shared: bool,
        name: &str,
        text: &[u8],
        arguments: &[String],
        host: &mut dyn Host,
    ) -> Result<(), String> {
        let place = if shared { &mut self.shared } else { &mut self.first };
        let state = match place {
            Some(state) => state,
            None => place.insert(State::new(u32::from(!shared), &self.settings)?),
        };
        state.load(name, text, arguments, host)?;
        for function in state.registered(shared)? {
            let same = |it: &Function| it.kind == function.kind && it.name == function.name;
            self.functions.retain(|it| !same(it));
            self.functions.push(function);
        }
        if !shared {
            self.files.push((name.to_owned(), text.to_vec(), arguments.to_vec()));
        }
        Ok(())
    }

    /// Gives each of so many threads the state that `lua-load-per-thread` promises.
    fn spread(&self, threads: u32, host: &mut dyn Host) -> Result<(), String> {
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

    /// The configuration is read: loads the files of the other threads, and runs what was registered for this moment.
    ///
    /// # Errors
    /// What went wrong.
    pub fn initialize(&self, threads: u32, host: &mut dyn Host) -> Result<(), String> {
        self.spread(threads, host)?;
        self.states().try_for_each(|state| state.initialize(host))
    }

    /// Reads a line `filter lua.name`.
    ///
    /// # Errors
    /// There is no such filter, or it does not want these arguments.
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

    /// Begins a filter for a stream. The first [`Run::go`] gets its number, and whether it is HTTP; then each wait
    /// ends with the next thing that happens.
    pub fn filter(&self, filter: &Filter, thread: u32) -> Option<Run> {
        let state = self.state(self.find(Kind::Filter, &filter.name)?.shared, thread)?;
        let thread = state.coroutine("filter", &filter.name)?;
        Some(state.run(thread, self.settings.session, false))
    }

    /// Whether one has opened a file or run a command by itself: with fewer rights it would not load in the same way.
    pub fn have_used_system(&self) -> bool {
        self.states().any(|state| {
            let _busy = lock(&state.busy);
            state.inner.raw_get("has_used_system").unwrap_or(false)
        })
    }

    /// What scripts have registered.
    pub fn functions(&self) -> &[Function] {
        &self.functions
    }

    /// The function of this name.
    pub fn find(&self, kind: Kind, name: &str) -> Option<&Function> {
        self.functions.iter().find(|it| it.kind == kind && *it.name == *name)
    }

    /// Tasks that were registered and do not run yet.
    pub fn tasks(&self) -> Vec<Run> {
        let mut runs = Vec::new();
        for state in self.states() {
            let functions: Vec<mlua::Function> = state.take("tasks").unwrap_or_default();
            runs.extend(functions.into_iter().filter_map(|function| {
                let thread = state.lua.create_thread(function).ok()?;
                Some(state.run(thread, self.settings.task, true))
            }));
        }
        runs
    }

    /// Begins a function on a thread, counted from 0. Fetches and converters cannot wait. The first
    /// [`Run::go`] gets its arguments: first the kind and the name.
    pub fn begin(&self, kind: Kind, name: &str, thread: u32) -> Option<Run> {
        if RUNS.get() {
            // What a script looks at asks for another one: that would wait for itself.
            return None;
        }
        let state = self.state(self.find(kind, name)?.shared, thread)?;
        let thread = state.coroutine("enter", name)?;
        let (limit, may_wait) = match kind {
            Kind::Action => (self.settings.session, true),
            Kind::Fetch | Kind::Converter | Kind::Filter => (self.settings.session, false),
            Kind::Service | Kind::Command => (self.settings.service, true),
        };
        let call = may_wait.then(|| self.expect_call());
        Some(Run { _call: call, ..state.run(thread, limit, may_wait) })
    }

    /// Collects all garbage: the [`crate::Handle`]s that no script has any more are dropped.
    pub fn collect(&self) {
        for state in self.states() {
            // A script's `__gc` that fails has nobody to tell.
            let _ = state.enter(&Turn::new(state), &mut NoHost, || {
                let until = self.settings.session.map(|limit| Instant::now() + limit);
                state.watch.begin(until, false, 0);
                state.inner.raw_set("own", Value::Nil)?;
                state.lua.gc_collect()
            });
        }
    }

    /// As long as the result lives, a call counts as under way.
    pub fn expect_call(&self) -> Arc<()> {
        Arc::clone(&self.calls)
    }

    /// Whether an action, a service or a command is under way: it may be waiting for a task.
    pub fn are_called(&self) -> bool {
        Arc::strong_count(&self.calls) > 1
    }

    /// The interpreter that all threads have, or that of a thread.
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

impl Run {
    /// It is not stopped to give others their turn: nobody would go on with it.
    pub fn hurry(&mut self) {
        self.may_wait = false;
    }

    /// It may compute as long as at its beginning.
    pub fn renew(&mut self) {
        self.left = self.limit;
    }

    /// Runs until it is over, waits, or has computed long enough. `own`: what the script keeps with the
    /// request.
    pub fn go(&mut self, host: &mut dyn Host, own: &mut Option<Kept>, answers: Vec<Datum>) -> Step {
        let state = Arc::clone(&self.state);
        self.step(&Turn::new(&state), host, own, answers)
    }

    fn step(
        &mut self,
        turn: &Turn<'_>,
        host: &mut dyn Host,
        own: &mut Option<Kept>,
        answers: Vec<Datum>,
    ) -> Step {
        let Self { state, thread, left, nested, may_wait, .. } = self;
        let Value::Thread(thread) = &thread.value else { return Step::Done(Vec::new()) };
        let result = state.enter(turn, host, || {
            let began = Instant::now();
            state.watch.begin(left.map(|left| began + left), *may_wait, *nested);
            let same = |kept: &&Kept| Arc::ptr_eq(&kept.dropped, &state.dropped);
            let before = own.as_ref().filter(same).map_or(Value::Nil, |kept| kept.value.clone());
            state.inner.raw_set("own", before)?;
            state.inner.raw_set("ending", Value::Nil)?;
            state.inner.raw_set("was_slower", Value::Nil)?;
            let answers = answers.into_iter().collect::<Variadic<_>>();
            let results = thread.resume::<MultiValue>(answers);
            *nested = state.watch.nested();
            *left = left.map(|left| left.saturating_sub(began.elapsed()));
            *own = match state.inner.raw_get("own")? {
                // What another interpreter keeps is not this one's to forget.
                Value::Nil => own.take().filter(|kept| !same(&kept)),
                value => Some(Kept { value, dropped: Arc::clone(&state.dropped) }),
            };
            let (results, is_over) = match state.inner.raw_get::<Option<Vec<Value>>>("ending")? {
                Some(ending) => (MultiValue::from_vec(ending), false),
                None => (results?, thread.status() != mlua::ThreadStatus::Resumable),
            };
            let mut results = results.into_iter();
            let datum = |value| state.lua.unpack(value).unwrap_or_default();
            if is_over {
                return Ok(Step::Done(results.map(datum).collect()));
            }
            let wait: Table = state.inner.raw_get("wait")?;
            Ok(match (results.next(), results.next()) {
                (Some(Value::Table(mark)), Some(what)) if mark == wait => {
                    let what = datum(what).text().unwrap_or_default();
                    Step::Wait(
                        String::from_utf8_lossy(&what).into_owned(),
                        results.map(datum).collect(),
                    )
                }
                _ => Step::Yield,
            })
        });
        result.unwrap_or_else(Step::Failed)
    }
}

impl State {
    fn new(number: u32, settings: &Settings) -> Result<Arc<Self>, String> {
        let watch = Arc::new(Watch::default());
        let make = || {
            let lua = Lua::new_with(StdLib::ALL_SAFE, LuaOptions::default())?;
            if settings.memory > 0 {
                lua.set_memory_limit(settings.memory)?;
            }
            watch.look_at(&lua, settings.forced_yield)?;
            // Scripts count on HAProxy for this: without it each start, on each node, draws the same numbers.
            let seed = RandomState::new().hash_one(number) as u32;
            lua.load("math.randomseed(...)").call::<()>(seed)?;
            let inner = lua.create_table()?;
            inner.raw_set("thread", number)?;
            inner.raw_set("machine", std::env::consts::ARCH)?;
            inner.raw_set("only_in_c", crate::ONLY_IN_C)?;
            inner.raw_set("null", Value::NULL)?;
            // Each run has another host. Who stopped just before a call must not call the one before.
            let now = inner.clone();
            let ask = move |_: &Lua, args: MultiValue| {
                now.raw_get::<mlua::Function>("host")?.call::<MultiValue>(args)
            };
            inner.raw_set("ask", lua.create_function(ask)?)?;
            let seen = Arc::clone(&watch);
            inner.raw_set("expired", lua.create_function(move |_, ()| Ok(seen.is_expired()))?)?;
            let seen = Arc::clone(&watch);
            let nest = lua.create_function(move |_, by: i32| {
                seen.nest(by);
                Ok(())
            })?;
            inner.raw_set("nest", nest)?;
            let trace = |lua: &Lua, level: usize| lua.traceback(None, level);
            inner.raw_set("traceback", lua.create_function(trace)?)?;
            inner.raw_set("getinfo", lua.create_function(caller)?)?;
            let seen = Arc::clone(&watch);
            let search =
                move |lua: &Lua, asked: SearchArgs| search(lua, asked, seen.deadline_check());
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
            Ok((lua, inner))
        };
        let (lua, inner) = make().map_err(|error| describe(&error))?;
        let (busy, dropped) = (Mutex::default(), Dropped::default());
        Ok(Arc::new(Self { number, lua, inner, busy, dropped, watch }))
    }

    /// A coroutine for the script's function `name`, which begins at `entry` of our classes.
    fn coroutine(&self, entry: &str, name: &str) -> Option<Thread> {
        let _busy = lock(&self.busy);
        // What earlier requests have left may take all of `tune.lua.maxmem`.
        self.release_dropped();
        let entry = self.inner.raw_set("own", Value::Nil).and_then(|()| self.inner.raw_get(entry));
        let made = entry.and_then(|entry: mlua::Function| self.lua.create_thread(entry));
        made.inspect_err(|error| log::error!("Lua function '{name}': {}.", describe(error))).ok()
    }

    /// Leaves to the collector what nobody outside holds. The caller has `busy`.
    fn release_dropped(&self) {
        let forgotten = std::mem::take(&mut *lock(&self.dropped));
        drop(forgotten);
    }

    fn run(
        self: &Arc<Self>,
        thread: Thread,
        limit: Option<std::time::Duration>,
        wait: bool,
    ) -> Run {
        let thread = Kept { value: Value::Thread(thread), dropped: Arc::clone(&self.dropped) };
        let state = Arc::clone(self);
        Run { state, thread, limit, left: limit, nested: 0, may_wait: wait, _call: None }
    }

    /// Does something in the interpreter, where `host` answers.
    fn enter<R>(
        &self,
        turn: &Turn<'_>,
        host: &mut dyn Host,
        run: impl FnOnce() -> mlua::Result<R>,
    ) -> Result<R, String> {
        let Some(_running) = Running::begin() else {
            return Err("a script cannot run within another one".to_owned());
        };
        turn.take();
        self.release_dropped();
        let host = RefCell::new(host);
        let result = self.lua.scope(|scope| {
            let call = scope.create_function(|_, (name, args): (String, Variadic<Datum>)| {
                let mut host = host.borrow_mut();
                let answer = helper::call(&name, &args);
                Ok(match answer.unwrap_or_else(|| host.call(&name, args.into())) {
                    Ok(answer) => {
                        let answer = std::iter::once(Datum::Bool(true)).chain(answer);
                        answer.collect::<Variadic<_>>()
                    }
                    Err(why) => [Datum::Bool(false), why.into()].into_iter().collect(),
                })
            })?;
            self.inner.raw_set("host", call)?;
            run()
        });
        result.map_err(|error| {
            let what = match self.watch.is_expired() {
                true if self.inner.raw_get("was_slower").unwrap_or(false) => format!(
                    "runtime error: execution timeout in the built-in 'cjson' (the faster module {}){}",
                    crate::ONLY_IN_C,
                    trace(&error.to_string())
                ),
                true => format!("runtime error: execution timeout{}", trace(&error.to_string())),
                false => describe(&error),
            };
            format!("[state-id {}] {what}", self.number)
        })
    }

    fn load(
        &self,
        name: &str,
        text: &[u8],
        arguments: &[String],
        host: &mut dyn Host,
    ) -> Result<(), String> {
        let refusal = self.enter(&Turn::new(self), host, || {
            self.watch.begin(None, false, 0);
            let arguments = arguments.iter().map(String::as_str);
            chunk(&self.lua, text, name).call::<()>(arguments.collect::<mlua::Variadic<_>>())?;
            if self.number > 1 {
                return Ok(None);
            }
            // Its own errors do not count: a script may have changed what it rests on.
            let look: mlua::Function = self.inner.raw_get("look_ahead")?;
            Ok(look.call((self.lua.create_string(text)?, name)).unwrap_or_default())
        })?;
        refusal.map_or(Ok(()), Err)
    }

    fn configure(&self, name: &str, args: &[String], host: &mut dyn Host) -> Result<i64, String> {
        self.enter(&Turn::new(self), host, || {
            self.watch.begin(None, false, 0);
            self.inner.raw_get::<mlua::Function>("configure")?.call((name, args))
        })
    }

    fn initialize(&self, host: &mut dyn Host) -> Result<(), String> {
        for function in self.take("inits")? {
            self.enter(&Turn::new(self), host, || {
                self.watch.begin(None, false, 0);
                function.call::<()>(())
            })?;
        }
        let _busy = lock(&self.busy);
        self.inner.raw_set("is_initialized", true).map_err(|error| describe(&error))
    }

    /// What was put into a list by scripts; it is empty then.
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
                for pair in functions.raw_get::<Table>(word(kind))?.pairs::<String, Table>() {
                    let (name, about) = pair?;
                    all.push(Function {
                        kind,
                        name: name.into(),
                        places: about.raw_get("places")?,
                        arguments: about.raw_get("arguments")?,
                        usage: about.raw_get("usage")?,
                        shared,
                    });
                }
            }
            Ok(all)
        };
        read().map_err(|error| describe(&error))
    }
}

/// `debug.getinfo` for a level of the stack: by it scripts find their own folder, and logs the line that wrote them.
fn caller(lua: &Lua, level: usize) -> mlua::Result<Option<Table>> {
    let about = lua.inspect_stack(level, |frame| {
        let (about, source) = (lua.create_table()?, frame.source());
        about.raw_set("source", source.source.as_deref())?;
        about.raw_set("short_src", source.short_src.as_deref())?;
        about.raw_set("what", source.what)?;
        about.raw_set("name", frame.names().name.as_deref())?;
        for (name, line) in
            [("currentline", frame.current_line()), ("linedefined", source.line_defined)]
        {
            about.raw_set(name, line.map_or(-1, |line| line as i64))?;
        }
        Ok(about)
    });
    about.transpose()
}

/// A text, a pattern, from which character on, only from there, where no match may end, and whether groups may be
/// open: they are `false`.
type SearchArgs = (mlua::String, mlua::String, usize, bool, Option<usize>, bool);

/// Looks for a pattern. Answers with `true`, where the match begins and ends, and its groups; or with `false` and
/// what is wrong.
pub(crate) fn search(
    lua: &Lua,
    (text, pattern, from, only_here, last, lenient): SearchArgs,
    time: impl FnMut() -> Result<(), String>,
) -> mlua::Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let mut search = Search::new(&text, &pattern, time);
    let found = search.find(from.saturating_sub(1), only_here, last);
    let (start, end) = match found {
        Ok(Some(found)) => found,
        Ok(None) => return (true, Value::Nil).into_lua_multi(lua),
        Err(why) => return (false, why).into_lua_multi(lua),
    };
    let mut answer = (true, start + 1, end).into_lua_multi(lua)?;
    for group in &search.groups {
        answer.push_back(match group.length {
            Length::Open if lenient => Value::Boolean(false),
            Length::Open => return (false, "unfinished capture").into_lua_multi(lua),
            Length::Place => Value::Integer(group.start as i64 + 1),
            Length::Bytes(length) => {
                Value::String(lua.create_string(&text[group.start..group.start + length])?)
            }
        });
    }
    Ok(answer)
}

const KINDS: [Kind; 6] =
    [Kind::Action, Kind::Fetch, Kind::Converter, Kind::Service, Kind::Command, Kind::Filter];

/// What the classes call a kind of function.
pub(crate) fn word(kind: Kind) -> &'static str {
    match kind {
        Kind::Action => "action",
        Kind::Fetch => "fetch",
        Kind::Converter => "converter",
        Kind::Service => "service",
        Kind::Command => "command",
        Kind::Filter => "filter",
    }
}

/// A text to be run. As for Lua itself a first line that begins with `#` is for the shell.
fn chunk<'a>(lua: &Lua, text: &[u8], name: &str) -> mlua::Chunk<'a> {
    let begin = if text.starts_with(b"#") {
        text.iter().position(|&byte| byte == b'\n').unwrap_or(text.len())
    } else {
        0
    };
    lua.load(text[begin..].to_vec()).set_name(format!("@{name}")).set_mode(ChunkMode::Text)
}

/// What went wrong, in one line: the message, then where the script was.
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

/// Where a script was, of a text that ends with a traceback.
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
