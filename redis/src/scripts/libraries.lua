-- The libraries that scripts can use, other than `redis`. Returns them, and a function that resets their settings.
--
-- The instruction hook cannot interrupt a C function, so those whose running time is not bounded by the memory limit
-- are replaced. `host` has the functions that are written in Rust.

local host = ...
local concat, sort, sub, floor = table.concat, table.sort, string.sub, math.floor
local next_match = host.next_match

-- These changes also apply to method calls on strings.
string.dump = nil
string.rep, string.find, string.match = host.rep, host.find, host.match

function string.gmatch(text, pattern)
  local offset = 0
  local function advance(first, last, ...)
    if first then
      offset = last >= first and last or first
      return ...
    end
  end
  return function()
    return advance(next_match(text, pattern, offset, false))
  end
end
string.gfind = string.gmatch

function string.gsub(text, pattern, replacement, count_max)
  local kind = type(replacement)
  if kind ~= "function" and kind ~= "table" then
    return host.replace(text, pattern, replacement, count_max)
  end
  local is_anchored, parts, count, copied, offset = sub(pattern, 1, 1) == "^", {}, 0, 0, 0
  count_max = floor(count_max or math.huge)
  if is_anchored then
    pattern, count_max = sub(pattern, 2), math.min(count_max, 1)
  end
  local function replace(first, last, ...)
    if not first then
      return false
    end
    local value
    if kind == "table" then
      value = replacement[(...)]
    else
      value = replacement(...)
    end
    if value then
      if type(value) ~= "string" and type(value) ~= "number" then
        error("invalid replacement value (a " .. type(value) .. ")", 3)
      end
      parts[#parts + 1] = sub(text, copied + 1, first - 1)
      parts[#parts + 1] = value
      copied = last
    end
    count, offset = count + 1, last >= first and last or first
    return true
  end
  while count < count_max and replace(next_match(text, pattern, offset, is_anchored)) do
  end
  parts[#parts + 1] = sub(text, copied + 1)
  return concat(parts), count
end

-- The length of a sparse table can exceed its memory by far, so long loops over the length must be in Lua. The C
-- functions would also write to a read-only table, whose length is 0.
local NATIVE_LENGTH_MAX, insert, remove = 2 ^ 20, table.insert, table.remove
local tables = { getn = table.getn, maxn = table.maxn }

function tables.concat(...)
  local text = concat(...)
  host.check_limits()
  return text
end

function tables.insert(list, ...)
  local position, value = ...
  if select("#", ...) == 1 then
    position, value = #list + 1, position
  elseif position + 0 >= 1 and position + 0 <= #list and #list <= NATIVE_LENGTH_MAX then
    return insert(list, position, value)
  end
  for index = #list, position, -1 do
    list[index + 1] = list[index]
  end
  list[position + 0] = value
end

function tables.remove(list, position)
  local last = #list
  position = (position or last) + 0
  if not (position >= 1 and position <= last) then
    return
  elseif last <= NATIVE_LENGTH_MAX then
    return remove(list, position)
  end
  local value = list[position]
  for index = position, last - 1 do
    list[index] = list[index + 1]
  end
  list[last] = nil
  return value
end

function tables.sort(list, is_less)
  sort(list, function(one, other)
    if is_less then
      return (is_less(one, other))
    end
    return one < other
  end)
end

for name, iterate in pairs({ foreach = pairs, foreachi = ipairs }) do
  tables[name] = function(list, visit)
    for key, value in iterate(list) do
      local result = visit(key, value)
      if result ~= nil then
        return result
      end
    end
  end
end

-- Each node has its own random sequence. A seed applies until its script ends.
local random_state, unseeded_state = host.seed, nil

function math.randomseed(seed)
  unseeded_state = unseeded_state or random_state
  random_state = math.modf(seed) % 2 ^ 32 * 2 ^ 16 + 0x330e
end

function math.random(low, high)
  random_state = host.next_random(random_state)
  local fraction = floor(random_state / 2 ^ 17) % (2 ^ 31 - 1) / (2 ^ 31 - 1)
  if not low then
    return fraction
  elseif not high then
    low, high = 1, low
  end
  low, high = math.modf(low), math.modf(high)
  if low > high then
    error("bad argument to 'random' (interval is empty)", 2)
  end
  return floor(fraction * (high - low + 1)) + low
end

local bit = {}
for _, name in ipairs({ "tobit", "tohex", "bnot", "bswap", "lshift", "rshift", "arshift", "rol", "ror" }) do
  bit[name] = host[name]
end
for name, neutral in pairs({ band = -1, bor = 0, bxor = 0 }) do
  local combine = host[name]
  bit[name] = function(...)
    local count = select("#", ...)
    if count == 2 then
      return combine(...)
    end
    local result, operands = combine(neutral, (...)), { ... }
    for index = 2, count do
      result = combine(result, operands[index])
    end
    return result
  end
end

local struct = { size = host.struct_size }

function struct.pack(format, ...)
  return host.struct_pack(format, { ... })
end

function struct.unpack(format, data, position)
  local values, count = host.struct_unpack(format, data, position)
  return unpack(values, 1, count)
end

local cmsgpack = {}

function cmsgpack.pack(...)
  return host.msgpack_pack({ ... }, select("#", ...))
end

function cmsgpack.unpack(data)
  local values, count = host.msgpack_unpack(data)
  return unpack(values, 1, count)
end

function cmsgpack.unpack_limit(data, limit, offset)
  if limit + 0 == 0 and (offset or 0) + 0 == 0 then
    return cmsgpack.unpack(data)
  end
  local values, count, next_offset = host.msgpack_unpack(data, limit, offset)
  return next_offset, unpack(values, 1, count)
end

function cmsgpack.unpack_one(data, offset)
  return cmsgpack.unpack_limit(data, 1, offset)
end

local cjson = { null = host.null }
-- The settings that the running script has changed, as numbers. `json.rs` reads them.
local settings

function cjson.encode(value)
  return host.json_encode(value, settings)
end

function cjson.decode(text)
  return host.json_decode(text, settings)
end

local function integer_setting(name, default, min, max)
  return function(value)
    settings = settings or {}
    if value ~= nil then
      value = floor(value)
      if not (value >= min and value <= max) then
        error("expected integer between " .. min .. " and " .. max, 2)
      end
      settings[name] = value
    end
    return settings[name] or default
  end
end

local SWITCH_NUMBERS = { [false] = 0, off = 0, [true] = 1, on = 1, null = 2 }
local SWITCH_VALUES = { [0] = false, true, "null" }

local function switch_setting(name, default, max)
  local setting = integer_setting(name, default, 0, max)
  return function(value)
    if value ~= nil and not SWITCH_NUMBERS[value] then
      error("invalid option '" .. tostring(value) .. "'", 2)
    end
    return SWITCH_VALUES[setting(SWITCH_NUMBERS[value])]
  end
end

local INT_MAX = 2 ^ 31 - 1
cjson.encode_max_depth = integer_setting("encode_max_depth", 1000, 1, INT_MAX)
cjson.decode_max_depth = integer_setting("decode_max_depth", 1000, 1, INT_MAX)
cjson.encode_number_precision = integer_setting("encode_number_precision", 14, 1, 14)
cjson.encode_keep_buffer = switch_setting("encode_keep_buffer", 1, 1)
cjson.encode_invalid_numbers = switch_setting("encode_invalid_numbers", 0, 2)
cjson.decode_invalid_numbers = switch_setting("decode_invalid_numbers", 1, 1)
local sparse_convert = switch_setting("sparse_convert", 0, 1)
local sparse_ratio = integer_setting("sparse_ratio", 2, 0, INT_MAX)
local sparse_safe = integer_setting("sparse_safe", 10, 0, INT_MAX)

function cjson.encode_sparse_array(convert, ratio, safe)
  return sparse_convert(convert), sparse_ratio(ratio), sparse_safe(safe)
end

local function reset()
  random_state, unseeded_state, settings = unseeded_state or random_state, nil, nil
end

return { bit = bit, cjson = cjson, cmsgpack = cmsgpack, math = math, string = string, struct = struct, table = tables },
  reset
