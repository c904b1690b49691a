-- The Lua 5.2 functions that distributions include in Lua 5.3 for compatibility.
local ALL = 0xffffffff

local function fold(start, join)
    return function(...)
        local count = select("#", ...)
        if count == 2 then
            local first, second = ...
            return join(first, second) & ALL
        end
        local result = start
        for index = 1, count do result = join(result, (select(index, ...))) end
        return result & ALL
    end
end

-- Returns the lowest bit of a field, and a mask of its width.
local function bits(field, width)
    width = width or 1
    if field < 0 then error("field cannot be negative", 3) end
    if width < 1 then error("width must be positive", 3) end
    if field + width > 32 then error("trying to access non-existent bits", 3) end
    return field, (1 << width) - 1
end

bit32 = {
    band = fold(ALL, function(a, b) return a & b end),
    bor = fold(0, function(a, b) return a | b end),
    bxor = fold(0, function(a, b) return a ~ b end),
    bnot = function(value) return ~value & ALL end,
    lshift = function(value, count) return (value & ALL) << count & ALL end,
    rshift = function(value, count) return (value & ALL) >> count & ALL end,
}

package.loaded.bit32 = bit32

function bit32.btest(...) return bit32.band(...) ~= 0 end

function bit32.arshift(value, count)
    value = value & ALL
    if count < 0 or value < 0x80000000 then return value >> count & ALL end
    return (value | ~ALL) >> math.min(count, 32) & ALL
end

function bit32.lrotate(value, count)
    value, count = value & ALL, count % 32
    return (value << count | value >> 32 - count) & ALL
end

function bit32.rrotate(value, count) return bit32.lrotate(value, -count) end

function bit32.extract(value, field, width)
    local first, mask = bits(field, width)
    return (value & ALL) >> first & mask
end

function bit32.replace(value, new, field, width)
    local first, mask = bits(field, width)
    return (value & ~(mask << first) | (new & mask) << first) & ALL
end

math.atan2 = math.atan
function math.pow(base, exponent) return base ^ exponent end
function math.log10(value) return math.log(value, 10) end
function math.ldexp(value, exponent) return value * 2.0 ^ exponent end
function math.cosh(value) return (math.exp(value) + math.exp(-value)) / 2 end
function math.sinh(value) return (math.exp(value) - math.exp(-value)) / 2 end
function math.tanh(value) return 1 - 2 / (math.exp(2 * value) + 1) end

function math.frexp(value)
    if value == 0 or value ~= value or math.abs(value) == math.huge then return value + 0.0, 0 end
    local exponent = math.floor(math.log(math.abs(value), 2)) + 1
    local part = value / 2.0 ^ (exponent - 1) / 2
    -- The logarithm is rounded.
    if math.abs(part) >= 1 then return part / 2, exponent + 1 end
    if math.abs(part) < 0.5 then return part * 2, exponent - 1 end
    return part, exponent
end
