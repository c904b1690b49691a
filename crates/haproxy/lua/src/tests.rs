//! Tests of the script engine and the classes, with a mock host.

use std::time::{Duration, Instant};

use super::{Datum, Headers, Host, Kind, Run, Scripts, Settings, Step, StoredValue};

/// A mock host that echoes some calls, and provides a few modules.
struct Echo;

impl Host for Echo {
    fn call(&mut self, name: &str, args: Vec<Datum>) -> Result<Vec<Datum>, String> {
        match (name, args.first().and_then(Datum::text).as_deref()) {
            ("file", Some(b"./known.lua")) => Ok(vec!["return { word = 'found' }".into()]),
            ("file", Some(b"./marked.lua")) => Ok(vec!["\u{feff}return 7\r\n".into()]),
            ("file", Some(b"./damaged.lua")) => Ok(vec!["return 7\n\0".into()]),
            ("file", _) => Ok(Vec::new()),
            ("log" | "task" | "environment", _) => Ok(args),
            ("proxies", Some(_)) => Ok(vec![Datum::Nil]),
            ("proxies", None) => {
                let parts = ["servers", "listeners"].map(|it| (it.into(), Datum::list([])));
                let proxy = [&parts[..], &[("name".into(), "web".into())]].concat();
                Ok(vec![Datum::list([Datum::Table(proxy)]), Datum::Int(1)])
            }
            ("headers", _) => {
                let all: [(&[u8], &[u8]); 4] =
                    [(b"b", b"2"), (b"aa", b""), (b"c", b"\xff"), (b"b", b"1")];
                Ok(vec![Datum::Headers(Box::new(Headers::new(all.into_iter())))])
            }
            ("is full", _) => Ok(vec![false.into()]),
            _ => Err(format!("no {name} here")),
        }
    }
}

fn load(text: &str) -> Scripts {
    let settings = Settings { session: Some(Duration::from_millis(50)), ..Settings::default() };
    let mut scripts = Scripts::new(settings);
    scripts.load(true, "test.lua", text.as_bytes(), &[], &mut Echo).unwrap();
    scripts
}

#[test]
fn a_module_is_read_as_a_text_file() {
    load(
        "assert(require('marked') == 7)
         local _, why = pcall(require, 'damaged')
         assert(tostring(why):find('damaged.lua: line 2 contains a NUL byte', 1, true), why)",
    );
}

/// Runs an action to completion. Each wait returns its own arguments immediately.
fn run(scripts: &Scripts, name: &str) -> (Step, usize) {
    let name = &format!("http-req {name}");
    let mut run: Run = scripts.start(Kind::Action, name, 0).unwrap();
    let mut private: Option<StoredValue> = None;
    let mut inputs = vec![true.into()];
    for steps in 0.. {
        inputs = match run.step(&mut Echo, &mut private, inputs) {
            Step::Wait(_, args) => args,
            Step::Yield => Vec::new(),
            step => return (step, steps),
        };
    }
    unreachable!()
}

#[test]
fn script_can_wait_inside_pcall_and_its_own_coroutines() {
    let scripts = load(
        "core.register_action('deep', { 'http-req' }, function(txn)
            local ok, first = pcall(function() core.msleep(1) return 'a' end)
            local next = coroutine.wrap(function()
                core.msleep(2)
                coroutine.yield('b')
                core.msleep(3)
                return 'c'
            end)
            return first .. next() .. next()
        end)",
    );
    assert_eq!(run(&scripts, "deep"), (Step::Done(vec!["abc".into()]), 3));
}

#[test]
fn real_time_endless_loop_times_out_even_if_it_catches_errors() {
    let scripts = load(
        "local function spin() while true do end end
        core.register_action('plain', { 'http-req' }, spin)
        core.register_action('caught', { 'http-req' }, function() while true do pcall(spin) end end)
        core.register_action('own', { 'http-req' }, function()
            while true do coroutine.resume(coroutine.create(spin)) end
        end)",
    );
    for name in ["plain", "caught", "own"] {
        let started = Instant::now();
        let (step, steps) = run(&scripts, name);
        assert!(
            matches!(&step, Step::Failed(why) if why.contains("execution timeout")),
            "{step:?}"
        );
        assert!(started.elapsed() < Duration::from_secs(20));
        assert!(name == "own" || steps > 0, "{name}: the script never yielded");
    }
}

#[test]
fn error_messages_include_file_and_line() {
    let scripts = load(
        "core.register_action('boom', { 'http-req' }, function()
            local missing
            return missing.field
        end)
        core.register_action('asks', { 'http-req' }, function(txn) txn:set_tos(1) end)",
    );
    let (Step::Failed(why), _) = run(&scripts, "boom") else { panic!() };
    assert!(
        why.starts_with("[state-id 0] runtime error: test.lua:3: attempt to index a nil value"),
        "{why}"
    );
    let (Step::Failed(why), _) = run(&scripts, "asks") else { panic!() };
    assert!(why.contains("no set tos here"), "{why}");
    let mut other = Scripts::new(Settings::default());
    let wrong = other.load(true, "test.lua", b"x = = 1", &[], &mut Echo).unwrap_err();
    assert!(wrong.contains("test.lua:1:"), "{wrong}");
}

#[test]
fn modules_come_from_the_host_and_each_thread_has_its_own_globals() {
    let text = "local known = require('known')
        count = 0
        core.register_action('count', { 'http-req' }, function()
            count = count + 1
            return known.word .. count .. core.thread
        end)";
    let mut scripts = Scripts::new(Settings::default());
    scripts.load(false, "test.lua", text.as_bytes(), &[], &mut Echo).unwrap();
    scripts.initialize(2, &mut Echo).unwrap();
    let count = |thread| {
        let mut run = scripts.start(Kind::Action, "http-req count", thread).unwrap();
        run.step(&mut Echo, &mut None, vec![true.into()])
    };
    assert_eq!(count(0), Step::Done(vec!["found11".into()]));
    assert_eq!(count(0), Step::Done(vec!["found21".into()]));
    assert_eq!(count(1), Step::Done(vec!["found12".into()]));
}

#[test]
fn script_can_yield_between_any_two_instructions() {
    let settings = Settings { forced_yield: 1, ..Settings::default() };
    let mut scripts = Scripts::new(settings);
    let text = "core.register_action('asks', { 'http-req' }, function()
            for _ = 1, 100 do core.Info('x') end
            return 'done'
        end)";
    scripts.load(true, "test.lua", text.as_bytes(), &[], &mut Echo).unwrap();
    let (step, steps) = run(&scripts, "asks");
    assert!(step == Step::Done(vec!["done".into()]) && steps > 100, "{step:?}");
}

#[test]
fn files_are_read_by_the_host() {
    let scripts = load(
        "local file = io.open('./known.lua')
        local word, rest = file:read(6, 'a')
        file:seek('set', 7)
        local lines = {}
        for line in io.lines('./known.lua') do lines[#lines + 1] = line end
        local made = dofile('./known.lua')
        core.register_action('read', { 'http-req' }, function()
            return word, #rest, file:read('l'), #lines, made.word, io.open('/no/such/file')
        end)",
    );
    let (Step::Done(values), _) = run(&scripts, "read") else { panic!() };
    let text = "{ word = 'found' }";
    let expected = ["return".into(), Datum::Int(1 + text.len() as i64), text.into(), Datum::Int(1)];
    assert_eq!(values[..4], expected);
    assert_eq!(values[4..6], ["found".into(), Datum::Nil]);
}

/// Libraries for HAProxy (hashes, tokens, networks) are older than the operators of Lua 5.3.
#[test]
fn lua_5_2_functions_are_available() {
    let scripts = load(
        "core.register_action('bits', { 'http-req' }, function()
            return bit32.band(0xff, -16, 0x3c), bit32.arshift(0x80000000, 4), bit32.lrotate(0x80000001, 1),
                bit32.extract(0xabcd, 4, 8), bit32.replace(0, 15, 28, 4), math.frexp(8), math.pow(2, 3)
        end)",
    );
    let expected = [0x30, 0xf800_0000, 3, 0xbc, 0xf000_0000].map(Datum::Int);
    let (Step::Done(values), _) = run(&scripts, "bits") else { panic!() };
    assert_eq!(values[..5], expected);
    assert_eq!(values[5..], [Datum::Number(0.5), Datum::Number(8.0)]);
}

#[test]
fn get_priv_returns_the_value_of_set_priv() {
    let scripts = load(
        "core.register_action('keep', { 'http-req' }, function(txn)
            local seen = txn:get_priv() or {}
            seen[#seen + 1] = 'x'
            txn:set_priv(seen)
            return #seen
        end)",
    );
    let mut private = None;
    for expected in 1..4 {
        let mut run = scripts.start(Kind::Action, "http-req keep", 0).unwrap();
        let step = run.step(&mut Echo, &mut private, vec![true.into()]);
        assert_eq!(step, Step::Done(vec![Datum::Int(expected)]));
    }
}

#[test]
fn a_request_sees_nothing_that_an_earlier_one_has_stored() {
    let scripts = load(
        "local by_coroutine = {}
        core.register_action('store', { 'http-req' }, function(txn)
            local seen = txn.mark or txn.http.mark or txn.req.mark or txn.res.mark or txn:get_priv()
            txn.mark, txn.http.mark, txn.req.mark, txn.res.mark = 1, 2, 3, 4
            txn:set_priv(5)
            return seen, txn.http.mark + txn.req.mark + txn.res.mark
        end)
        core.register_action('keyed', { 'http-req' }, function()
            local seen = by_coroutine[coroutine.running()]
            by_coroutine[coroutine.running()] = true
            core.msleep(1)
            return seen
        end)",
    );
    for _ in 0..3 {
        assert_eq!(run(&scripts, "store").0, Step::Done(vec![Datum::Nil, Datum::Int(9)]));
        assert_eq!(run(&scripts, "keyed").0, Step::Done(vec![Datum::Nil]));
    }
}

#[test]
fn a_call_allocates_only_its_transaction() {
    let scripts = load(
        "collectgarbage('stop')
        core.register_action('used', { 'http-req' }, function(txn)
            txn:Info('x')
            return math.tointeger(collectgarbage('count') * 1024)
        end)",
    );
    let used = || match run(&scripts, "used").0 {
        Step::Done(values) => values[0].int().unwrap(),
        step => panic!("{step:?}"),
    };
    let [_, before, after] = [used(), used(), used()];
    assert!(after - before <= 64, "{} bytes", after - before);
}

#[test]
fn pairs_lists_all_members_of_a_transaction() {
    let scripts = load(
        "core.register_action('list', { 'http-req' }, function(txn)
            local names = {}
            for name in pairs(txn) do names[#names + 1] = name end
            table.sort(names)
            return table.concat(names, ' ')
        end)",
    );
    assert_eq!(run(&scripts, "list").0, Step::Done(vec!["c f http req res sc sf".into()]));
}

#[test]
fn the_values_of_a_header_keep_their_order() {
    let scripts = load(
        "core.register_action('read', { 'http-req' }, function(txn)
            local all = txn.http:req_get_headers()
            return all.b[0] .. all.b[1] .. all.aa[0] .. all.c[0], all.b[2], all.c[1]
        end)",
    );
    assert_eq!(
        run(&scripts, "read").0,
        Step::Done(vec![b"21\xff"[..].into(), Datum::Nil, Datum::Nil])
    );
}

#[test]
fn memory_limit_stops_a_script() {
    let text = "core.register_action('eat', { 'http-req' }, function()
            local all = {}
            while true do all[#all + 1] = string.rep('x', 10000) .. #all end
        end)";
    let mut scripts = Scripts::new(Settings { memory: 4 << 20, ..Settings::default() });
    scripts.load(true, "test.lua", text.as_bytes(), &[], &mut Echo).unwrap();
    assert!(matches!(run(&scripts, "eat").0, Step::Failed(why) if why.contains("memory")));
}

/// Compares Lua's own functions with the time-limited ones, on random patterns and texts.
#[test]
fn patterns_match_as_in_lua_itself() {
    let lua = mlua::Lua::new();
    let inner = lua.create_table().unwrap();
    let search = |lua: &mlua::Lua, args| super::engine::search(lua, args, || Ok(()));
    inner.raw_set("search", lua.create_function(search).unwrap()).unwrap();
    let never = |_: &mlua::Lua, _: mlua::Value| Ok(-1);
    inner.raw_set("longest", lua.create_function(never).unwrap()).unwrap();
    lua.globals().raw_set("inner", inner).unwrap();
    lua.globals().raw_set("patterns", include_str!("script/patterns.lua")).unwrap();
    let compare = lua.load(include_str!("tests/patterns.lua"));
    let difference: mlua::String = compare.call(()).unwrap();
    assert_eq!(difference.to_string_lossy(), "");
}

#[test]
fn real_time_backtracking_pattern_times_out() {
    let scripts = load(
        "local text = ('a'):rep(60)
        local function spin() return text:find(('a?'):rep(60) .. text) end
        core.register_action('plain', { 'http-req' }, spin)
        core.register_action('caught', { 'http-req' }, function() while true do pcall(spin) end end)
        core.register_action('long', { 'http-req' }, function()
            return ('x'):rep(5000):gsub('x*x*x*y', '')
        end)",
    );
    for name in ["plain", "caught", "long"] {
        let started = Instant::now();
        let (step, _) = run(&scripts, name);
        assert!(
            matches!(&step, Step::Failed(why) if why.contains("execution timeout")),
            "{step:?}"
        );
        assert!(started.elapsed() < Duration::from_secs(5));
    }
}

#[test]
fn a_filter_lives_as_long_as_its_stream() {
    let text = "local Count = { flags = filter.FLT_CFG_FL_HTX }
        Count.__index = Count
        function Count:new() return setmetatable({ step = self.step, seen = 0 }, Count) end
        function Count:start_analyze(txn, channel) filter.register_data_filter(self, channel) end
        function Count:http_payload(txn, message)
            self.seen = self.seen + self.step
            message:prepend(self.seen .. ':')
            if message:input() > 6 then return 6 end
        end
        core.register_filter('count', Count, function(class, args) class.step = tonumber(args[1]) end)";
    let scripts = load(text);
    let filter = scripts.configure("count", &["2".to_owned()], &mut Echo).unwrap();
    assert!(scripts.configure("other", &[], &mut Echo).is_err());
    for _ in 0..3 {
        let mut run = scripts.filter(&filter, 0).unwrap();
        let mut send = |args: Vec<Datum>| match run.step(&mut Echo, &mut None, args) {
            Step::Wait(what, values) if what == "event" => values,
            step => panic!("{step:?}"),
        };
        send(vec![filter.number.into(), true.into()]);
        let result = send(vec!["start_analyze".into(), true.into()]);
        assert_eq!(result[2..4], [false.into(), true.into()]);
        for (text, sent, left) in [("abc", "2:abc", ""), ("abcdef", "4:abcd", "ef")] {
            let result = send(vec!["http_payload".into(), true.into(), text.into(), false.into()]);
            assert_eq!(result[4..], [sent.into(), left.into()]);
        }
    }
}

#[test]
fn partly_built_proxy_list_is_not_visible_to_other_scripts() {
    let text = "core.register_action('finds', { 'http-req' }, function() return core.proxies.web.name end)";
    for steps in 1.. {
        let mut scripts = Scripts::new(Settings { forced_yield: 1, ..Settings::default() });
        scripts.load(true, "test.lua", text.as_bytes(), &[], &mut Echo).unwrap();
        let mut first = scripts.start(Kind::Action, "http-req finds", 0).unwrap();
        let mut inputs = vec![true.into()];
        let mut step = || first.step(&mut Echo, &mut None, std::mem::take(&mut inputs));
        if !(0..steps).all(|_| step() == Step::Yield) {
            return;
        }
        assert_eq!(run(&scripts, "finds").0, Step::Done(vec!["web".into()]));
    }
}

#[test]
fn instructions_of_built_in_classes_do_not_force_a_short_script_to_yield() {
    let text = "core.register_action('splits', { 'http-req' }, function()
            return #core.tokenize(('name=value;'):rep(4000), ';', true)
        end)";
    let mut scripts = Scripts::new(Settings::default());
    scripts.load(true, "test.lua", text.as_bytes(), &[], &mut Echo).unwrap();
    assert_eq!(run(&scripts, "splits"), (Step::Done(vec![Datum::Int(4000)]), 0));
}

#[test]
fn any_character_separates_tokens() {
    let scripts = load(
        "local function cut(...) return table.concat(core.tokenize(...), '|') end
        core.register_action('it', { 'http-req' }, function()
            return cut('^a]%b-', '^-]%'), cut(';a;;b;', ';', true), cut('a b', '')
        end)",
    );
    let tokens = vec!["|a||b|".into(), "a|b".into(), "a b".into()];
    assert_eq!(run(&scripts, "it").0, Step::Done(tokens));
}

#[test]
fn a_traceback_passes_on_whatever_was_thrown() {
    let scripts = load(
        "core.register_action('it', { 'http-req' }, function()
            local _, thrown = xpcall(error, debug.traceback, { status = 403 })
            local first = debug.traceback(string.char(255)):match('traceback:%s*([%a.]+)')
            return thrown.status, first, debug.traceback(coroutine.running(), 'why')
        end)",
    );
    assert_eq!(
        run(&scripts, "it").0,
        Step::Done(vec![Datum::Int(403), "test.lua".into(), "why".into()])
    );
}

#[test]
fn done_does_nothing_before_the_proxy_runs() {
    let scripts = load("core.register_init(function() core.done() error('goes on') end)");
    assert!(scripts.initialize(1, &mut Echo).unwrap_err().contains("goes on"));
}

#[test]
fn starting_programs_after_load_requires_insecure_fork_wanted() {
    let text = "assert(os.execute('true'))
        core.register_init(function() assert(io.popen('true')):close() end)
        local execute = os.execute
        core.register_action('run', { 'http-req' }, function()
            return tostring(execute('true')) .. ' ' .. tostring(io.popen('true') ~= nil)
        end)";
    for (may_fork, result) in [(false, "nil false"), (true, "true true")] {
        let mut scripts = Scripts::new(Settings { may_fork, ..Settings::default() });
        scripts.load(true, "test.lua", text.as_bytes(), &[], &mut Echo).unwrap();
        scripts.initialize(1, &mut Echo).unwrap();
        assert_eq!(run(&scripts, "run").0, Step::Done(vec![result.into()]));
    }
}

#[test]
fn closed_libraries_cannot_be_reached() {
    let load = |closed: &[&'static str], text: &str| {
        let mut scripts = Scripts::new(Settings { closed: closed.into(), ..Settings::default() });
        scripts.load(true, "test.lua", text.as_bytes(), &[], &mut Echo).unwrap();
        scripts
    };
    load(
        &["os", "io"],
        "assert(not (os or io or package.loaded.io or pcall(require, 'os')) and math)",
    );
    let bare = load(
        &crate::LIBRARIES,
        "assert(not (table or io or os or string or math or utf8 or package or debug or require))
        core.register_action('bare', { 'http-req' }, function() core.msleep(1) return 'ran' end)",
    );
    assert_eq!(run(&bare, "bare").0, Step::Done(vec!["ran".into()]));
}

#[test]
fn a_value_that_is_too_large_to_copy_is_an_error() {
    let mut scripts = Scripts::new(Settings { session: None, ..Settings::default() });
    let text = "
        local long, shared, strings, values = ('x'):rep(1 << 20), {}, {}, {}
        for _ = 1, 8 do
            local outer = {}
            for at = 1, 100 do outer[at] = shared end
            shared = outer
        end
        for at = 1, 1000 do strings[at], values[at] = long, 'v' end
        local function refused(...)
            local ok, why = pcall(...)
            assert(not ok and why:find('too large to pass to the proxy'), why)
        end
        core.register_action('caught', { 'http-req' }, function(txn)
            refused(txn.set_var, txn, 'txn.a', shared)
            refused(core.log, core.info, strings)
            refused(txn.set_var, txn, table.unpack(strings))
            refused(txn.done, txn, { headers = { [long] = values } })
            refused(coroutine.wrap(function() core.httpclient():get { url = '', headers = strings } end))
            core.msleep(1)
            return #select(2, core.log(core.info, long:rep(8)))
        end)
        core.register_action('returned', { 'http-req' }, function() return strings end)
        core.register_fetches('done', function() core.done(strings) end)";
    scripts.load(true, "test.lua", text.as_bytes(), &[], &mut Echo).unwrap();
    assert_eq!(run(&scripts, "caught").0, Step::Done(vec![Datum::Int(8 << 20)]));
    let mut fetch = scripts.start(Kind::Fetch, "done", 0).unwrap();
    for step in [run(&scripts, "returned").0, fetch.step(&mut Echo, &mut None, vec![true.into()])] {
        assert!(matches!(step, Step::Failed(why) if why.contains("too large to pass")));
    }
}
