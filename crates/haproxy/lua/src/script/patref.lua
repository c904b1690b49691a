-- The class `Patref`: a pattern list or map of the configuration.
local inner = ...
local call = inner.call

local Patref, patref, meta = inner.class("Patref")

-- The state of each object: `name`, `is_map`, and after `prepare` the `keys` and `values` of the pending version. It is
-- not in the object, whose fields are the list's entries.
local states = setmetatable({}, { __mode = "k" })

function core.get_patref(name)
    local is_map = call("patterns", "is map", name)
    local self = patref {}
    states[self] = { name = name, is_map = is_map }
    return self
end

-- The indexes of the pending entries with this key.
local function pending(state, key)
    local found = {}
    for index, known in ipairs(state.keys) do
        if known == tostring(key) then found[#found + 1] = index end
    end
    return found
end

function meta:__index(key)
    if Patref[key] then return Patref[key] end
    local state = states[self]
    if not state.keys then return call("patterns", "get", state.name, key) end
    local index = pending(state, key)[1]
    return index and (not state.is_map or state.values[index])
end

function meta:__pairs()
    local state, index = states[self], 0
    local keys, values = state.keys, state.values
    if not keys then keys, values = call("patterns", "entries", state.name) end
    return function()
        index = index + 1
        return keys[index], state.is_map and values[index] or nil
    end
end

function Patref:get_name() return states[self].name end
function Patref:is_map() return states[self].is_map end

function Patref:prepare() states[self].keys, states[self].values = {}, {} end
function Patref:giveup() states[self].keys, states[self].values = nil, nil end

function Patref:commit()
    local state = states[self]
    local keys, values = state.keys, state.values
    if not keys then return nil, "Nothing to do" end
    self:giveup()
    return call("patterns", "replace", state.name, keys, values)
end

function Patref:purge()
    if states[self].keys then self:prepare() end
    return call("patterns", "replace", states[self].name, {}, {})
end

function Patref:add(key, value)
    local state = states[self]
    local ok, why = call("patterns", state.keys and "check" or "append", state.name, key, value)
    if not ok then return nil, why end
    if state.keys then
        local index = #state.keys + 1
        state.keys[index], state.values[index] = tostring(key), tostring(value or "")
    end
    return true
end

function Patref:add_bulk(entries)
    for key, value in pairs(entries) do
        if not states[self].is_map then key, value = value, nil end
        local ok, why = self:add(key, value)
        if not ok then return nil, why end
    end
    return true
end

function Patref:del(key)
    local state = states[self]
    if not state.keys then return call("patterns", "delete", state.name, key) end
    local found = pending(state, key)
    for at = #found, 1, -1 do
        table.remove(state.keys, found[at])
        table.remove(state.values, found[at])
    end
    return #found > 0
end

function Patref:set(key, value, force)
    local state = states[self]
    local found = state.keys and pending(state, key)
    if found and #found == 0 or not found and not call("patterns", "get", state.name, key) then
        if force then return self:add(key, value) end
        return nil, "entry not found"
    end
    local ok, why = call("patterns", found and "check" or "update", state.name, key, value)
    if not ok then return nil, why end
    for _, index in ipairs(found or {}) do state.values[index] = tostring(value) end
    return true
end

function Patref:event_sub() error("there are no events for scripts", 2) end
