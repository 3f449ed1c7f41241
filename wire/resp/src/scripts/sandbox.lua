-- What a script may use. It cannot load code, change what the next script sees, or outlive its time by catching the error.
local native = ...
local dispatch
local sealed = {}

local function seal(content)
  local proxy = setmetatable({}, {
    __index = content,
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
    __metatable = false,
  })
  sealed[proxy] = true
  return proxy
end

local function in_time(...)
  if native.is_late() then error("the script took too long", 0) end
  return ...
end

local function guarded(...) return in_time(pcall(...)) end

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
    if is_too_slow then error("pattern too complex", 2) end
    return in_time(plain(text, pattern, ...))
  end
end
-- These move every place between a position and the end, however empty the table is.
for name, count in pairs({ insert = 2, remove = 1 }) do
  local plain = table[name]
  table[name] = function(list, ...)
    if select("#", ...) < count then return plain(list, ...) end
    local at = tonumber((...)) or #list
    if not (math.abs(at) < 2 ^ 22 and #list < 2 ^ 22) then error("position out of bounds", 2) end
    return in_time(plain(list, ...))
  end
end
local rep = string.rep
string.rep = function(text, count) return text == "" and "" or rep(text, count) end
string.dump = nil
getmetatable("").__metatable = false

local redis = seal({
  pcall = function(...) return in_time(dispatch(...)) end,
  call = function(...)
    local reply = in_time(dispatch(...))
    if type(reply) == "table" and reply.err then error(reply, 0) end
    return reply
  end,
  error_reply = function(text) return { err = text } end,
  status_reply = function(text) return { ok = text } end,
  sha1hex = native.sha1,
  log = function() end, LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  replicate_commands = function() return true end,
})

local globals = {
  redis = redis, server = redis, string = seal(string), table = seal(table), math = seal(math),
  cjson = seal(native.cjson), cmsgpack = seal(native.cmsgpack), bit = seal(native.bit),
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs, rawequal = rawequal,
  rawget = rawget, select = select, setmetatable = setmetatable, tonumber = tonumber, tostring = tostring, type = type, unpack = unpack,
  pcall = guarded,
  xpcall = function(work, handler)
    local result = { guarded(work) }
    if result[1] then return unpack(result) end
    return false, handler(result[2])
  end,
  rawset = function(target, key, value)
    if sealed[target] then error("Attempt to modify a readonly table", 2) end
    return rawset(target, key, value)
  end,
}
setmetatable(globals, {
  __index = function(_, name) error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2) end,
})
local environment = seal(globals)
globals._G = environment

return environment, function(script, keys, arguments, call)
  globals.KEYS, globals.ARGV, dispatch = keys, arguments, call
  return pcall(script)
end
