-- Compares `patterns.lua` with the functions that it replaces. Returns the first difference.
local old = {}
for name, func in pairs(string) do old[name] = func end
load(patterns, "=patterns")(inner)
local new = { find = string.find, match = string.match, gmatch = string.gmatch, gsub = string.gsub }
for name, func in pairs(old) do string[name] = func end

local ITEMS = {
    "a", "b", ".", "%a", "%A", "%s", "%d", "%w", "%p", "%x", "%z", "%.", "%%", "[ab]", "[^a]", "[]]", "[^]a]", "[a-c]",
    "[%a_-]", "[%]]", "(", ")", "()", "%1", "%2", "%0", "%bab", "%b()", "%f[%a]", "%f[^a]", "%f", "%", "[", "]", "^", "$",
    "-", "\0", "\255", "[a-]", "[-a]", "%b", "[b-a]",
}
local QUANTIFIERS = { "", "", "", "*", "+", "-", "?" }
local TEXT = { "a", "b", "c", "A", "1", " ", ".", "(", ")", "\0", "\255", "]", "-", "%", "_", "^", "$" }
local NEW = {
    "x", "", "<%0>", "%1", "%2%1", "%%", "%", "%x", 7,
    { a = "z", b = false, [1] = "one" }, { a = {} },
    function(...) return select("#", ...) .. tostring((...)) end,
    function() end,
}

local function random_text(from, limit)
    local parts = {}
    for at = 1, math.random(0, limit) do parts[at] = from[math.random(#from)] end
    return table.concat(parts)
end

-- Serializes all results of a call, or its error message without the location.
local function outcome(func, ...)
    local all = table.pack(pcall(func, ...))
    if not all[1] then all[2] = tostring(all[2]):gsub("^[^ ]-:%d+: ", "") end
    for at = 1, all.n do all[at] = (math.type(all[at]) or type(all[at])) .. ":" .. tostring(all[at]) end
    return table.concat(all, "|")
end

local function each(gmatch)
    return function(text, pattern)
        local all = {}
        for one, two in gmatch(text, pattern) do
            all[#all + 1] = tostring(one) .. "," .. tostring(two)
        end
        return table.concat(all, ";")
    end
end

math.randomseed(5)
for _ = 1, 4000 do
    local parts = {}
    if math.random(6) == 1 then parts[1] = "^" end
    for _ = 1, math.random(0, 6) do
        parts[#parts + 1] = ITEMS[math.random(#ITEMS)] .. QUANTIFIERS[math.random(#QUANTIFIERS)]
    end
    local pattern, text = table.concat(parts), random_text(TEXT, 8)
    local init = math.random(3) == 1 and math.random(-10, 10) or nil
    local replace, limit = NEW[math.random(#NEW)], math.random(3) == 1 and math.random(-1, 3) or nil
    for name, args in pairs {
        find = { text, pattern, init }, match = { text, pattern, init }, gmatch = { text, pattern },
        gsub = { text, pattern, replace, limit },
    } do
        local one, two = old[name], new[name]
        if name == "gmatch" then one, two = each(one), each(two) end
        local expected, found = outcome(one, table.unpack(args, 1, 4)), outcome(two, table.unpack(args, 1, 4))
        if expected ~= found then
            return ("%s(%q, %q, %s, %s): %q, not %q"):format(
                name, text, pattern, tostring(args[3]), tostring(args[4]), found, expected)
        end
    end
end
return ""
