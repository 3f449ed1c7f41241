-- What a script may use. It cannot load code, change what the next script sees, or catch the error of a limit.
local native = ...
local dispatch, is_resp3
local sealed, hidden = {}, false

local function seal(content)
  local proxy = setmetatable({}, {
    __index = content,
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
    __metatable = hidden,
  })
  sealed[proxy] = true
  return proxy
end

hidden = seal({})

local function inspected(ok, ...)
  if not ok then native.inspect((...)) end
  return ok, ...
end

local function guarded(...) return inspected(pcall(...)) end

-- The budget is checked between instructions, and in a long script at each return. The wrappers below bound the library calls
-- that could run long in between.

-- Lua's matcher calls itself for each item of a pattern, and no clock stops it.
for _, name in ipairs({ "find", "match", "gmatch", "gfind", "gsub" }) do
  local plain = string[name]
  string[name] = function(text, pattern, ...)
    local len, pattern_len = #tostring(text), #tostring(pattern)
    local first = (name == "find" or name == "match") and tonumber((...)) or 1
    first = math.min(math.max(first < 0 and len + first or first - 1, 0), len)
    local is_too_slow
    if name == "find" and select(2, ...) then
      is_too_slow = len * pattern_len > 2 ^ 32
    else
      is_too_slow = pattern_len > 256 or not native.ends_soon(text, pattern, math.floor(first), name)
    end
    -- Each match walks the replacement, and an empty capture in it uses no memory that would end the call.
    if name == "gsub" and type((...)) == "string" and len * #(...) > 2 ^ 28 then
      is_too_slow = is_too_slow or len * select(2, plain((...), "%%", "")) > 2 ^ 27
    end
    if is_too_slow then native.abort("pattern too complex") end
    if len > 2 ^ 12 then native.inspect() end
    return plain(text, pattern, ...)
  end
end
-- These move every place between a position and the end, however empty the table is.
for name, count in pairs({ insert = 2, remove = 1 }) do
  local plain = table[name]
  table[name] = function(list, ...)
    if select("#", ...) < count then return plain(list, ...) end
    local at = tonumber((...)) or #list
    if not (math.abs(at) < 2 ^ 22 and #list < 2 ^ 22) then native.abort("position out of bounds") end
    return plain(list, ...)
  end
end
-- Without a Lua comparator nothing interrupts a sort. It is left alone only if it is short: the input is small, and shuffled because
-- quicksort is quadratic for some orders. Equal numbers and strings are indistinguishable, so the shuffle does not change the result.
local sort, random = table.sort, native.seed + 1
local function less(a, b) return a < b end
table.sort = function(list, compare)
  local kind = compare == nil and type(list) == "table" and type(rawget(list, 1))
  if kind ~= "number" and kind ~= "string" then return sort(list, compare) end
  local len, bytes = #list, 0
  if len > 2 ^ 18 or getmetatable(list) then return sort(list, less) end
  for at = 1, len do
    random = random * 48271 % 2147483647
    local item, other = list[at], random % at + 1
    list[at], list[other] = list[other], item
    if kind == "string" and type(item) == kind then bytes = bytes + #item end
  end
  return sort(list, bytes > 2 ^ 23 and less or nil)
end
local rep = string.rep
string.rep = function(text, count) return text == "" and "" or rep(text, count) end
string.dump = nil
getmetatable("").__metatable = false

local redis = seal({
  pcall = function(...) return dispatch(is_resp3, ...) end,
  call = function(...)
    local reply = dispatch(is_resp3, ...)
    if type(reply) == "table" and reply.err then error(reply, 0) end
    return reply
  end,
  error_reply = function(text) return { err = text == "" and "ERR" or text } end,
  status_reply = function(text) return { ok = text } end,
  sha1hex = function(...)
    if select("#", ...) ~= 1 then error("wrong number of arguments", 2) end
    return native.sha1(...)
  end,
  log = function() end, LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  setresp = function(version)
    if version ~= 2 and version ~= 3 then error("RESP version must be 2 or 3.", 2) end
    is_resp3 = version == 3
  end,
  REDIS_VERSION = "7.4.0", REDIS_VERSION_NUM = 0x070400,
  replicate_commands = function() return true end,
})

native.bit.bswap = function(number)
  local bit = native.bit
  return bit.bor(bit.band(bit.rol(number, 8), 0x00FF00FF), bit.band(bit.ror(number, 8), 0xFF00FF00))
end
native.bit.tohex = function(number, digits)
  digits = digits or 8
  local text = string.format(digits < 0 and "%08X" or "%08x", native.bit.tobit(number) % 2 ^ 32)
  return text:sub(9 - math.min(math.abs(digits), 8))
end
native.cmsgpack.unpack_one = function(text, offset) return native.cmsgpack.unpack_limit(text, 1, offset) end

local globals = {
  redis = redis, server = redis, string = seal(string), table = seal(table), math = seal(math),
  cjson = seal(native.cjson), cmsgpack = seal(native.cmsgpack), bit = seal(native.bit), struct = seal(native.struct),
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs, rawequal = rawequal,
  rawget = rawget, select = select, tonumber = tonumber, tostring = tostring, type = type, unpack = unpack,
  pcall = guarded,
  xpcall = function(work, handler)
    local result = { guarded(work) }
    if result[1] then return unpack(result) end
    return false, handler(result[2])
  end,
  setmetatable = function(target, metatable)
    if sealed[target] then error("Attempt to modify a readonly table", 2) end
    return setmetatable(target, metatable)
  end,
  rawset = function(target, key, value)
    if sealed[target] then error("Attempt to modify a readonly table", 2) end
    return rawset(target, key, value)
  end,
}
setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
local environment = seal(globals)
globals._G = environment

return environment, function(script, keys, arguments, call)
  globals.KEYS, globals.ARGV, dispatch, is_resp3 = keys, arguments, call, false
  local ok, result = guarded(script)
  return ok, result, is_resp3
end
