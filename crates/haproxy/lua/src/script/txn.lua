-- The class `TXN` and its members: fetches, converters and messages.
local inner = ...
local call, await, method = inner.call, inner.await, inner.method

-- A converter whose argument is 0 or 1 also accepts booleans; as in HAProxy, both mean 0. Other converters do not:
-- `false` must not become a key or a name.
local function with_flag(convert)
    return function(self, value, flag)
        if type(flag) == "boolean" then flag = 0 end
        return convert(self, value, flag)
    end
end

-- Fetches and converters are resolved at their first use.
local function lazy_methods(class, kind, as_text)
    local meta = { __tostring = function() return "HAProxy class " .. class end }
    local known = {}
    meta.__index = setmetatable(known, { __index = function(_, name)
        local real = call("name of " .. kind, name)
        if not real then return nil end
        local func = method(kind, as_text, real)
        if real == "url_dec" then func = with_flag(func) end
        known[name] = func
        return func
    end })
    return setmetatable({}, meta)
end

local parts = {
    f = lazy_methods("Fetches", "fetch", false),
    sf = lazy_methods("Fetches", "fetch", true),
    c = lazy_methods("Converters", "converter", false),
    sc = lazy_methods("Converters", "converter", true),
}

-- HTTP --------------------------------------------------------------------------------------------

local HTTP, _, http_meta = inner.class("HTTP")

for side, response in pairs { req = false, res = true } do
    HTTP[side .. "_get_headers"] = method("headers", response)
    for _, change in ipairs { "add", "set", "del" } do
        HTTP[side .. "_" .. change .. "_header"] = method(change .. " header", response)
    end
    HTTP[side .. "_rep_header"] = function(_, name, regex, replace)
        return call("replace header", response, name, regex, replace, false)
    end
    HTTP[side .. "_rep_value"] = function(_, name, regex, replace)
        return call("replace header", response, name, regex, replace, true)
    end
end
for _, part in ipairs { "method", "path", "query", "uri" } do
    local operation = "set " .. part
    HTTP["req_set_" .. part] = function(_, value)
        call(operation, value)
        return true
    end
end
function HTTP:res_set_status(status, reason) return call("set status", status, reason) end

-- Members shared by transactions and services -------------------------------------------------------

-- `pairs` also lists the members that an object inherits, or creates at their first use.
local MEMBERS = { "f", "sf", "c", "sc", "http", "req", "res" }
local function all_members(object)
    for _, name in ipairs(MEMBERS) do rawset(object, name, object[name]) end
    return next, object, nil
end

function inner.common(class, meta)
    for name, part in pairs(parts) do class[name] = part end
    meta.__pairs = all_members
    class.set_priv, class.get_priv = inner.set_priv, inner.get_priv
    class.set_var, class.unset_var, class.get_var = method("set variable"), method("unset variable"), method("variable")
end

-- Channel -----------------------------------------------------------------------------------------

local Channel, channel = inner.class("Channel")

local function part(text, offset, length)
    offset = offset or 0
    if offset < 0 then offset = math.max(#text + offset, 0) end
    if not length or length < 0 then length = #text end
    return text:sub(offset + 1, offset + length)
end

-- The data received but not yet forwarded. A filter has it in its window; a rule gets it from the proxy.
local function waiting(self)
    if self.window then return self.window.text end
    return call("input", self.response)
end

-- An action in mode tcp waits until enough of the request has arrived.
local function awaited(self, enough)
    local text = waiting(self)
    while text and not self.window and not enough(text) and call("may wait") and await("more") do
        text = waiting(self)
    end
    return text
end

function Channel:is_resp() return self.response end
function Channel:input() return #(waiting(self) or "") end
function Channel:output() return self.window and #table.concat(self.window.sent) or 0 end
function Channel:may_recv()
    if self.window then return not self.window.ended end
    return waiting(self) ~= nil
end
function Channel:is_full() return call("is full", self:input()) end

local function read(self, offset, length, enough)
    local text = awaited(self, enough)
    if self.window and text == "" and self.window.ended then return nil end
    if self.window and offset and offset > #text then error("offset out of range", 2) end
    return text and part(text, offset, length)
end

function Channel:data(offset, length)
    offset, length = tonumber(offset), tonumber(length)
    local least = math.max(offset or 0, 0) + math.max(length or 1, 1)
    -- A length of -1 reads until the input ends.
    return read(self, offset, length, function(text) return length ~= -1 and #text >= least end)
end
function Channel:line(offset, length)
    offset, length = tonumber(offset), tonumber(length)
    local text = read(self, offset, length, function(text)
        text = part(text, offset, length)
        return #text == length or text:find("\n", 1, true)
    end)
    return text and (text:match("^[^\n]*\n") or text)
end

local function edit(self, text, offset, length)
    if offset < 0 then offset = math.max(self:input() + offset, 0) end
    local window = self.window
    if not window then return call("edit", self.response, offset, length, text) end
    local old = window.text
    if offset > #old then error("offset out of range", 3) end
    local last = length < 0 and #old or math.min(offset + length, #old)
    local new = old:sub(1, offset) .. text .. old:sub(last + 1)
    -- A filter may get a full buffer at once, and scripts expect room: the data may double, plus one more buffer.
    if #new > #old and call("is full", #new - 2 * window.received) then return -1 end
    window.text = new
    return string.len(text)
end

-- Sent data goes ahead of the pending data.
function Channel:send(text)
    local window = self.window
    if not window then return call("send", self.response, text) end
    window.sent[#window.sent + 1] = text
    return string.len(text)
end
function Channel:forward(length)
    local text = part(waiting(self) or "", 0, length)
    if text ~= "" then
        self:remove(0, #text)
        self:send(text)
    end
    return #text
end

function Channel:set(text, offset, length) return edit(self, text, offset or 0, length or -1) end
function Channel:insert(text, offset) return edit(self, text, offset or 0, 0) end
function Channel:prepend(text) return edit(self, text, 0, 0) end
function Channel:append(text) return edit(self, text, self:input(), 0) end
function Channel:remove(offset, length)
    local before = self:input()
    edit(self, "", offset or 0, length or -1)
    return before - self:input()
end
function Channel:get()
    local text = self:data()
    if text then self:remove() end
    return text
end
function Channel:getline()
    local text = self:line()
    if text then self:remove(0, #text) end
    return text
end
Channel.dup = Channel.data
Channel.get_in_len, Channel.get_out_len = Channel.input, Channel.output

-- Reply -------------------------------------------------------------------------------------------

local Reply, reply = inner.class("Reply")

function Reply:set_status(status, reason)
    status = tonumber(status)
    if not status or status < 100 or status > 599 then return false end
    self.status, self.reason = status, reason
    return true
end
function Reply:set_body(body) self.body = type(body) == "number" and tostring(body) or body return true end
function Reply:del_header(name) self.headers[name:lower()] = nil return true end
function Reply:add_header(name, value)
    name = name:lower()
    local values = self.headers[name] or {}
    values[#values + 1] = value
    self.headers[name] = values
    return true
end

-- TXN ---------------------------------------------------------------------------------------------

local TXN, _, txn_meta = inner.class("TXN")
inner.common(TXN, txn_meta)

function TXN:log(level, text) return call("log", level, text, true) end
function TXN:deflog(text) return call("log", core.info, text, true) end
function TXN:Debug(text) return call("log", core.debug, text, true) end
function TXN:Info(text) return call("log", core.info, text, true) end
function TXN:Warning(text) return call("log", core.warning, text, true) end
function TXN:Alert(text) return call("log", core.alert, text, true) end
function TXN:set_loglevel(level) return call("set log level", level) end
function TXN:set_tos(tos) return call("set tos", tos) end
function TXN:set_mark(mark) return call("set mark", mark) end
TXN.set_fc_tos, TXN.set_fc_mark = TXN.set_tos, TXN.set_mark
function TXN:set_priority_class(class) return call("set priority class", class) end
function TXN:set_priority_offset(offset) return call("set priority offset", offset) end

-- As in HAProxy, fields of the wrong type are ignored: an error would let through the request that the reply denies.
function TXN:reply(fields)
    if type(fields) ~= "table" then fields = {} end
    local new = reply { status = fields.status or 200, reason = fields.reason, headers = {}, body = fields.body }
    -- Copy the headers: the script may reuse the same table for replies to other clients.
    for name, values in pairs(type(fields.headers) == "table" and fields.headers or {}) do
        for _, value in pairs(type(values) == "table" and values or { values }) do new:add_header(name, value) end
    end
    return new
end

function TXN:done(fields)
    if type(fields) == "table" then inner.finish("reply", fields) else inner.finish("close") end
end

-- The metatable of a transaction. It gets its own channels and `http` when a script first uses them.
local function transaction(is_http)
    local meta = { __tostring = txn_meta.__tostring, __pairs = txn_meta.__pairs }
    function meta.__index(self, key)
        local member = TXN[key]
        if member then return member end
        if key == "http" and is_http then
            member = setmetatable({}, http_meta)
        elseif key == "req" or key == "res" then
            member = channel { response = key == "res" }
        else
            return nil
        end
        self[key] = member
        return member
    end
    return meta
end

local transactions = { [false] = transaction(false), [true] = transaction(true) }

function inner.txn(is_http) return setmetatable({}, transactions[is_http]) end
function inner.begin.action(func, is_http, ...) return func(setmetatable({}, transactions[is_http]), ...) end
inner.begin.fetch = inner.begin.action
function inner.begin.converter(func, ...) return func(...) end

-- The return codes of an action.
act = { CONTINUE = 0, STOP = 1, YIELD = 2, ERROR = 3, DONE = 4, DENY = 5, ABORT = 6, INVALID = 7 }
-- HAProxy's manual calls it with a colon, but HAProxy accepts only a dot. Both work here.
function act.wake_time(first, second) return call("wake time", second or first) end

-- Map and Regex -------------------------------------------------------------------------------------

local map
Map, map = inner.class("Map")
local METHODS = { "int", "ip", "str", "beg", "sub", "dir", "dom", "end", "reg" }
for number, name in ipairs(METHODS) do
    Map["_" .. name], Map[name] = number, number
end

function Map.new(file, number)
    local name = METHODS[number or Map._str]
    call("load map", file, name)
    return map { file = file, method = name }
end
function Map:lookup(key) return call("look up", self.file, self.method, key) end
function Map:slookup(key) return self:lookup(key) or "" end

local regex
Regex, regex = inner.class("Regex")
function Regex.new(text, case_sensitive)
    local compiled, is_new, message = call("new regex", text, case_sensitive)
    if message then return false, message end
    -- A compiled expression looks small to the garbage collector, so force a collection step.
    if is_new then collectgarbage("step", 32) end
    return true, regex { compiled = compiled }
end
function Regex:match(text)
    local groups = call("match regex", self.compiled, text)
    return groups ~= nil, groups or {}
end
function Regex:exec(text) return (self:match(text)) end
