-- The environment of scripts. Returns it, and the function that runs a script.
--
-- All scripts share one Lua state, so nothing that they can reach may be writable. `host` has the functions that are
-- written in Rust.

local host, libraries, reset_libraries = ...
local check_limits = host.check_limits
-- Runs a command for the current script. Returns an error as a table with the field `err`. It takes the
-- protocol, and then either nil and the arguments, or their number and a table of them.
local command
-- The version of the protocol in which the current script gets replies.
local protocol = 2
local select, type, xpcall = select, type, xpcall
local DIRECT_ARGUMENTS_MAX = 64

-- The incremental collector falls behind a script that creates large strings. This makes each cycle run to its end, so
-- that the garbage never exceeds the live data.
collectgarbage("setstepmul", 0)

local function refuse_write()
  error("Attempt to modify a readonly table", 2)
end

-- The fields behind each read-only table, which itself is empty.
local hidden = {}

local function read_only(fields)
  local proxy = setmetatable({}, { __index = fields, __newindex = refuse_write, __metatable = false })
  hidden[proxy] = fields
  return proxy
end

local function raise(text)
  error({ err = "ERR " .. text })
end

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = "7.0.0", REDIS_VERSION_NUM = 0x070000,
}

local function protected_call(...)
  local count = select("#", ...)
  if count > DIRECT_ARGUMENTS_MAX then
    return command(protocol, count, { ... })
  end
  return command(protocol, nil, ...)
end
redis.pcall = protected_call

function redis.call(...)
  local reply = protected_call(...)
  if type(reply) == "table" and reply.err then
    error(reply)
  end
  return reply
end

-- Without a protocol, `command` only checks the permission.
function redis.acl_check_cmd(...)
  local reply = command(nil, select("#", ...), { ... })
  if type(reply) == "table" then
    error(reply)
  end
  return reply == 1
end

function redis.setresp(version)
  version = tonumber(version)
  protocol = (version == 2 or version == 3) and version or raise("RESP version must be 2 or 3.")
end

function redis.status_reply(text)
  return type(text) == "string" and { ok = text } or { err = "ERR wrong number or type of arguments" }
end

-- The first word is the error code, unless it is the only word.
function redis.error_reply(text)
  if type(text) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  end
  text = host.match(text, "^%-?(.-)[\r\n]*$")
  return { err = host.find(text, " ", 1, true) and text or "ERR " .. text }
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then
    raise("wrong number of arguments")
  end
  return host.sha1hex(... or "")
end

function redis.log(level, ...)
  if select("#", ...) == 0 then
    raise("redis.log() requires two arguments or more.")
  end
  level = tonumber(level) or raise("First argument must be a number (log level).")
  if level < 0 or level > 3 then
    raise("Invalid debug level.")
  end
  local words = {}
  for _, word in pairs({ ... }) do
    words[#words + 1] = (type(word) == "string" or type(word) == "number") and word or nil
  end
  host.log(table.concat(words, " "))
end

-- All effects of a script are replicated, and nothing else is.
function redis.replicate_commands()
  return true
end

function redis.set_repl(targets)
  if targets ~= 0 and targets ~= 1 and targets ~= 2 and targets ~= 3 then
    raise("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

-- There is no debugger.
function redis.breakpoint()
  return false
end

function redis.debug() end

local globals = { redis = read_only(redis) }
local environment = read_only(globals)
globals._G = environment
for name, library in pairs(libraries) do
  globals[name] = read_only(library)
end
for _, name in ipairs({
  "_VERSION", "assert", "error", "gcinfo", "ipairs", "next", "pairs", "rawequal", "select", "tonumber", "tostring", "type",
}) do
  globals[name] = _G[name]
end

function globals.rawget(list, key)
  return rawget(hidden[list] or list, key)
end

for name, write in pairs({ rawset = rawset, setmetatable = setmetatable }) do
  globals[name] = function(list, ...)
    if hidden[list] then
      error("Attempt to modify a readonly table", 2)
    end
    return write(list, ...)
  end
end

local shared_metatable, string_metatable = read_only({}), read_only({ __index = globals.string })

function globals.getmetatable(value)
  if type(value) == "table" then
    return hidden[value] and shared_metatable or getmetatable(value)
  end
  return type(value) == "string" and string_metatable or nil
end

local uncounted_kib = 0

-- Filters the results of a protected call. A script cannot catch a limit, and gets other errors of the host as strings.
local function caught(is_ok, ...)
  if is_ok then
    return true, ...
  end
  check_limits()
  local failure = ...
  if failure == "not enough memory" then
    host.out_of_memory()
  elseif type(failure) == "userdata" then
    failure = host.message(failure) or failure
    -- Such an error has memory that Lua does not count.
    uncounted_kib = uncounted_kib + 4
    if uncounted_kib > collectgarbage("count") then
      uncounted_kib = 0
      collectgarbage()
    end
  end
  return false, failure
end

-- As in Redis, `pcall` returns the error of a command as a string.
local function with_error_text(is_ok, ...)
  if not is_ok and type((...)) == "table" and type(rawget(..., "err")) == "string" then
    return false, rawget(..., "err")
  end
  return is_ok, ...
end

function globals.pcall(...)
  return with_error_text(caught(pcall(...)))
end

local function handled(handler, is_ok, ...)
  if is_ok then
    return true, ...
  end
  return false, (select(2, caught(pcall(handler, ...))))
end

-- The handler runs after the stack has unwound. At the point of the error, the instruction hook can be disabled.
function globals.xpcall(body, handler)
  return handled(handler, caught(pcall(body)))
end

local coroutines = { create = coroutine.create, running = coroutine.running, status = coroutine.status }
coroutines.yield = coroutine.yield

function coroutines.resume(...)
  -- Each coroutine counts its instructions from 0, so a short one never calls the hook.
  check_limits()
  return caught(coroutine.resume(...))
end

local function rethrown(is_ok, ...)
  if not is_ok then
    error(..., 0)
  end
  return ...
end

function coroutines.wrap(body)
  local thread = coroutine.create(body)
  return function(...)
    return rethrown(coroutines.resume(thread, ...))
  end
end
globals.coroutine = read_only(coroutines)

function globals.loadstring(source, name)
  local is_ok, result = caught(pcall(host.compile, source, name or source, environment))
  if is_ok then
    return result
  end
  return nil, result
end

-- The collector's settings are shared, so they stay.
function globals.collectgarbage(option)
  if option == nil or option == "collect" or option == "count" then
    check_limits()
    return collectgarbage(option or "collect")
  end
  return option == "step" or 0
end

-- The C function overflows an integer for a huge range.
function globals.unpack(list, first, last)
  first, last = (first or 1) + 0, (last or #list) + 0
  if first <= last then
    if first < -2 ^ 29 or last > 2 ^ 29 then
      error("too many results to unpack", 2)
    end
    return unpack(list, first, last)
  end
end

setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

local failed_line

local function locate(failure)
  failed_line = select(2, pcall(host.line))
  return failure
end

-- Returns whether the script succeeded, its result or error, its protocol, and the line of the error.
local function run(script, keys, arguments, run_command)
  globals.KEYS, globals.ARGV, command, protocol, failed_line = keys, arguments, run_command, 2, nil
  reset_libraries()
  local is_ok, result = xpcall(script, locate)
  globals.KEYS, globals.ARGV, command = false, false, nil
  return is_ok, result, protocol, failed_line and tonumber(failed_line)
end

return environment, run
