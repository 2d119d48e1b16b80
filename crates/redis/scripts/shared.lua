-- The start of every script: the clock of Redis in microseconds, and what all algorithms need. Read usual.lua first.
--
-- An algorithm has these functions for the state `s` of a key and the arguments `a` of a request:
--   none, read, write  make the state of an unused key; convert a state from and to its stored text
--   free, tell         the tokens that are left; the number of the window and what is used
--   add                take tokens
--   know, owe          raise the count to the node's total; add tokens that the node has counted in its own window
--   refund, clear      give up to `a.cost` back; give all back. These two have defaults in recovery/refunds.lua
--   read_expiry,       apply an earlier rate or window. Only the buckets have these. They tell the time until a lapse as
--     resume           their window, and its tokens after those that are used
--   exchange           replace one restored total by another. Only the sliding window has this function

local clock = redis.call('TIME')
local now = clock[1] * 1000000 + clock[2]

-- tokens are floating-point numbers, and a rounding error must not deny a request
local HAIR = 1e-6
-- how far a window may be ahead of the clock, in microseconds, as CLOCK_TOLERANCE in core; beyond that, the clock was
-- put back
local TOLERANCE = 10000000

-- the longest life of a key, in microseconds
local LIFE_MAX = 1e18
-- every node has reported a change to its peers within this time, in microseconds
local QUIET = 2000000

local algorithms = {}

-- '%d' takes a third of the time of '%.17g', but has only 32 bits on some machines
local format = string.format
local now_text = format('%d', now)
local has_long_integers = #now_text > 11

-- Conversions are slow, and the requests of a call have many numbers in common. So both directions are cached.
local texts, numbers = { [0] = '0', '1', '2', '3' }, { ['0'] = 0, ['1'] = 1, ['2'] = 2, ['3'] = 3 }

-- A number as text, with all its digits.
local function exact(n)
  local text = texts[n]
  if text then return text end
  if not (has_long_integers and n % 1 == 0 and n < 1e17) then return format('%.17g', n) end

  text = format('%d', n)
  texts[n] = text
  return text
end

-- The number in a text, or nil.
local function parse(text)
  local n = numbers[text]
  if n or not text then return n end

  n = tonumber(text)
  numbers[text] = n
  return n
end

if not has_long_integers then now_text = exact(now) end

-- Returns whether a check or a charge is granted, and the tokens that it takes.
local function decide(algorithm, s, a)
  if a.op == 'charge' then return true, a.cost end

  local free = algorithm.free(s, a)
  -- a peek is denied only for a debt
  if a.cost == 0 then return free > HAIR - 1, 0 end

  local is_granted = free + HAIR >= a.cost + (a.reserved or 0) and not (algorithm.late and algorithm.late(s, a))
  -- a dry run of a metered limit counts what it would deny
  return is_granted, (is_granted or a.counts_all) and a.cost or 0
end

-- Stores the text of a count that is needed for `life` microseconds. It is kept for a second longer, so that small
-- differences between clocks lose nothing.
local function store(key, text, life)
  redis.call('SET', key, text, 'PX', exact(math.ceil((life < LIFE_MAX and life or LIFE_MAX) / 1000) + 1000))
end

-- Until when the notes of a count with that `life` are needed: for 60 to 90 s longer. Few writes then change the time.
local function notes_end(life)
  local latest = now + (life < LIFE_MAX and life or LIFE_MAX) + 90000000
  return latest - latest % 30000000
end

local replies, next_request, first_common = {}, 1, nil

-- The arguments of the request with the number `i`, and the `common` ones among them. A request leaves those out if they
-- are the same as in the first.
local function read_request(i)
  local a = cjson.decode(ARGV[i])
  local common = a.common and { __index = a.common } or first_common
  if i == 1 then first_common = common end
  return setmetatable(a, common), common.__index
end

-- Lets `run` carry out the remaining batches, until it returns no reply. Returns whether all are done.
local function run_batches(run)
  while true do
    local reply, requests = run(next_request)
    if not reply then return false end
    replies[#replies + 1], next_request = now_text .. reply, next_request + requests
    if next_request > #ARGV then return true end

    -- a node orders the replies for a key by their times
    now = now + 1
    now_text = format(has_long_integers and '%d' or '%.17g', now)
  end
end
