-- Builds the globals of scripts. Runs once for each Lua state.
--
-- One state runs many scripts, so no script may change anything that outlives it. Scripts see the
-- globals and the libraries through read-only proxies, which rawset and table.insert also respect.
-- Functions that could reach behind a proxy are left out: getfenv, setfenv, newproxy and debug.
--
-- The hook that enforces the limits only runs between Lua instructions. C functions that can loop
-- for long without executing one are therefore replaced by loops in Lua.

local host, libraries = ...

local error, getmetatable, next, pairs, pcall = error, getmetatable, next, pairs, pcall
local rawget, rawset, select, setmetatable = rawget, rawset, select, setmetatable
local tonumber, tostring, type, unpack, xpcall = tonumber, tostring, type, unpack, xpcall
local format, sub, modf, sort = string.format, string.sub, math.modf, table.sort
local create, resume = coroutine.create, coroutine.resume
local caught, fail, concat = host.caught, host.fail, libraries.table.concat

-- The most results that fit on the stack of one call.
local RESULTS_MAX = 7999
-- The largest table index that Lua's C functions handle without overflow.
local INDEX_MAX = 2 ^ 31 - 1
-- How often xpcall calls a handler that keeps failing. Lua gives up at about the same count.
local HANDLER_CALLS_MAX = 200

-- Maps each proxy to the table behind it.
local shown = {}

local function refuse()
  error("Attempt to modify a readonly table", 0)
end

local function refuse_field()
  error("Attempt to modify a readonly table", 2)
end

-- The value that getmetatable returns for a proxy.
local sealed = setmetatable({}, { __newindex = refuse_field, __metatable = false })
shown[sealed] = {}

local function protect(contents)
  local proxy = {}
  shown[proxy] = contents
  return setmetatable(proxy, { __index = contents, __newindex = refuse_field, __metatable = sealed })
end

-- Adds the functions of a library that are written in Rust.
local function library(name, contents)
  contents = contents or {}
  for each, run in next, libraries[name] or {} do contents[each] = run end
  return contents
end

local function copy(contents)
  local copied = {}
  for name, value in next, contents do copied[name] = value end
  return copied
end

-- Raises Lua's error for an argument of the wrong type.
local function mistyped(name, at, expected, value)
  fail(format("bad argument #%d to '%s' (%s expected, got %s)", at, name, expected, type(value)))
end

-- Converts an argument to a table index.
local function index(name, at, value)
  local number = tonumber(value) or mistyped(name, at, "number", value)
  if not (number >= -INDEX_MAX and number <= INDEX_MAX) then
    fail(format("bad argument #%d to '%s' (position out of bounds)", at, name))
  end
  return number % 1 == 0 and number or (modf(number))
end

local function next_shown(list, name)
  return next(shown[list] or list, name)
end

local globals = {
  _VERSION = _VERSION,
  assert = assert,
  error = error,
  getmetatable = getmetatable,
  ipairs = ipairs,
  next = next_shown,
  rawequal = rawequal,
  select = select,
  tonumber = tonumber,
  tostring = tostring,
  type = type,
}

function globals.pairs(list)
  if shown[list] then return next_shown, list, nil end
  if type(list) ~= "table" then mistyped("pairs", 1, "table", list) end
  return pairs(list)
end

-- As in Redis, pcall returns an error reply as its text.
local function after_pcall(succeeded, ...)
  if succeeded then return true, ... end
  local why = caught((...))
  if type(why) == "table" and type(rawget(why, "err")) == "string" then why = why.err end
  return false, why
end

function globals.pcall(...)
  return after_pcall(pcall(...))
end

-- The handler runs after the stack has been unwound. Lua's own xpcall would run it before, when the
-- hook may be off. Without the debug library, a handler has no use for the stack.
local function after_xpcall(handler, succeeded, ...)
  if succeeded then return true, ... end
  local why = ...
  for _ = 1, HANDLER_CALLS_MAX do
    succeeded, why = pcall(handler, caught(why))
    if succeeded then return false, why end
  end
  caught(why)
  return false, "error in error handling"
end

function globals.xpcall(run, handler)
  return after_xpcall(handler, pcall(run))
end

function globals.rawget(list, name)
  return rawget(shown[list] or list, name)
end

function globals.rawset(list, name, value)
  if shown[list] then refuse() end
  return rawset(list, name, value)
end

function globals.setmetatable(list, ...)
  if type(list) ~= "table" then mistyped("setmetatable", 1, "table", list) end
  if shown[list] then refuse() end
  return setmetatable(list, ...)
end

function globals.unpack(list, ...)
  local from, to = ...
  if type(list) ~= "table" then mistyped("unpack", 1, "table", list) end
  local first = from == nil and 1 or tonumber(from) or mistyped("unpack", 2, "number", from)
  local last = to == nil and #list or tonumber(to) or mistyped("unpack", 3, "number", to)
  if first - last >= 1 then return end
  if not (last - first < RESULTS_MAX and first >= -INDEX_MAX - 1 and last <= INDEX_MAX) then
    error("too many results to unpack", 2)
  end
  -- Passing first and last would take stack slots that the results need.
  return unpack(list, ...)
end

function globals.collectgarbage(option)
  if option == "count" then return host.kilobytes() end
  if option == nil or option == "collect" then host.collect() end
  return 0
end

globals.gcinfo = host.kilobytes

local everything = protect(globals)
globals._G = everything
setmetatable(globals, {
  __index = function(_, name)
    error(format("Script attempted to access nonexistent global variable '%s'", tostring(name)), 2)
  end,
})

function globals.loadstring(text, name)
  if type(text) ~= "string" and type(text) ~= "number" then
    mistyped("loadstring", 1, "string", text)
  end
  if name ~= nil and type(name) ~= "string" and type(name) ~= "number" then
    mistyped("loadstring", 2, "string", name)
  end
  return host.compile(text, name or text, everything)
end

function globals.load(reader, name)
  if type(reader) ~= "function" then mistyped("load", 1, "function", reader) end
  local parts = {}
  while true do
    local succeeded, part = pcall(reader)
    if not succeeded then return nil, caught(part) end
    if part == nil or part == "" then break end
    if type(part) ~= "string" then return nil, "reader function must return a string" end
    parts[#parts + 1] = part
  end
  return globals.loadstring(concat(parts), name or "=(load)")
end

local text = library("string", copy(string))
local next_match = text.gmatch
function text.gmatch(subject, pattern)
  local from = 0
  local function advance(begin, ...)
    from = begin
    return ...
  end
  -- A search beyond the end only checks the arguments.
  next_match(subject, pattern, INDEX_MAX)
  return function()
    if from then return advance(next_match(subject, pattern, from)) end
  end
end
text.gfind = text.gmatch

local scan, gsub = text.scan, text.gsub
text.scan = nil
function text.gsub(subject, pattern, with, count)
  local kind = type(with)
  if kind ~= "function" and kind ~= "table" then return gsub(subject, pattern, with, count) end
  -- With a function or a table, the Rust function only checks and converts the arguments.
  local subject, limit = gsub(subject, pattern, with, count)
  local parts, size, done, at = {}, 0, 0, 0
  local function replace(from, to, ...)
    if not from then return false end
    local value
    if kind == "function" then value = with(...) else value = with[(...)] end
    if not value then
      value = sub(subject, from + 1, to)
    elseif type(value) ~= "string" and type(value) ~= "number" then
      fail(format("invalid replacement value (a %s)", type(value)))
    end
    parts[size + 1], parts[size + 2] = sub(subject, at + 1, from), value
    size = size + 2
    done = done + 1
    -- After an empty match, the next byte is copied unchanged.
    at = to
    if to == from then
      at, size = to + 1, size + 1
      parts[size] = sub(subject, at, at)
    end
    return true
  end
  while done < limit and replace(scan(subject, pattern, at)) do end
  parts[size + 1] = sub(subject, at + 1)
  return concat(parts), done
end

local lists = library("table", copy(table))

local function check_writable(name, list)
  if type(list) ~= "table" then mistyped(name, 1, "table", list) end
  if shown[list] then refuse() end
end

-- Moves the elements between first and last by one position, up or down, ignoring metamethods.
local function shift(list, first, last, by)
  if getmetatable(list) == nil then
    for at = first, last, -by do list[at + by] = list[at] end
  else
    for at = first, last, -by do rawset(list, at + by, rawget(list, at)) end
  end
end

local insert = table.insert
function lists.insert(list, ...)
  local count = select("#", ...)
  if count == 1 and list and not shown[list] then return insert(list, ...) end
  check_writable("insert", list)
  if count ~= 2 then fail("wrong number of arguments to 'insert'") end
  local position, value = ...
  position = index("insert", 2, position)
  shift(list, #list, position, 1)
  rawset(list, position, value)
end

function lists.remove(list, position)
  check_writable("remove", list)
  local last = #list
  position = position == nil and last or index("remove", 2, position)
  if position < 1 or position > last then return end
  local removed = rawget(list, position)
  if position < last then shift(list, position + 1, last, -1) end
  rawset(list, last, nil)
  return removed
end

-- Every comparison goes through a Lua function, so that the hook runs during a sort.
local ascending = loadstring("return function(a, b) return a < b end", "=moim-sort")()
function lists.sort(list, less)
  check_writable("sort", list)
  if less == nil then return sort(list, ascending) end
  if type(less) ~= "function" then mistyped("sort", 2, "function", less) end
  return sort(list, function(a, b) return (less(a, b)) end)
end

function lists.maxn(list)
  if type(list) ~= "table" then mistyped("maxn", 1, "table", list) end
  local largest = 0
  for key in next, list do
    if type(key) == "number" and key > largest then largest = key end
  end
  return largest
end

function lists.foreach(list, visit)
  if type(list) ~= "table" then mistyped("foreach", 1, "table", list) end
  if type(visit) ~= "function" then mistyped("foreach", 2, "function", visit) end
  for key, value in next, shown[list] or list do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function lists.foreachi(list, visit)
  if type(list) ~= "table" then mistyped("foreachi", 1, "table", list) end
  if type(visit) ~= "function" then mistyped("foreachi", 2, "function", visit) end
  for at = 1, #list do
    local result = visit(at, rawget(list, at))
    if result ~= nil then return result end
  end
end

local threads = copy(coroutine)
function threads.create(run)
  host.before_coroutine()
  return create(run)
end
local function resumed(done, ...)
  if done then return true, ... end
  return false, caught((...))
end
function threads.resume(...)
  return resumed(resume(...))
end
local function passed(done, ...)
  if done then return ... end
  error((...), 0)
end
function threads.wrap(run)
  local thread = threads.create(run)
  return function(...) return passed(resume(thread, ...)) end
end

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = host.redis_version, REDIS_VERSION_NUM = host.redis_version_number,
  call = host.call, pcall = host.pcall, error_reply = host.error_reply,
  sha1hex = host.sha1hex, setresp = host.setresp, log = host.log, acl_check_cmd = host.acl_check_cmd,
}

function redis.status_reply(...)
  local word = ...
  if select("#", ...) ~= 1 or type(word) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  end
  return { ok = word }
end
-- Every write is replicated and there is no debugger, so these functions do nothing.
function redis.set_repl() end
function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end

globals.redis = protect(redis)
-- Valkey's name for the same table.
globals.server = globals.redis
globals.string = protect(text)
globals.table = protect(lists)
globals.coroutine = protect(threads)
globals.math = protect(library("math", copy(math)))
globals.os = protect({ clock = host.clock })
globals.bit = protect(library("bit"))
globals.struct = protect(library("struct"))
globals.cmsgpack = protect(library("cmsgpack", { _NAME = "cmsgpack", _VERSION = "lua-cmsgpack 0.4.0" }))
local json = library("cjson", { _NAME = "cjson", _VERSION = "2.1.0", null = host.null })
globals.cjson = protect(json)
function json.new() return globals.cjson end

-- The methods of strings.
local strings = getmetatable("")
strings.__index = text
strings.__metatable = false

local record_line = host.record_line
return everything, globals, protect, function(script)
  local succeeded, result = xpcall(script, record_line)
  return succeeded, result
end
