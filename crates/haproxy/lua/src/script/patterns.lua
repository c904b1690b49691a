-- Makes `string.find` and related functions obey the script's time limit. Lua's own cannot be interrupted, so they
-- handle only inputs that are certain to be fast, and `inner.search` handles the rest.
local inner = ...
local raw = { find = string.find, match = string.match, gmatch = string.gmatch, gsub = string.gsub }
local type, error, select, tostring, tonumber = type, error, select, tostring, tonumber
local sub, byte, concat = string.sub, string.byte, table.concat
local search, longest = inner.search, inner.longest

-- For each pattern, the maximum subject length for Lua's own functions.
local known, count = {}, 0

-- Checks an argument that may not be a string: numbers are short, and other types are errors.
local function is_short(name, at, given)
    local kind = type(given)
    if kind == "number" or kind == "string" then return true end
    error(("bad argument #%d to '%s' (string expected, got %s)"):format(at, name, kind), 4)
end

local function is_fast(name, text, pattern)
    if type(text) ~= "string" or type(pattern) ~= "string" then
        local fast = is_short(name, 1, text) and is_short(name, 2, pattern)
        return fast
    end
    local limit = known[pattern]
    if not limit then
        if count == 1000 then known, count = {}, 0 end
        limit, count = longest(pattern), count + 1
        known[pattern] = limit
    end
    return #text <= limit
end

-- Unwraps the result of `search`: the start, end and captures of the first match.
local function found(level, ok, ...)
    if ok then return ... end
    error((...), level + 1)
end

-- The start position by Lua's rules. nil: it is beyond the end.
local function start_position(text, init)
    init = (init or 1) + 0
    if init < 0 then init = #text + init + 1 end
    if init < 1 then return 1 end
    return init <= #text + 1 and init or nil
end

local function anchor(pattern)
    if byte(pattern) == 94 then return sub(pattern, 2), true end
    return pattern, false
end

function string.find(text, pattern, init, plain)
    if is_fast("find", text, pattern) or plain or not raw.find(pattern, "[%^%$%*%+%?%.%(%[%%%-]") then
        return raw.find(text, pattern, init, plain)
    end
    local from = start_position(text, init)
    if not from then return nil end
    local rest, anchored = anchor(pattern)
    return found(1, search(text, rest, from, anchored))
end

-- The captures of a match, or the whole match if there are none.
local function groups(text, first, last, ...)
    if not first then return nil end
    if select("#", ...) == 0 then return sub(text, first, last) end
    return ...
end

function string.match(text, pattern, init)
    if is_fast("match", text, pattern) then return raw.match(text, pattern, init) end
    local from = start_position(text, init)
    if not from then return nil end
    local rest, anchored = anchor(pattern)
    return groups(text, found(2, search(text, rest, from, anchored)))
end

function string.gmatch(text, pattern)
    -- In `gmatch`, a leading `^` is a literal character.
    if type(pattern) == "string" and byte(pattern) == 94 then pattern = "%" .. pattern end
    if is_fast("gmatch", text, pattern) then return raw.gmatch(text, pattern) end
    local from, ended = 1, nil
    local function seen(first, last, ...)
        if not first then
            from = #text + 2
            return nil
        end
        from, ended = last + 1, last
        return groups(text, first, last, ...)
    end
    return function()
        if from > #text + 1 then return nil end
        return seen(found(2, search(text, pattern, from, false, ended)))
    end
end

-- The replacement for a match.
local function replacement(kind, new, whole, ...)
    local value
    if kind == "function" then
        if select("#", ...) == 0 then value = new(whole) else value = new(...) end
    elseif kind == "table" then
        local key = ...
        if select("#", ...) == 0 then key = whole end
        if key == false then error("unfinished capture", 4) end
        value = new[key]
    else
        local all, given = { ... }, select("#", ...)
        return (raw.gsub(new, "%%(.?)", function(what)
            if what == "%" then return "%" end
            if what == "0" or what == "1" and given == 0 then return whole end
            local number = tonumber(what)
            if not number then error("invalid use of '%' in replacement string", 6) end
            if number > given then error("invalid capture index %" .. what, 6) end
            if all[number] == false then error("unfinished capture", 6) end
            return tostring(all[number])
        end))
    end
    if not value then return whole end
    if type(value) ~= "string" and type(value) ~= "number" then
        error("invalid replacement value (a " .. type(value) .. ")", 4)
    end
    return value
end

function string.gsub(text, pattern, new, limit)
    local kind = type(new)
    if kind ~= "string" and kind ~= "number" and kind ~= "table" and kind ~= "function" then
        error("bad argument #3 to 'gsub' (string/function/table expected)", 2)
    end
    if is_fast("gsub", text, pattern) then return raw.gsub(text, pattern, new, limit) end
    local rest, anchored = anchor(pattern)
    local parts, number, from, ended = {}, 0, 1, nil
    limit = (limit or #text + 1) + 0
    -- Appends the replacement for a match. false: there is no match.
    local function take(first, last, ...)
        if not first then return false end
        number = number + 1
        parts[#parts + 1] = sub(text, from, first - 1)
        parts[#parts + 1] = replacement(kind, new, sub(text, first, last), ...)
        from, ended = last + 1, last
        return true
    end
    while number < limit and from <= #text + 1 do
        if not take(found(2, search(text, rest, from, anchored, ended, kind ~= "function"))) or anchored then break end
    end
    parts[#parts + 1] = sub(text, from)
    return concat(parts), number
end
