-- File access. The proxy records the files that scripts read while the configuration loads, and replays them where it
-- cannot open files. All other file operations go to the operating system, and set `has_used_system`.
local inner = ...
-- Includes the changes made by `setenv` and related keywords.
function os.getenv(name) return inner.call("environment", name) end

local raw = {
    open = io.open, lines = io.lines, close = io.close, type = io.type, input = io.input,
}

local function tracked(func)
    return function(...)
        inner.has_used_system = true
        return func(...)
    end
end

local EAGAIN, has_warned = 11, false

-- As in HAProxy, files and `core.register_init` may start programs without the keyword.
local function forking(func)
    return function(...)
        if inner.may_fork or not inner.is_initialized then return func(...) end
        local why = "Lua cannot start a program without 'insecure-fork-wanted' in 'global'"
        if not has_warned then inner.call("log", 4, why) end
        has_warned = true
        return nil, why, EAGAIN
    end
end

os.execute, io.popen = forking(os.execute), forking(io.popen)
for _, name in ipairs { "execute", "remove", "rename", "tmpname" } do os[name] = tracked(os[name]) end
for _, name in ipairs { "popen", "output", "tmpfile" } do io[name] = tracked(io[name]) end
package.searchpath = tracked(package.searchpath)

-- A missing file is missing with any privileges, so only a successful open is noted.
local function open(path, mode)
    local opened, why, code = raw.open(path, mode)
    if not opened then return nil, why, code end
    inner.has_used_system = true
    return opened
end

local File, file = inner.class("File")

local function number(self)
    local from, to = self.text:find("^%s*[%w%.%-%+]+", self.at)
    if not from then return nil end
    local value = tonumber(self.text:sub(from, to))
    if value then self.at = to + 1 end
    return value
end

local function line(self, keep)
    if self.at > #self.text then return nil end
    local stop = self.text:find("\n", self.at, true) or #self.text + 1
    local found = self.text:sub(self.at, keep and stop or stop - 1)
    self.at = stop + 1
    return found
end

local function read_format(self, format)
    if type(format) == "number" then
        if self.at > #self.text and format > 0 then return nil end
        local found = self.text:sub(self.at, self.at + format - 1)
        self.at = self.at + #found
        return found
    end
    local letter = format:gsub("^%*", ""):sub(1, 1)
    if letter == "a" then
        local found = self.text:sub(self.at)
        self.at = #self.text + 1
        return found
    end
    if letter == "n" then return number(self) end
    if letter == "l" or letter == "L" then return line(self, letter == "L") end
    error("bad argument #1 to 'read' (invalid format)", 3)
end

function File:read(...)
    if self.closed then error("attempt to use a closed file", 2) end
    local formats, found = { ... }, {}
    if #formats == 0 then formats[1] = "l" end
    for index, format in ipairs(formats) do
        found[index] = read_format(self, format)
        if found[index] == nil then return table.unpack(found, 1, index) end
    end
    return table.unpack(found, 1, #formats)
end

function File:lines(...)
    local formats = { ... }
    return function() return self:read(table.unpack(formats)) end
end

function File:seek(from, offset)
    local base = { set = 0, cur = self.at - 1, ["end"] = #self.text }
    self.at = base[from or "cur"] + (offset or 0) + 1
    return self.at - 1
end

function File:close() self.closed = true return true end
function File:write() return nil, "Bad file descriptor", 9 end
function File:flush() return self end
function File:setvbuf() return true end

-- The whole text of a file, or nil.
function inner.read(path)
    local text = inner.call("file", path)
    local opened = not text and open(path)
    if opened then
        text = opened:read("a")
        opened:close()
    end
    return text
end

-- This looks like a regular file, but each read must return a new value.
local RANDOM = "/proc/sys/kernel/random/uuid"

-- The proxy's recorded copy of a file, if any.
local function recorded(path)
    local text = path ~= RANDOM and inner.call("file", path)
    return text and file { text = text, at = 1 }
end

function io.open(path, mode)
    local ours = (mode == nil or mode == "r" or mode == "rb") and recorded(path)
    if ours then return ours end
    return open(path, mode)
end

local function is_ours(it) return type(it) == "table" and getmetatable(it) == getmetatable(file {}) end

function io.close(...)
    if is_ours((...)) then return (...):close() end
    return raw.close(...)
end

function io.type(it)
    if is_ours(it) then return it.closed and "closed file" or "file" end
    return raw.type(it)
end

-- The default input, while it is a recorded file.
local input

function io.input(source)
    if type(source) == "string" then source = io.open(source) or source end
    if source then input = is_ours(source) and source end
    return input or raw.input(source)
end

function io.read(...) return io.input():read(...) end

function io.lines(path, ...)
    local ours = path and recorded(path) or not path and input
    if ours then return ours:lines(...) end
    -- Unlike `file:lines`, this closes the file at its end.
    local lines = raw.lines(path, ...)
    if path then inner.has_used_system = true end
    return lines
end

function loadfile(path, _, environment)
    local opened, why = io.open(path)
    if not opened then return nil, why end
    local text = opened:read("a")
    opened:close()
    local ok, chunk = pcall(inner.load, text, path, environment)
    if ok then return chunk end
    return nil, tostring(chunk)
end

function dofile(path) return assert(loadfile(path))() end
