-- The classes `Proxy`, `Server`, `Listener` and `CertCache`: the configured objects and their state.
local inner = ...
local call = inner.call

local Proxy, proxy = inner.class("Proxy")
local Server, server = inner.class("Server")
local Listener, listener = inner.class("Listener")

local StickTable, stick_table = inner.class("StickTable")

function StickTable:info() return call("table", "info", self.name) end
function StickTable:lookup(key) return call("table", "lookup", self.name, key) end
function StickTable:dump(filter) return call("table", "dump", self.name, filter) end

-- Indexes the objects of a list by name; with `flag`, only those that have it. `pairs` keeps their order, because
-- scripts take the first server that is up, and backups come last.
local function by_name(list, flag)
    local all, first, last, after = {}, nil, nil, {}
    for _, it in ipairs(list) do
        if not flag or it[flag] then
            if not all[it.name] then
                if last then after[last] = it.name else first = it.name end
                last = it.name
            end
            all[it.name] = it
        end
    end
    local function step(_, name)
        repeat
            if name then name = after[name] else name = first end
        until not name or all[name]
        return name, all[name]
    end
    return setmetatable(all, { __pairs = function() return step, all, nil end })
end

-- The list of proxies is cached, and fetched again after a reload.
local known

local function proxies()
    local list, generation = call("proxies", known and known.generation)
    if not list then return known end
    for _, one in ipairs(list) do
        for _, it in ipairs(one.servers) do server(it) end
        one.servers = by_name(one.servers)
        for name, it in pairs(one.listeners) do
            one.listeners[name] = listener(it)
        end
        one.stktable = one.has_table and stick_table { name = one.name } or nil
        proxy(one)
    end
    -- Other scripts may run before the table is complete, so it is published last.
    local new = {
        generation = generation,
        proxies = by_name(list), backends = by_name(list, "is_backend"), frontends = by_name(list, "is_frontend"),
    }
    known = new
    return new
end

setmetatable(core, { __index = function(_, name)
    if name == "proxies" or name == "backends" or name == "frontends" then return (proxies() or {})[name] end
end })

function Proxy:get_cap()
    if self.is_frontend then return self.is_backend and "proxy" or "frontend" end
    return "backend"
end
function Proxy:get_name() return self.name end
function Proxy:get_uuid() return self.uuid end
-- The proxy sends e-mail alerts itself, so scripts get no mailers.
function Proxy:get_mailers() return nil end
function Proxy:get_mode() return self.mode end
function Proxy:get_stats() return call("statistics", self.name, self.is_backend and 1 or 0) end
function Listener:get_stats() return call("statistics", self.proxy, 3, self.name) or {} end
function Server:get_stats() return call("statistics", self.proxy, 2, self.name) end
function Proxy:get_srv_act() return (self:get_stats() or {}).act or 0 end
function Proxy:get_srv_bck() return (self:get_stats() or {}).bck or 0 end

-- A script may keep a server after `del server`.
local function stats_of(self) return self:get_stats() or {} end

function Server:get_name() return self.name end
function Server:get_puid() return self.puid end
function Server:get_proxy() return proxies().backends[self.proxy] end
function Server:is_backup() return self.backup end
function Server:is_dynamic() return self.added end
function Server:get_cur_sess() return stats_of(self).scur or 0 end
function Server:get_pend_conn() return stats_of(self).qcur or 0 end

function Server:tracking()
    local backend = proxies().backends[self.tracked_proxy]
    return backend and backend.servers[self.tracked]
end

function Server:get_trackers()
    local all = {}
    for _, backend in pairs(proxies().backends) do
        for _, one in pairs(backend.servers) do
            if one.tracked_proxy == self.proxy and one.tracked == self.name then all[#all + 1] = one end
        end
    end
    return all
end

-- These methods run commands of the runtime API. Each returns an error message, or nothing.

local postponed = 0

local function command(...)
    if not inner.is_starting() then return call("order", ...) end
    -- Startup code has no coroutine, so its commands are deferred and run as the first tasks.
    local words = table.pack(...)
    postponed = postponed + 1
    table.insert(inner.tasks, postponed, function() call("order", table.unpack(words, 1, words.n)) end)
end

function Proxy:pause() return command("disable", "frontend", self.name) end
function Proxy:resume() return command("enable", "frontend", self.name) end
function Proxy:stop() return command("shutdown", "frontend", self.name) end
function Proxy:shut_bcksess()
    for _, one in pairs(self.servers) do
        if stats_of(one).bck == 1 then one:shut_sess() end
    end
end

local function id(self) return self.proxy .. "/" .. self.name end

function Server:get_weight() return stats_of(self).uweight end
function Server:get_maxconn() return stats_of(self).slim or 0 end
-- Always a string, with IPv6 addresses unbracketed: scripts build URLs from it, and parse those.
function Server:get_addr()
    return self.socket_path or (stats_of(self).addr or "<unknown>"):gsub("[%[%]]", "")
end
function Server:is_draining()
    local stats = stats_of(self)
    local drains = stats.uweight == 0 or (stats.status or ""):find("DRAIN", 1, true) ~= nil
    if call("has changed", "LuaDrainingIsBoolean") then return drains end
    return drains and 1 or 0
end
function Server:set_weight(weight) return command("set", "server", id(self), "weight", weight) end
function Server:set_maxconn(limit) return command("set", "maxconn", "server", id(self), limit) end
function Server:set_addr(address, port)
    if port then return command("set", "server", id(self), "addr", address, "port", tonumber(port) or port) end
    return command("set", "server", id(self), "addr", address)
end
function Server:shut_sess() return command("shutdown", "sessions", "server", id(self)) end

for _, state in ipairs { "drain", "maint", "ready" } do
    Server["set_" .. state] = function(self) return command("set", "server", id(self), "state", state) end
end
for _, part in ipairs { "check", "agent" } do
    local word = part == "check" and "health" or "agent"
    Server[part .. "_enable"] = function(self) return command("enable", word, id(self)) end
    Server[part .. "_disable"] = function(self) return command("disable", word, id(self)) end
    for name, health in pairs { up = "up", down = "down", nolb = "stopping" } do
        if part == "check" or name ~= "nolb" then
            Server[part .. "_force_" .. name] = function(self)
                return command("set", "server", id(self), word, health)
            end
        end
    end
end

CertCache = {}

-- Replaces a certificate, its key and its OCSP response: all of them, or none.
function CertCache.set(parts)
    local name = type(parts) == "table" and parts.filename
    if type(name) ~= "string" then error("'CertCache.set' needs a table with 'filename'", 2) end
    local function expect(wanted, response)
        if (response or ""):find(wanted) then return end
        command("abort", "ssl", "cert", name)
        error("'CertCache.set': " .. (response or "no response"), 3)
    end
    for _, part in ipairs { "crt", "key", "ocsp" } do
        if parts[part] then
            local file = part == "crt" and name or name .. "." .. part
            expect("^Transaction", call("order with payload", parts[part] .. "\n", "set", "ssl", "cert", file))
        end
    end
    expect("Success!$", command("commit", "ssl", "cert", name))
end
