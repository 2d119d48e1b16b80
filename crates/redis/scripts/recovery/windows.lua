-- The counts of a key whose requests define several windows, such as 10/s and 100/m, or two algorithms.
-- `table/entry/definition.rs` in the core explains why each needs its own. All of them count every token.
--
-- The key has the count of the last request. The field "windows" of the notes has all counts, as lines of "END COUNT".
local windows = {}

-- as PARKED_MAX + 1 and PARKED_FOR in core
local WINDOWS_MAX = 8
local WINDOW_KEPT_FOR = 3600000000

-- The same for all counts that the same window has written. Months differ in length, so a calendar's is rounded.
local function form_of(text)
  local kind, first, second = string.match(text, '^(%l+) (%S+) (%S+)')
  if kind == 'window' or kind == 'parts' then return kind .. first end
  if kind ~= 'calendar' then return kind end

  local length = math.max(1, (tonumber(second) or 0) - (tonumber(first) or 0))
  return kind .. math.floor(math.log(length) / math.log(2) + 0.5)
end

-- The arguments with which a count was written, as far as its text has them.
local function rule_of(text)
  local kind, first, second = string.match(text, '^(%l+) (%S+) (%S+)')
  local one, other = tonumber(first) or 1, tonumber(second) or 1
  if kind == 'window' then return { algorithm = 'fixed-window', period = one } end
  if kind == 'parts' then return { algorithm = 'sliding-window', period = one } end
  if kind == 'counter' then return { algorithm = 'expiring-counter', period = LIFE_MAX } end
  if kind == 'calendar' then return { algorithm = 'calendar-window', window = 0, begins = one, ends = other, next_ends = 0 } end

  local nanoseconds = tonumber(string.match(second or '', '%.0([1-9]%d*)$'))
  return { algorithm = 'token-bucket', tokens = nanoseconds and 1000 or 0, period = nanoseconds or 1 }
end

-- The state of a count under its own rule, and that rule. The state is nil if a calendar's period has ended.
local function state_of(text)
  local rule = rule_of(text)
  return algorithms[rule.algorithm].read(text, rule), rule
end

-- The key's counts, the one with that `text` first. The key is never older than its copy in the field "windows".
local function all_counts(text, n)
  local counts = {}
  if text then
    local s, rule = state_of(text)
    local has_life = s and rule.tokens ~= 0
    local life = has_life and select(2, algorithms[rule.algorithm].write(s, rule)) or 0
    counts[1] = { text = text, ends = now + life + WINDOW_KEPT_FOR }
  end

  local lines = n.has_windows and redis.call('HGET', n.key, 'windows') or ''
  for ends, count in string.gmatch(lines, '(%d+) ([^\n]+)') do
    local is_copy = text and form_of(count) == form_of(text)
    if tonumber(ends) > now and not is_copy then counts[#counts + 1] = { text = count, ends = tonumber(ends) } end
  end
  return counts
end

-- Returns the state for a request, and the key's other counts. `s` is what the request reads in the key's `text`.
function windows.read(s, text, n, a)
  local algorithm = algorithms[a.algorithm]
  local form = form_of((algorithm.write(algorithm.none(a), a)))
  local has_same_form = text and form_of(text) == form
  if not n.has_windows and (has_same_form or not text) then return s end

  local counts, own, others = all_counts(text, n), nil, {}
  for _, count in ipairs(counts) do
    if form_of(count.text) == form then
      own = count.text
    elseif #others < WINDOWS_MAX - 1 then
      others[#others + 1] = count
    end
  end
  if has_same_form or #counts == 0 then return s, others end

  s = own and algorithm.read(own, a) or algorithm.none(a)
  if not own then
    -- a new window begins with the key's usage
    local last = state_of(counts[1].text)
    algorithm.add(s, last and math.ceil(last.used - HAIR) or 0)
    s.moved = true
  end
  if algorithm.resume then algorithm.resume(s, a, own) end
  return s, others
end

-- Adds `tokens` to a count, or takes them away. Returns the count's text, and for how long it is needed.
local function counted(text, tokens)
  local s, rule = state_of(text)
  -- the text does not say how a counter's or a calendar's next window would run
  if not s or s.ends == 0 then return text, 0 end
  -- without a rate in its tag, a bucket refills only from its last change
  if rule.tokens == 0 then
    local has_lapsed = (tonumber(string.match(text, '%.00(%d+)$')) or math.huge) <= now
    return 'bucket ' .. exact(math.max(0, (has_lapsed and 0 or s.used) + tokens)) .. ' ' .. now_text, 0
  end

  s.algorithm = algorithms[rule.algorithm]
  if tokens > 0 then s.algorithm.add(s, tokens) else refund(s, { cost = -tokens }) end
  return s.algorithm.write(s, rule)
end

-- Stores the `text` of a state that has changed and has that `life`, and makes the same change in the other counts.
function windows.write(s, text, life)
  local n = s.notes
  n.has_windows, n.dirty = #s.others > 0 and not n.is_elsewhere, true
  if not n.has_windows then return end

  local lines = { exact(math.min(9e15, math.ceil(now + life + WINDOW_KEPT_FOR))) .. ' ' .. text }
  notes.keep(n, life)
  for _, other in ipairs(s.others) do
    local count, needed_for = counted(other.text, s.used - s.used_before)
    lines[#lines + 1] = exact(math.min(9e15, math.ceil(other.ends))) .. ' ' .. count
    notes.keep(n, needed_for)
  end
  redis.call('HSET', n.key, 'windows', table.concat(lines, '\n'))
end
