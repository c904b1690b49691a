-- The classes `AppletHTTP` and `AppletTCP`: services that answer in a server's place, and commands.
local inner = ...
local await = inner.await

local HTTP, http = inner.class("AppletHTTP")
local TCP, tcp = inner.class("AppletTCP")

for _, class in ipairs { HTTP, TCP } do
    inner.common(class)
    function class:receive(size) return await("receive", size) end
    function class:getline() return await("line") end
end

-- A number as Lua writes it: the script has taken `content-length` from that. The `nil` of a read that has failed is an
-- error, or the answer would look whole without that part.
local function text_of(value, at, name)
    local kind = type(value)
    if kind == "string" or kind == "number" then return tostring(value) end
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
    table.insert(self.response.headers, { text_of(name, 1, "add_header"), text_of(value, 2, "add_header") })
    return true
end

function HTTP:start_response()
    local response = self.response
    if response.begun then error("the response has already started", 2) end
    response.begun = true
    await("head", response.status, response.reason, response.headers)
end

function HTTP:send(text)
    if not self.response.begun then error("call 'start_response' before 'send'", 2) end
    return await("send", text_of(text, 1, "send"))
end

function inner.begin.service(func, mode, about)
    local applet = about or {}
    for name, part in pairs(inner.parts) do applet[name] = part end
    if mode == "tcp" then return func(tcp(applet)) end
    applet.response = { status = 200, headers = {} }
    return func(http(applet))
end

function inner.begin.command(func, ...)
    local applet = {}
    for name, part in pairs(inner.parts) do applet[name] = part end
    return func(tcp(applet), ...)
end
