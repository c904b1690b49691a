-- Replaces the C parts of the two common JSON modules: `cjson`, and the decoder of lua-json, which needs `lpeg`. The
-- rest of lua-json is Lua and runs unchanged. No pattern here backtracks, so Lua's own functions are safe.
local inner = ...
local find, match, gsub, sub, format = string.find, string.match, string.gsub, string.sub, string.format
local type, next, rawget, select, tonumber, error, pcall = type, next, rawget, select, tonumber, error, inner.pcall
local concat, unpack, character, lower = table.concat, table.unpack, utf8.char, string.lower

local MAX_DEPTH = 1000
-- The memory limit for encoding: a small table can contain another table many times.
local MEMORY = 64 << 20
-- Decoding a longer text yields to other scripts, because each MiB may take most of a second.
local LONG = 256 << 10

local function fail(...) error(format(...), 0) end

local function unsupported(what)
    error("'" .. what .. "' " .. inner.only_in_c .. ", and it is not built in", 3)
end

local MARKS = {
    ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END", [":"] = "T_COLON",
    [","] = "T_COMMA", [""] = "T_END",
}
local WORDS = { t = "true", f = "false", n = "null" }
local UNESCAPED = { b = "\b", f = "\f", n = "\n", r = "\r", t = "\t", ['"'] = '"', ["\\"] = "\\", ["/"] = "/" }
local ESCAPED = { ["\127"] = "\\u007f" }
for code = 0, 31 do ESCAPED[character(code)] = format("\\u%04x", code) end
for letter, unescaped in next, UNESCAPED do ESCAPED[unescaped] = "\\" .. letter end

local function code_unit(text, at) return tonumber(match(text, "^\\u(%x%x%x%x)", at) or "", 16) end

-- Returns the string that starts here and the position after it; or nil, the error's position and its message.
local function read_string(text, at, dialect)
    local parts
    while true do
        local plain, stop, mark = match(text, '^([^"\\\0]*)()(.?)', at)
        if mark == '"' and not parts then return plain, stop + 1 end
        parts = parts or {}
        parts[#parts + 1] = plain
        if mark == '"' then return concat(parts), stop + 1 end
        if mark ~= "\\" then return nil, stop, "unexpected end of string" end
        local letter = sub(text, stop + 1, stop + 1)
        if letter == "u" then
            local code = code_unit(text, stop)
            at = stop + 6
            if code and code >> 11 == 0x1b and dialect.joins_surrogates then
                local low = code < 0xdc00 and code_unit(text, at)
                code, at = low and low >> 10 == 0x37 and 0x10000 + ((code & 0x3ff) << 10 | low & 0x3ff), at + 6
            end
            if not code then return nil, stop, "invalid unicode escape code" end
            parts[#parts + 1] = character(code)
        elseif UNESCAPED[letter] then
            parts[#parts + 1], at = UNESCAPED[letter], stop + 2
        else
            return nil, stop, "invalid escape code"
        end
    end
end

-- Returns a JSON number and the position after it. Whole numbers are integers.
local function exact_number(text, at)
    local stop = match(text, "^%-?[1-9]%d*()", at) or match(text, "^%-?0()", at)
    if not stop then return nil end
    stop = match(text, "^%.%d+()", stop) or stop
    stop = match(text, "^[eE][+-]?%d+()", stop) or stop
    return tonumber(sub(text, at, stop - 1)), stop
end

-- Like `exact_number`, for anything that C parses as a number. The result is always a float.
local function float(text, at)
    local sign, from = match(text, "^([+-]?)()", at)
    local stop, power = match(text, "^0[xX]%f[%x.]%x*%.?%x*()", from), "p"
    if not stop then stop, power = match(text, "^%d*%.?%d*()", from), "e" end
    local last = match(text, power == "e" and "^[eE][+-]?%d+()" or "^[pP][+-]?%d+()", stop)
    local value = tonumber(last and sub(text, at, last - 1) or sub(text, at, stop - 1) .. power .. "0")
    if value then return value, last or stop end
    local word = lower(sub(text, from, from + 7))
    if find(word, "^nan") then return 0 / 0, from + 3 end
    if find(word, "^inf") then return (sign == "-" and -1 or 1) / 0, from + (word == "infinity" and 8 or 3) end
end

-- Like `float`, but rejects the forms that `decode_invalid_numbers` allows. The third result is the error.
local function valid_float(text, at)
    if not find(text, "^[%d-]", at) then return nil, nil, "invalid token" end
    if find(text, "^%-?0[xX%d]", at) or find(text, "^%-%a", at) then return nil, nil, "invalid number" end
    return float(text, at)
end

local function decode(text, dialect)
    -- The last token read: its type, value and start, and the position after it.
    local kind, value, from, at = nil, nil, 1, 1
    local function advance()
        local first
        from, first = match(text, "^[ \t\r\n]*()(.?)", at)
        kind, at = MARKS[first], from + 1
        if kind then return end
        local word = WORDS[first]
        if first == '"' then
            value, at, kind = read_string(text, at, dialect)
            if value then kind = "T_STRING" else from = at end
        elseif word and sub(text, from, from + #word - 1) == word then
            at = from + #word
            if first == "n" then kind, value = "T_NULL", dialect.null else kind, value = "T_BOOLEAN", first == "t" end
        else
            if first ~= "." then value, at, kind = dialect.number(text, from) else value = nil end
            kind = value and "T_NUMBER" or kind or find(first, "[+-]") and "invalid number" or "invalid token"
        end
    end
    local function refuse(...)
        fail("%s at character %d%s", format(...), from, dialect.hint or "")
    end
    local function expect(is_expected, what)
        if not is_expected then refuse("Expected %s but found %s", what, kind) end
    end
    local function read(depth)
        local is_array = kind == "T_ARR_BEGIN"
        if not is_array and kind ~= "T_OBJ_BEGIN" then
            expect(kind == "T_STRING" or kind == "T_NUMBER" or kind == "T_BOOLEAN" or kind == "T_NULL", "value")
            return value
        end
        if depth > dialect.max_depth then refuse("Found too many nested data structures (%d)", depth) end
        local all, count, close = {}, 0, is_array and "T_ARR_END" or "T_OBJ_END"
        advance()
        while kind ~= close do
            if count > 0 then
                expect(kind == "T_COMMA", is_array and "comma or array end" or "comma or object end")
                advance()
            end
            count = count + 1
            local key = count
            if not is_array then
                expect(kind == "T_STRING", "object key string")
                key = value
                advance()
                expect(kind == "T_COLON", "colon")
                advance()
            end
            all[key] = read(depth + 1)
            advance()
        end
        if is_array and dialect.mark then dialect.mark(all, count) end
        return all
    end
    advance()
    local all = read(1)
    advance()
    expect(kind == "T_END", "the end")
    return all
end

-- The length of a table as an array, including gaps. 0: it is an object.
local function length(all, converts, ratio, safe)
    local last, count = 0, 0
    for key in next, all do
        if type(key) ~= "number" or key < 1 or key >= 1 << 31 or key % 1 ~= 0 then return 0 end
        last, count = key > last and key or last, count + 1
    end
    if ratio == 0 or last <= safe or last <= ratio * count then return last end
    return converts and 0 or fail("Cannot serialise table: excessively sparse array")
end

local function scalar(value, settings)
    local kind = type(value)
    if kind == "string" then return '"' .. gsub(value, '[\0-\31"\\/\127]', ESCAPED) .. '"' end
    if kind == "boolean" then return value and "true" or "false" end
    if value == nil or value == inner.null then return "null" end
    if kind ~= "number" then fail("Cannot serialise %s: type not supported", kind) end
    if value - value ~= 0 then
        local allowed = settings.encode_invalid_numbers[1]
        if not allowed then fail("Cannot serialise number: must not be NaN or Inf") end
        if allowed == "null" then return allowed end
        if value ~= value then return "nan" end
    end
    return format("%." .. settings.encode_number_precision[1] .. "g", value)
end

local function encode(whole, settings)
    local parts, size = {}, 0
    local function put(part)
        parts[#parts + 1], size = part, size + #part + 32
        if size > MEMORY then fail("Cannot serialise: so long a text is not supported") end
    end
    local function write(value, depth)
        if type(value) ~= "table" then return put(scalar(value, settings)) end
        if depth > settings.encode_max_depth[1] then fail("Cannot serialise, excessive nesting (%d)", depth) end
        local last, before = length(value, unpack(settings.encode_sparse_array)), "{"
        for index = 1, last do
            put(index == 1 and "[" or ",")
            write(rawget(value, index), depth + 1)
        end
        if last > 0 then return put("]") end
        for key, element in next, value do
            local kind = type(key)
            if kind ~= "string" and kind ~= "number" then
                fail("Cannot serialise %s: table key must be a number or string", kind)
            end
            put(before .. scalar(kind == "number" and scalar(key, settings) or key) .. ":")
            write(element, depth + 1)
            before = ","
        end
        put(before == "{" and "{}" or "}")
    end
    write(whole, 1)
    return concat(parts)
end

local function decode_cjson(text, settings)
    if type(text) == "number" then text = text .. "" end
    if type(text) ~= "string" then fail("bad argument #1 to 'decode' (string expected, got %s)", type(text)) end
    if #text > 1 and find(sub(text, 1, 2), "\0", 1, true) then fail("JSON parser does not support UTF-16 or UTF-32") end
    return decode(match(text, "^[^\0]*"), {
        null = inner.null, joins_surrogates = true, max_depth = settings.decode_max_depth[1],
        number = settings.decode_invalid_numbers[1] and float or valid_float,
    })
end

-- Parsers for the arguments of settings. They return nil for an invalid argument.
local function switch(given)
    if type(given) == "boolean" then return given end
    if given == "on" or given == "off" then return given == "on" end
end

local function switch_or_null(given) return given == "null" and given or switch(given) end

local function range(min, max)
    return function(given)
        local number = math.tointeger(tonumber(given) or 0.5)
        return number and number >= min and number <= (max or 0x7fffffff) and number or nil
    end
end

-- The argument parsers and default values of each setting.
local SETTINGS = {
    encode_sparse_array = { switch, range(0), range(0), defaults = { false, 2, 10 } },
    encode_max_depth = { range(1), defaults = { MAX_DEPTH } },
    decode_max_depth = { range(1), defaults = { MAX_DEPTH } },
    encode_number_precision = { range(1, 14), defaults = { 14 } },
    encode_keep_buffer = { switch, defaults = { true } },
    encode_invalid_numbers = { switch_or_null, defaults = { false } },
    decode_invalid_numbers = { switch, defaults = { true } },
}

-- `failed` gets the message of an error.
local function cjson(failed)
    local module = { null = inner.null, _NAME = "cjson", _VERSION = "2.1.0", new = function() return cjson(failed) end }
    local settings = {}
    for name, readers in next, SETTINGS do
        local values = { unpack(readers.defaults) }
        settings[name] = values
        module[name] = function(...)
            for index, given in next, { ... } do
                local value = (readers[index] or function() end)(given)
                if value == nil then error(format("bad argument #%d to '%s'", index, name), 2) end
                values[index] = value
            end
            return unpack(values)
        end
    end
    for name, func in next, { encode = encode, decode = decode_cjson } do
        module[name] = function(...)
            if select("#", ...) ~= 1 then error("bad argument #1 to '" .. name .. "' (expected 1 argument)", 2) end
            -- As in C, no other script runs meanwhile: it might change the table that is being encoded.
            local nesting = func == decode_cjson and type(...) == "string" and #... > LONG and 0 or 1
            inner.nest(nesting)
            local ok, result = pcall(func, ..., settings)
            inner.nest(-nesting)
            if inner.expired() then
                -- The message names the cause, because the C module might have finished in time.
                inner.blame_json()
                error("execution timeout", 0)
            end
            if ok then return result end
            return failed(result)
        end
    end
    return module
end

-- The loaders, by the names of their modules.
inner.built_in = {
    cjson = function() return cjson(function(why) error(why, 2) end) end,
    ["cjson.safe"] = function() return cjson(function(why) return nil, why end) end,
}

inner.built_in["json.decode"] = function()
    local util, module = require "json.util", { simple = {} }
    local function mark(array, count)
        if #util.InitArray(array) ~= count then array.n = count end
    end
    function module.decode(text, options)
        if options and (options ~= module.simple or next(options)) then unsupported("json.decode with options") end
        if type(text) == "number" then text = text .. "" end
        if not find(text, "%S") then return nil end
        return decode(text, {
            null = not options and util.null or nil, number = exact_number, mark = mark, hint = " (what lua-json takes beyond JSON is not supported)",
            max_depth = MAX_DEPTH,
        })
    end
    return setmetatable(module, {
        __call = function(_, ...) return module.decode(...) end,
        __index = function(_, name)
            if name == "strict" or name == "getDecoder" or name == "util" then unsupported("json.decode." .. name) end
        end,
    })
end
