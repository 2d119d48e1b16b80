-- The end of every script, for the batches that are not usual. It has the arguments and the reply of usual.lua.
-- Reads the state of each key, carries out all requests or none, and writes what changed.

local DEFAULTS = { __index = {
  op = 'check', compare = 'if_missing', mark = 0, cluster = 0, evicted = 0, outage = 0, answered = 0, server = 0,
  owed = 0, reset = 0, least = 0,
} }

-- Carries out a request. Returns whether it is granted, and the tokens that it has taken.
local function run(s, a)
  if a.op == 'reset' or a.op == 'refund' then return true, -lower_by_request(s, a) end

  local is_granted, taken = decide(s.algorithm, s, a)
  s.algorithm.add(s, taken)
  return is_granted, taken
end

local function write(key, s)
  local a, n = s.args, s.notes
  local text, life = s.algorithm.write(s, a)
  if s.dirty then
    store(key, text, life)
    if s.others then windows.write(s, text, life) end
    n.changed = now
    -- the restored tokens move into another period with the count
    local told = s.moved and told_now(s, a)
    if told then n.told_count, n.dirty = (s.algorithm.write(told, a)), true end
    if s.used > s.used_before + HAIR and n.agreed ~= a.cluster then set_agreed(s, a, 0) end
    n.written = a.is_fallback and now or n.written
  end
  if s.dirty and (a.is_fallback or n.has_receipt) or n.has_receipt and n.sum ~= n.sum_read then
    notes.keep(n, life)
  end
  if n.dirty then notes.write(n, a) end
end

-- Carries out the batch that begins with the request `first`. Returns its reply, and the number of its requests.
local function run_any(first)
  local requests = {}
  repeat
    local a, common = read_request(first + #requests)
    setmetatable(common, DEFAULTS)
    requests[#requests + 1] = a
  until not requests[#requests].has_next

  local states, in_order, results, is_denied = {}, {}, {}, false
  for i, a in ipairs(requests) do
    local key = KEYS[first + i - 1]
    -- requests that define their limits can give one key several algorithms
    local name = a.algorithm .. ' ' .. key
    local s = states[name] or read(key, a)
    -- an error would also hide the replies to the other batches
    if not s then return ',foreign', #requests end
    if not states[name] then in_order[#in_order + 1] = s end
    states[name], s.key, s.args = s, key, a
    take_report(s, a)

    local before = s.used
    local granted, taken = run(s, a)
    is_denied = is_denied or a.op == 'try' or not granted and not a.is_dry_run
    local usage = s.algorithm.tell(s)
    results[i] = { state = s, before = before, granted = granted, taken = taken, is_reset = a.op == 'reset', usage = usage }
  end

  for _, r in ipairs(results) do
    local s = r.state
    if is_denied and r.taken > 0 then
      s.algorithm.add(s, -r.taken)
      -- the subtraction must leave no rounding error
      if math.abs(s.used - r.before) < HAIR then s.used = r.before end
      r.taken = 0
    end
    s.dirty = s.dirty or r.taken ~= 0
    local changed = r.is_reset and 0 or r.taken
    s.notes.sum, s.notes.fresh = s.notes.sum + changed, math.max(0, s.notes.fresh + changed)
  end

  for _, s in ipairs(in_order) do
    write(s.key, s)
  end

  local reply = { '' }
  for i, r in ipairs(results) do
    local n, usage = r.state.notes, is_denied and r.state.algorithm.tell(r.state) or r.usage
    local sum = r.state.args.node and n.sum or 0
    local life = n.is_elsewhere and 0 or math.max(0, n.kept - now)
    reply[i + 1] = table.concat({ r.granted and '1' or '0', exact(r.taken), exact(n.mark), exact(sum), exact(life), usage }, ' ')
  end
  return table.concat(reply, ','), #requests
end

run_batches(run_any)
return replies
