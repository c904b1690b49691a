-- The class `core`.
local inner = ...
local call, await = inner.call, inner.await

core = { thread = inner.thread, silent = -1 }
for level, name in ipairs { "emerg", "alert", "crit", "err", "warning", "notice", "info", "debug" } do
    core[name] = level - 1
end

function core.log(level, text) return call("log", level, text) end
function core.Debug(text) return call("log", core.debug, text) end
function core.Info(text) return call("log", core.info, text) end
function core.Warning(text) return call("log", core.warning, text) end
function core.Alert(text) return call("log", core.alert, text) end

-- Registration ------------------------------------------------------------------------------------

local function register(kind, name, func, options)
    if type(name) ~= "string" or type(func) ~= "function" then
        error("a name and a function are needed", 3)
    end
    options = options or {}
    inner.functions[kind][name] = {
        func = func,
        contexts = options.contexts or {},
        arguments = options.arguments or 0,
        usage = options.usage or "",
        class = options.class,
    }
end

local RULE_SETS = {
    ["tcp-req"] = true, ["tcp-res"] = true, ["http-req"] = true, ["http-res"] = true, ["http-after-res"] = true,
}

-- The same name may refer to a different action in each rule set.
function core.register_action(name, contexts, func, arguments)
    for _, context in ipairs(contexts) do
        if not RULE_SETS[context] then
            error("'" .. tostring(context) ..
                "' is not one of 'tcp-req', 'tcp-res', 'http-req', 'http-res', 'http-after-res'", 2)
        end
        register("action", context .. " " .. name, func, { contexts = { context }, arguments = arguments })
    end
end

function core.register_fetches(name, func) register("fetch", name, func) end
function core.register_converters(name, func) register("converter", name, func) end

function core.register_service(name, mode, func)
    if mode ~= "tcp" and mode ~= "http" then
        error("the mode of a service is 'tcp' or 'http'", 2)
    end
    register("service", name, func, { contexts = { mode } })
end

function core.register_cli(path, usage, func)
    register("command", table.concat(path, " "), func, { usage = usage })
end

function core.register_filter(name, class, func)
    if type(class) ~= "table" then error("a filter needs a class", 2) end
    register("filter", name, func, { class = class })
end

function core.register_init(func) table.insert(inner.inits, func) end

function core.register_task(func, ...)
    if type(func) ~= "function" then error("a function is needed", 2) end
    local arguments = table.pack(...)
    table.insert(inner.tasks, function() return func(table.unpack(arguments, 1, arguments.n)) end)
    call("task")
end

-- Time --------------------------------------------------------------------------------------------

function core.sleep(seconds) await("sleep", math.floor(seconds * 1000)) end
function core.msleep(milliseconds) await("sleep", math.floor(milliseconds)) end
function core.yield() await("sleep", 0) end
function core.set_nice() end

-- As in HAProxy it does nothing before the proxy runs.
function core.done(value)
    if not inner.is_starting() then inner.finish("done", value) end
end

function core.now()
    local seconds, microseconds = call("now")
    return { sec = seconds, usec = microseconds }
end

function core.http_date(text) return call("date", text, "") end
function core.imf_date(text) return call("date", text, "imf") end
function core.rfc850_date(text) return call("date", text, "rfc850") end
function core.asctime_date(text) return call("date", text, "asctime") end

-- Maps and lists of the configuration ---------------------------------------------------------------

function core.add_acl(file, key) return call("patterns", "add", file, key) end
function core.del_acl(file, key) call("patterns", "delete", file, key) end
function core.set_map(file, key, value) return call("patterns", "set", file, key, value) end
function core.del_map(file, key) call("patterns", "delete", file, key) end

-- Helpers -----------------------------------------------------------------------------------------

local Concat, concat = inner.class("Concat")
function Concat:add(text) self[#self + 1] = text end
function Concat:dump() return table.concat(self) end
function core.concat() return concat {} end

local Queue, queue = inner.class("Queue")
function core.queue() return queue { pushed = 0, popped = 0 } end
function Queue:size() return self.pushed - self.popped end

function Queue:push(item)
    self.pushed = self.pushed + 1
    self[self.pushed] = item
    return true
end

function Queue:pop()
    if self:size() == 0 then return nil end
    self.popped = self.popped + 1
    local item = self[self.popped]
    self[self.popped] = nil
    return item
end

-- The longest time in milliseconds between two checks of a queue.
local MAX_PAUSE = 250

-- Sleeps until `is_ready` returns true, or for `limit` milliseconds.
local function poll(is_ready, limit)
    local pause = 1
    while limit > 0 and not is_ready() do
        core.msleep(math.min(pause, limit))
        limit, pause = limit - pause, math.min(2 * pause, MAX_PAUSE)
    end
end

function Queue:pop_wait()
    poll(function() return self:size() > 0 end, math.huge)
    return self:pop()
end

-- For each coroutine, the queues whose next item ends its `core.wait`, with their item counts.
local alarms = setmetatable({}, { __mode = "k" })

function Queue:alarm()
    local thread = coroutine.running()
    alarms[thread] = alarms[thread] or {}
    alarms[thread][self] = self.pushed
end

-- Without a time or an alarm, nothing would end the wait, so it ends after a pause.
function core.wait(milliseconds)
    local watched = alarms[coroutine.running()] or {}
    if not next(watched) then return core.msleep(milliseconds or MAX_PAUSE) end
    poll(function()
        for each, pushed in pairs(watched) do
            if each.pushed > pushed then
                watched[each] = nil
                return true
            end
        end
    end, milliseconds or math.huge)
end

local _, address = inner.class("Address")

function core.parse_addr(text)
    local known = call("address", text)
    return known and address { known } or nil
end

-- An address that `parse_addr` rejected matches nothing: it may come from a client.
function core.match_addr(one, other)
    if type(one) ~= "table" or type(other) ~= "table" then return false end
    return call("same net", one[1], other[1])
end

function core.tokenize(text, separators, noblank)
    if type(text) == "number" then text = tostring(text) end
    local other = separators == "" and "." or "[^" .. separators:gsub("%W", "%%%0") .. "]"
    local list = {}
    for token in text:gmatch(other .. (noblank and "+" or "*")) do list[#list + 1] = token end
    return list
end

function core.get_info() return call("info") end
function core.get_var(name) return call("process variable", name) end

-- Events ------------------------------------------------------------------------------------------

function core.event_sub()
    core.Warning("event_sub: there are no events for scripts; letters of 'email-alert' are sent without them")
    return { unsub = function() end }
end

-- Without events, a script cannot take over the sending of e-mail alerts.
function core.disable_legacy_mailers() end
function core.use_native_mailers_config() end
