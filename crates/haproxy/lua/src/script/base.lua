-- The base of all classes: host calls, waits, module loading, and time limits that no script can escape.
local inner = ...
local raw = {
    pcall = pcall, xpcall = xpcall, resume = coroutine.resume, yield = coroutine.yield, searchpath = package.searchpath,
    running = coroutine.running,
}

inner.functions = { action = {}, fetch = {}, converter = {}, service = {}, command = {}, filter = {} }
inner.resume, inner.pcall = raw.resume, raw.pcall
inner.inits, inner.tasks = {}, {}
-- The entry point for each kind of function.
inner.begin = {}
-- `WAIT` marks a yield that is meant for the proxy.
local WAIT, yield, expired = inner.wait, raw.yield, inner.expired

local function checked(status, ...)
    if status ~= false then return ... end
    error((...), 2)
end

-- The proxy's functions by name, each created at its first use.
local host = setmetatable({}, { __index = function(known, name)
    known[name] = inner.bind(name)
    return known[name]
end })

-- Calls a proxy function, which returns immediately.
function inner.call(name, ...)
    return checked(host[name](...))
end

-- Creates a method that calls the proxy with the arguments given here and then its own. It has at most one result.
function inner.method(name, ...)
    local invoke = inner.bind(name, ...)
    return function(_, ...)
        local status, result = invoke(...)
        if status then return result end
        if status == false then error(result, 2) end
    end
end

-- The proxy refuses a wait by resuming it with WAIT and a message.
local function unless_refused(...)
    if (...) == WAIT then error((select(2, ...)), 0) end
    return ...
end

-- Suspends the script until the proxy has the result.
function inner.await(...)
    return unless_refused(yield(WAIT, ...))
end

-- Ends the function that the proxy has called. A callback of `string.gsub` or `table.sort` cannot yield, so it stores
-- the values for the proxy and exits with an error.
function inner.finish(...)
    if coroutine.isyieldable() then return inner.await(...) end
    inner.set_ending(WAIT, ...)
    error("done", 0)
end

-- The entry point of every function that the proxy calls.
function inner.enter(kind, name, ...)
    return inner.begin[kind](inner.functions[kind][name].func, ...)
end

-- Defines a class whose objects print its name. Returns the class, a constructor and the metatable.
function inner.class(name)
    local class = {}
    local meta = { __index = class, __tostring = function() return "HAProxy class " .. name end }
    return class, function(object) return setmetatable(object, meta) end, meta
end

-- A script that has timed out cannot continue by catching the error.
local function check_timeout(...)
    if expired() then error("execution timeout", 0) end
    return ...
end

function pcall(...) return check_timeout(raw.pcall(...)) end
function xpcall(...) return check_timeout(raw.xpcall(...)) end

-- Forwards waits from a script's own coroutines to the proxy.
local function relay(thread, ok, ...)
    if ok and (...) == WAIT then
        return relay(thread, raw.resume(thread, raw.yield(...)))
    end
    inner.nest(-1)
    return check_timeout(ok, ...)
end

function coroutine.resume(thread, ...)
    inner.nest(1)
    return relay(thread, raw.resume(thread, ...))
end

-- Whether the proxy is still starting: files and init functions run in the main thread.
function inner.is_starting() return (select(2, raw.running())) end

-- A coroutine that a script has seen is not reused for another request.
function coroutine.running()
    inner.expose()
    return raw.running()
end

local function unwrapped(ok, ...)
    if ok then return ... end
    error((...), 0)
end

function coroutine.wrap(func)
    local thread = coroutine.create(func)
    return function(...) return unwrapped(coroutine.resume(thread, ...)) end
end

debug = {}

-- As an `xpcall` handler it receives any error value. The stack of another coroutine is not shown.
function debug.traceback(message, level)
    if type(message) == "thread" then return level or "" end
    if message ~= nil and type(message) ~= "string" and type(message) ~= "number" then return message end
    return (message and message .. "\n" or "") .. inner.traceback((level or 1) + 1)
end

debug.getinfo = inner.getinfo
package.loaded.debug = debug

-- Modules are Lua files, read like all other files. Newer distributions install HAProxy's modules under 5.4.
local paths = {}
for _, root in ipairs {
    "/usr/local/share/lua/5.3/", "/usr/local/lib/lua/5.3/", "/usr/share/lua/5.3/", "./",
    "/usr/local/share/lua/5.4/", "/usr/share/lua/5.4/",
} do
    paths[#paths + 1] = root .. "?.lua"
    paths[#paths + 1] = root .. "?/init.lua"
end
local default_path, given = table.concat(paths, ";"), os.getenv("LUA_PATH_5_3") or os.getenv("LUA_PATH")
package.path = given and given:gsub(";;", ";" .. default_path .. ";") or default_path
for _, added in ipairs(inner.paths) do
    local kind = added[2] == "true" and "cpath" or "path"
    package[kind] = added[1] .. ";" .. (package[kind] or "")
end

-- Returns a module's source and path; or nil and the paths that were tried.
local function find(name, patterns)
    local relative = name:gsub("%.", "/"):gsub("%%", "%%%%")
    local tried = {}
    for pattern in (patterns or package.path):gmatch("[^;]+") do
        local path = pattern:gsub("%?", relative)
        local text = inner.read(path)
        if text then return text, path end
        tried[#tried + 1] = "\n\tno file '" .. path .. "'"
    end
    return nil, table.concat(tried)
end

-- The C library that HAProxy would load for a module, found with the function `locate`. One library may contain all
-- submodules of its name.
local function library(name, locate)
    local patterns = { package.cpath }
    for _, root in ipairs { "/usr/local/lib", "/usr/lib/" .. inner.machine .. "-linux-gnu", "/usr/lib64", "/usr/lib" } do
        patterns[#patterns + 1] = root .. "/lua/5.3/?.so;" .. root .. "/lua/5.4/?.so"
    end
    local all = table.concat(patterns, ";")
    return locate(name, all) or locate(name:match("^[^.]*"), all)
end

-- Finds a file through the proxy, so that a worker that loads the same configuration again gets the same result.
local function recorded(name, patterns)
    local exists, path = find(name, patterns)
    return exists and path
end

-- The loader of a built-in replacement, if HAProxy would load the module that it imitates. `text`: its Lua file, if
-- any.
local function built_in_loader(name, text)
    local loader = inner.built_in[name]
    if not loader then return nil end
    if name == "json.decode" then
        local is_lua_json = text and text:find('require("lpeg")', 1, true) and text:find("json.decode.util", 1, true)
        return is_lua_json and not (package.loaded.lpeg or package.preload.lpeg or find("lpeg")) and loader
    end
    local path = not text and library(name, recorded)
    -- OpenResty's module of the same name encodes and decodes differently.
    return path and not inner.read(path):find("empty_array", 1, true) and loader
end

-- The modules that `require` did not find. A file that still loads does not need them.
local optional = {}

local function search(name)
    local text, where = find(name)
    local loader = built_in_loader(name, text)
    if loader then return loader end
    if text then return inner.load(text, where), where end
    optional[name] = true
    local path = library(name, raw.searchpath)
    return where .. "\n\t" .. (path and "'" .. path .. "' " .. inner.only_in_c or "modules in C are not supported")
end

package.searchers = { package.searchers[1], search }

-- Whether the text after this line prefix is code: not in a comment or a string, and not a field name.
local function begins_code(before)
    local bare = before:gsub("([\"']).-%1", "")
    return not (bare:find("--", 1, true) or bare:find("[\"']") or bare:find("[%.:]$"))
end

-- Whether the module is required inside a function. The compiler detects that, because it rejects a `...` there.
local function is_in_function(text, name)
    local argument = "%s*%(?%s*[\"']" .. name:gsub("%p", "%%%0") .. "[\"']"
    local marked = text:gsub("%.%.%.", " _"):gsub("require(" .. argument .. ")", "require[...]%1")
    return not raw.pcall(inner.load, marked, name)
end

-- Adds to `names` the missing modules that this text requires. In modules only unindented lines count, because a
-- `require` in a function or a condition is often optional. In a loaded file only functions count, because the rest has
-- already run.
local function missing(text, is_module, seen, names)
    if not text:find("require", 1, true) then return end
    local code = text:gsub("%-%-%[(=*)%[.-%]%1%]", "")
    -- A `pcall` around just the `require` makes a module optional. A wider `pcall` only hides the failure.
    for name in code:gmatch("pcall%s*%(%s*require%s*,%s*[\"']([%w_%.%-/]+)") do seen[name] = true end
    code = code:gsub("(pcall%s*%(%s*function%s*%(%s*%))%s*([^\n]*)\n%s*end%s*[,)]", "%1 %2")
    for line in code:gmatch("[^\n]+") do
        local is_certain = line:find("require", 1, true) and not (is_module and line:find("^%s"))
        local before, name, after =
            (is_certain and line or ""):match("^(.-)%f[%w_]require%s*%(?%s*[\"']([%w_%.%-/]+)[\"'](.*)")
        if name and begins_code(before) and not (before:find("pcall.*function") or after:find("^%s*%.%."))
            and not (seen[name] or optional[name] or package.loaded[name] or package.preload[name])
            and (is_module or is_in_function(text, name)) then
            seen[name] = true
            local module = find(name)
            if not built_in_loader(name, module) then
                if module then missing(module, true, seen, names) else names[#names + 1] = name end
            end
        end
    end
end

-- A file that requires a missing module only inside a function loads, but each call fails. If HAProxy would find the
-- module, returns the reason to refuse the file. Otherwise it fails there too, and a warning is enough.
function inner.check_requires(text, file)
    local names = {}
    missing(text, false, {}, names)
    for _, name in ipairs(names) do
        local path = library(name, recorded)
        if path then
            return "it needs the module '" .. name .. "' (" .. path .. "), but modules in C are not supported: " ..
                "a function that requires it would fail. Use a module in pure Lua"
        end
        inner.call("log", 4, file .. " needs the module '" .. name .. "', which is no file of Lua on 'package.path' " ..
            "(modules in C are not supported): a function that requires it fails, and its request passes")
    end
end
