-- The classes `Socket` and `HTTPClient`.
local inner = ...
local call, await = inner.call, inner.await

local Socket, socket = inner.class("Socket")

function core.tcp() return socket { timeout = 0 } end

local function connect(self, address, port, tls)
    local retries = call("has changed", "LuaSocketRetries") and 3 or 0
    local id, more = await("connect", address, port, tls, self.timeout, retries)
    self.id = id
    if not id then return nil, more end
    -- A task that never closes its sockets must not exhaust the descriptors. Each looks small to the garbage collector,
    -- so force a collection step.
    if more >= 16 then collectgarbage("step", 256) end
    return 1
end

function Socket:connect(address, port) return connect(self, address, port, false) end
function Socket:connect_ssl(address, port) return connect(self, address, port, true) end

-- Returns nothing: in an action that ends with `return socket:close()`, a 1 would mean `act.STOP`.
function Socket:close()
    if self.id then await("disconnect", self.id) end
    self.id = nil
end

function Socket:settimeout(seconds) self.timeout = math.floor((seconds or 0) * 1000) return 1 end
function Socket:setoption() return 1 end

function Socket:getpeername()
    if self.id then return await("ends", self.id, true) end
end

function Socket:getsockname()
    if self.id then return await("ends", self.id, false) end
end

-- Returns the number of bytes sent, or -1. HAProxy does so too, contrary to its manual.
function Socket:send(text, from, to)
    return await("write", self.id, tostring(text):sub(from or 1, to or -1), self.timeout) or -1
end

-- `pattern` is `*l`, `*a`, or a number of bytes that includes the prefix.
function Socket:receive(pattern, prefix)
    if prefix and tonumber(pattern) then pattern = tonumber(pattern) - string.len(prefix) end
    local text = await("read", self.id, pattern or "*l", self.timeout)
    if not text then return nil, "connection closed." end
    return (prefix or "") .. text
end

-- HTTPClient --------------------------------------------------------------------------------------

local Client, client = inner.class("HTTPClient")

function core.httpclient() return client {} end

for _, method in ipairs { "get", "head", "put", "post", "delete" } do
    Client[method] = function(_, request)
        if type(request) ~= "table" or type(request.url) ~= "string" then
            error("a table with 'url' is needed", 2)
        end
        return await("http", method:upper(), request)
    end
end
