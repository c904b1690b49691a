-- The classes `AppletHTTP` and `AppletTCP`, for services and runtime API commands.
local inner = ...
local await, unpack, number_type = inner.await, table.unpack, math.type

local HTTP, _, http_meta = inner.class("AppletHTTP")
local TCP, tcp, tcp_meta = inner.class("AppletTCP")
inner.common(HTTP, http_meta)
inner.common(TCP, tcp_meta)

for _, class in ipairs { HTTP, TCP } do
    function class:receive(size) return await("receive", size) end
    function class:getline() return await("line") end
end

-- Numbers are formatted as Lua does, because the script computed `content-length` that way. The `nil` of a failed read
-- is an error, or the response would appear complete without that part.
local function text_of(value, at, name)
    local kind = type(value)
    -- The proxy writes an integer as Lua does, and faster.
    if kind == "string" or kind == "number" and number_type(value) == "integer" then return value end
    if kind == "number" then return tostring(value) end
    error(("bad argument #%d to '%s' (string expected, got %s)"):format(at, name, kind), 3)
end

function TCP:send(text) return await("send", text_of(text, 1, "send")) end

-- As in HAProxy these two do nothing once the response has already started.
function HTTP:set_status(status, reason)
    if not tonumber(status) then error("bad argument #1 to 'set_status' (number expected)", 2) end
    self.response.status, self.response.reason = status, reason
    return true
end

function HTTP:add_header(name, value)
    local response = self.response
    local count = #response
    response[count + 1], response[count + 2] = text_of(name, 1, "add_header"), text_of(value, 2, "add_header")
    return true
end

function HTTP:start_response()
    local response = self.response
    if response.begun then error("the response has already started", 2) end
    response.begun = true
    await("head", response.status, response.reason, unpack(response))
end

function HTTP:send(text)
    if not self.response.begun then error("call 'start_response' before 'send'", 2) end
    return await("send", text_of(text, 1, "send"))
end

-- A service in mode tcp gets no arguments.
function inner.begin.service(func, method, version, path, qs, length, headers)
    if not method then return func(tcp {}) end
    -- The list part of `response` has the names and values of the headers. The `nil`s reserve room for four.
    local response = { nil, nil, nil, nil, nil, nil, nil, nil, status = 200, reason = false, begun = false }
    return func(setmetatable({
        method = method, version = version, path = path, qs = qs, length = length, headers = headers, response = response,
    }, http_meta))
end

function inner.begin.command(func, ...) return func(tcp {}, ...) end
