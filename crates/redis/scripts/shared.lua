-- The start of every script: the clock of Redis in microseconds, and the arithmetic of buckets and windows. A script
-- carries out all its requests together or none, and never trusts a caller's clock.
--
-- An algorithm has these functions for the state `s` of a key and the arguments `a` of a request:
--   none, read, write  make the state of an unused key; convert a state from and to its stored text
--   free, tell         the tokens that are left; the number of the window and what is used
--   add, refund, clear take tokens; give up to `a.cost` back; give all back
--   know, owe          raise the count to the node's total; add tokens that the node has counted in its own window
--   exchange           replace one restored total by another. Only the sliding window has this function

local clock = redis.call('TIME')
local now = clock[1] * 1000000 + clock[2]

-- tokens are floating-point numbers, and a rounding error must not deny a request
local HAIR = 1e-6
-- how far a window may be ahead of the clock, in microseconds, as CLOCK_TOLERANCE in core; beyond that, the clock was
-- put back
local TOLERANCE = 10000000

-- the longest life of a key, in milliseconds
local LIFE_MAX = 1e15

local algorithms = {}

local function exact(n)
  return string.format('%.17g', n)
end

local function clear(s)
  s.used, s.before = 0, 0
end

local function refund(s, a)
  s.used = math.max(0, s.used - a.cost)
end

-- Buckets: the number of missing tokens, and when they were counted.
-- Stored as "bucket MISSING MICROSECONDS".
local bucket = { clear = clear, refund = refund }

function bucket.none()
  return { used = 0 }
end

function bucket.read(text, a)
  local used, at = string.match(text, '^bucket (%S+) (%S+)$')
  used, at = tonumber(used), tonumber(at)
  if not used or not at then return nil end
  return { used = math.max(0, used - math.max(0, now - at) * a.tokens / a.period) }
end

function bucket.know(s, a)
  s.used = math.max(s.used, a.used)
end

function bucket.owe(s, a, tokens)
  s.used = math.max(0, s.used + tokens)
end

function bucket.add(s, tokens)
  s.used = s.used + tokens
end

function bucket.free(s, a)
  return a.capacity - s.used
end

function bucket.write(s, a)
  return 'bucket ' .. exact(s.used) .. ' ' .. exact(now), s.used * a.period / a.tokens
end

function bucket.tell(s)
  return { '0', exact(s.used) }
end

-- Windows, numbered from the epoch: the tokens used in one window and in the one before.
-- Stored as "window PERIOD NUMBER USED BEFORE".
local window = { clear = clear }

function window.none(a)
  return { number = math.floor(now / a.period), used = 0, before = 0 }
end

function window.read(text, a)
  local period, number, used, before = string.match(text, '^window (%S+) (%S+) (%S+) (%S+)$')
  period, number, used, before = tonumber(period), tonumber(number), tonumber(used), tonumber(before)
  if not period or not number or not used or not before then return nil end
  local s = window.none(a)
  if period ~= a.period then
    -- what was used stays used when the key gets another period
    s.used, s.moved = (number + 1) * period > now and used or 0, true
    return s
  end
  if number > s.number then
    if number - s.number <= math.ceil(TOLERANCE / a.period) then
      s.number = number
    else
      -- the clock was put back, which must not free any tokens
      before, used = 0, used + before
    end
  elseif number == s.number - 1 then
    before, used = used, 0
  elseif number < s.number then
    before, used = 0, 0
  end
  s.used, s.before = used, before
  return s
end

function window.know(s, a)
  if a.window >= s.number then
    s.used = math.max(s.used, a.used)
  elseif a.window == s.number - 1 then
    s.before = math.max(s.before, a.used)
  end
end

function window.owe(s, a, tokens)
  if a.window >= s.number then
    s.used = math.max(0, s.used + tokens)
  elseif a.window == s.number - 1 then
    s.before = math.max(0, s.before + tokens)
  end
end

function window.refund(s, a)
  -- a lease gets nothing back from a window that the node has not seen begin yet
  if a.lease_granted == 0 or a.window >= s.number then refund(s, a) end
end

function window.add(s, tokens)
  s.used = s.used + tokens
end

function window.tell(s)
  return { exact(s.number), exact(s.used) }
end

function window.write(s, a, lasts)
  local text = 'window ' .. exact(a.period) .. ' ' .. exact(s.number) .. ' ' .. exact(s.used) .. ' ' .. exact(s.before)
  return text, math.max(0, (s.number + lasts) * a.period - now)
end

local function like(family, own)
  return setmetatable(own, { __index = family })
end
