-- Filters registered with `core.register_filter`, and the classes `filter` and `HTTPMessage`.
local inner = ...
local call, await = inner.call, inner.await
local resume, create, status = coroutine.resume, coroutine.create, coroutine.status

filter = { CONTINUE = 1, WAIT = 0, ERROR = -1, FLT_CFG_FL_HTX = 1 }

-- Each `filter lua.name` line gets a copy of the class, which the script configures from the line's arguments.
inner.lines = {}
function inner.configure(name, args)
    local known, class = inner.functions.filter[name], {}
    for key, value in pairs(known.class) do class[key] = value end
    known.func(class, args)
    inner.lines[#inner.lines + 1] = class
    return #inner.lines
end

-- The directions whose data the running filter has registered for. The key is true for the response.
local wanted
local function want(yes)
    return function(...)
        local channel = select(select("#", ...), ...)
        wanted[channel.response] = yes
    end
end
filter.register_data_filter, filter.unregister_data_filter = want(true), want(false)
function filter.wake_time(milliseconds) return call("wake time", milliseconds) end

-- HTTPMessage ---------------------------------------------------------------------------------------

local HTTPMessage, message = inner.class("HTTPMessage")

for _, name in ipairs {
    "append", "forward", "input", "insert", "is_full", "is_resp", "may_recv", "output", "prepend", "remove", "send", "set",
} do
    HTTPMessage[name] = function(self, ...) return self.channel[name](self.channel, ...) end
end
function HTTPMessage:body(...) return self.channel:data(...) end
function HTTPMessage:eom() return self.channel.window ~= nil and self.channel.window.ended end
function HTTPMessage:set_eom() self.channel.window.ended = true end
function HTTPMessage:unset_eom() self.channel.window.ended = false end

function HTTPMessage:get_headers() return call("headers", self.channel.response) end
function HTTPMessage:get_stline() return call("start line", self.channel.response) end
for _, change in ipairs { "add", "set", "del" } do
    HTTPMessage[change .. "_header"] = function(self, name, value)
        return call(change .. " header", self.channel.response, name, value)
    end
end
function HTTPMessage:rep_header(name, regex, replace)
    return call("replace header", self.channel.response, name, regex, replace, false)
end
function HTTPMessage:rep_value(name, regex, replace)
    return call("replace header", self.channel.response, name, regex, replace, true)
end
for _, part in ipairs { "method", "path", "query", "uri", "status" } do
    HTTPMessage["set_" .. part] = function(_, ...)
        call("set " .. part, ...)
        return true
    end
end

-- Stream events -------------------------------------------------------------------------------------

-- Calls a function that must not wait. Returns how it ended, and its result, reply or error message.
local function call_without_wait(func, ...)
    local thread = create(func)
    inner.nest(1)
    local ok, value, what, result = inner.resume(thread, ...)
    inner.nest(-1)
    if status(thread) == "suspended" then
        -- `core.done` and `txn:done`
        if what == "done" then return "ends", result end
        if what == "reply" or what == "close" then return "refuses", result end
        return "waits"
    end
    if not ok then return "fails", tostring(value) end
    return "ends", value
end

-- The main loop of a filter. Each wait returns the next event, and reports the result of the previous one: how the
-- callback ended, its value, the registered directions, the data to forward, and the data to hold back.
function inner.begin.filter(_, number, is_http)
    local class, txn = inner.lines[number], inner.txn(is_http)
    wanted = { [false] = false, [true] = false }
    local own = wanted
    if not class.new then return end
    local outcome, self = call_without_wait(class.new, class)
    local value, sent, left
    if outcome ~= "ends" then return outcome, self end
    if type(self) ~= "table" then return end
    local channels = { [false] = txn.req, [true] = txn.res }
    local messages = { [false] = message { channel = txn.req }, [true] = message { channel = txn.res } }
    if is_http then txn.http_req, txn.http_res = messages[false], messages[true] end
    while true do
        local event, response, text, ended = await("event", outcome, value, own[false], own[true], sent, left)
        local channel = channels[response]
        local window = { text = text or "", received = #(text or ""), sent = {}, ended = ended }
        channel.window, wanted = window, own
        outcome, value, sent, left = "ends", nil, nil, nil
        local func = self[event]
        if func then
            local subject = event:find("http", 1, true) == 1 and messages[response] or channel
            outcome, value = call_without_wait(func, self, txn, subject)
        end
        -- `filter.ERROR`; a script may have a global of that name itself.
        if outcome == "ends" and tonumber(value) == -1 then outcome, value = "refuses", nil end
        if text then
            left = window.text
            local length = outcome == "ends" and math.tointeger(value) or #left
            if length < #left or #window.sent > 0 or left ~= text then
                window.sent[#window.sent + 1] = left:sub(1, math.max(length, 0))
                sent, left = table.concat(window.sent), left:sub(math.max(length, 0) + 1)
            else
                -- All data is forwarded unchanged.
                left = nil
            end
            if outcome == "ends" then value = nil end
        end
    end
end
