-- Sliding window: the tokens used in the current tenth of the window and in each of the ten before.
-- Stored as "parts PERIOD NUMBER USED...", the newest tenth first.
local PARTS = 11

local parts = {}

-- the length of a tenth in microseconds, rounded up to a nanosecond as in core
local function tenth(a)
  return math.ceil(a.period * 100) / 1000
end

function parts.none(a)
  return { number = math.floor(now / tenth(a)), used = 0, uses = {} }
end

function parts.read(text, a)
  local s = parts.none(a)
  -- a value in the format of a fixed window: all tokens in it count as used just now
  local used, before = string.match(text, '^window %S+ %S+ (%S+) (%S+)$')
  if used then
    parts.add(s, (tonumber(used) or 0) + (tonumber(before) or 0))
    s.moved = a.is_inline
    return s
  end
  local period, number, rest = string.match(text, '^parts (%S+) (%S+) (.+)$')
  period, number = tonumber(period), tonumber(number)
  if not period or not number then return nil end
  local ago = math.floor(now / tenth({ period = period })) - number
  s.moved = period ~= a.period
  for word in string.gmatch(rest, '%S+') do
    local tokens = word == '0' and 0 or tonumber(word)
    if not tokens then return nil end
    -- a clock that was put back must not free any tokens
    local place = ago > 0 and ago or 0
    if tokens ~= 0 and place < PARTS then
      -- what was used stays used when the key gets another period
      place = s.moved and 0 or place
      s.uses[place] = (s.uses[place] or 0) + tokens
      s.used = s.used + tokens
    end
    ago = ago + 1
  end
  return s
end

function parts.add(s, tokens)
  s.uses[0] = (s.uses[0] or 0) + tokens
  s.used = s.used + tokens
end

function parts.clear(s)
  s.used, s.uses = 0, {}
end

-- The tokens that the count lacks go into the tenths in which the node has more, the newest first.
function parts.know(s, a)
  if a.used <= s.used then return end
  local lacking, ago = a.used - s.used, s.number - a.window
  for word in string.gmatch(a.parts, '[^,]+') do
    local place = math.max(0, ago)
    local more = math.max(0, math.min(lacking, tonumber(word) - (s.uses[place] or 0)))
    if place < PARTS then
      s.uses[place], s.used, lacking = (s.uses[place] or 0) + more, s.used + more, lacking - more
    end
    ago = ago + 1
  end
end

-- Replaces the tokens of the total `older` by those of `newer`, each in its own tenth.
function parts.exchange(s, older, newer)
  for place = 0, PARTS - 1 do
    local uses = s.uses[place] or 0
    local more = math.max(-uses, (newer.uses[place] or 0) - (older.uses[place] or 0))
    s.uses[place], s.used = uses + more, s.used + more
  end
end

-- Gives tokens back from the place `from` on, and then from the newer ones.
local function give_back(s, tokens, from)
  for step = 0, PARTS - 1 do
    local place = (from + step) % PARTS
    local off = math.min(tokens, s.uses[place] or 0)
    s.uses[place], s.used, tokens = (s.uses[place] or 0) - off, s.used - off, tokens - off
  end
end

function parts.owe(s, a, tokens)
  if tokens > 0 then parts.add(s, tokens) else give_back(s, -tokens, 0) end
end

function parts.refund(s, a)
  local from = a.lease_granted and math.max(0, s.number - a.lease_part) or 0
  if from < PARTS then give_back(s, a.cost, from) end
end

function parts.free(s, a)
  return a.capacity - s.used
end

function parts.tell(s)
  local words = { exact(s.number), '0', '0', '0', '0', '0', '0', '0', '0', '0', '0', '0' }
  for place, tokens in pairs(s.uses) do
    words[place + 2] = exact(tokens)
  end
  return table.concat(words, ' ')
end

function parts.write(s, a)
  return 'parts ' .. exact(a.period) .. ' ' .. parts.tell(s), PARTS * tenth(a)
end

algorithms['sliding-window'] = parts
