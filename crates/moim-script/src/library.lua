-- Runs the libraries of FUNCTION LOAD. Runs once for each Lua state, after the prelude.
--
-- A library's code runs again before each call of one of its functions. A function therefore cannot
-- leave anything for the next call, and it behaves the same on every node.

local globals, protect, FLAGS, allow_oom = ...

local error, next, rawget, select, type = error, next, rawget, select, type
local find, lower = globals.string.find, globals.string.lower

-- The library that is running, the function to call, and the functions registered so far. The host
-- clears these fields after each run.
local state = { library = false, name = false, registered = false }

local function reject(why)
  error({ err = "ERR " .. why })
end

local function flags_of(names)
  if type(names) ~= "table" then
    reject("flags argument to redis.register_function must be a table representing function flags")
  end
  local seen, bits = {}, 0
  for at = 1, #names do
    local name = rawget(names, at)
    local bit = type(name) == "string" and FLAGS[lower(name)] or reject("unknown flag given")
    if not seen[bit] then seen[bit], bits = true, bits + bit end
  end
  return bits
end

-- Accepts a string or a number, as Lua's own functions do.
local function text_of(value, argument)
  if type(value) ~= "string" and type(value) ~= "number" then
    reject(argument .. " to redis.register_function must be a string")
  end
  return value .. ""
end

local function callback_of(value, argument)
  if type(value) ~= "function" then
    reject(argument .. " to redis.register_function must be a function")
  end
  return value
end

local function from_named(arguments)
  if type(arguments) ~= "table" then
    reject("calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).")
  end
  local entry = { flags = 0 }
  for key, value in next, arguments do
    if type(key) ~= "string" and type(key) ~= "number" then
      reject("named argument key given to redis.register_function is not a string")
    end
    local name = lower(key)
    if name == "function_name" then
      entry.name = text_of(value, "function_name argument given")
    elseif name == "description" then
      entry.description = text_of(value, "description argument given")
    elseif name == "callback" then
      entry.callback = callback_of(value, "callback argument given")
    elseif name == "flags" then
      entry.flags = flags_of(value)
    else
      reject("unknown argument given to redis.register_function")
    end
  end
  if not entry.name then reject("redis.register_function must get a function name argument") end
  if not entry.callback then reject("redis.register_function must get a callback argument") end
  return entry
end

local function from_positional(name, callback)
  return { name = text_of(name, "first argument"), callback = callback_of(callback, "second argument"), flags = 0 }
end

-- The table `redis` as a library sees it while it registers its functions.
local loading = {}
for _, name in next, { "log", "LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING", "REDIS_VERSION", "REDIS_VERSION_NUM" } do
  loading[name] = globals.redis[name]
end

function loading.register_function(...)
  local registered, count = state.registered, select("#", ...)
  if not registered then reject("redis.register_function can only be called on FUNCTION LOAD command") end
  if count < 1 or count > 2 then reject("wrong number of arguments to redis.register_function") end
  local entry = count == 1 and from_named(...) or from_positional(...)
  if not find(entry.name, "^[%w_]+$") then
    reject("Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
  end
  if registered[lower(entry.name)] then reject("Function already exists in the library") end
  registered[#registered + 1], registered[lower(entry.name)] = entry, entry
end

-- Reading a name that does not exist is an error, as it is for a global.
local strict = getmetatable(globals)
loading = protect(setmetatable(loading, strict))

-- While a library registers its functions, `redis` and `server` are its only globals. Without `math.random` or a
-- clock, it registers the same functions each time.
local while_loading = setmetatable({ redis = loading, server = loading }, strict)
local while_calling = setmetatable({}, strict)
for name, value in next, globals do while_calling[name] = value end

local visible = { __index = while_loading }
local environment = protect(setmetatable({}, visible))
while_calling._G = environment

-- Runs the library's code. Returns its functions, in order and by their names in lower case.
local function register()
  local registered = {}
  state.registered, visible.__index = registered, while_loading
  state.library()
  state.registered, visible.__index = false, while_calling
  return registered
end

local function call()
  local entry = register()[lower(state.name)] or reject("Function not found")
  if entry.flags / FLAGS["allow-oom"] % 2 >= 1 then allow_oom() end
  return entry.callback(globals.KEYS, globals.ARGV)
end

return environment, state, register, call
