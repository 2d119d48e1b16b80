-- The end of every script. Reads the state of each key, carries out all requests or none, and writes what changed.
-- KEYS: for each request, the key of the count. The keys that the fields `merged`, `main` and `notes` name may follow.
-- ARGV: for each request, the fields below. `StoreQuery` in the core explains them.
-- Reply: the time, then for each request whether it was granted, the tokens that it took, the mark of the last reset,
-- the node's receipt and its life, the number of the window, and what is used.

local FIELDS = {
  'algorithm', 'tokens', 'period', 'capacity', 'delay_max', 'enforced', 'counts_all', 'begins', 'ends', 'next_ends',
  'op', 'cost', 'reserved', 'mark', 'lease_part', 'lease_granted',
  'compare', 'agreement', 'cluster', 'evicted', 'outage', 'has_peers', 'age', 'answered', 'window', 'used', 'parts',
  'owed', 'debt', 'reset', 'least', 'most_added', 'is_fallback', 'is_catching_up', 'node', 'account', 'server', 'sum',
  'resting', 'merged', 'main', 'notes',
}
-- how much longer than necessary a key is kept, in milliseconds, so that small differences between clocks lose nothing
local LINGER = 1000
-- every node has reported a change to its peers within this time, in microseconds
local QUIET = 2000000

local function life_of(s, a)
  return select(2, s.algorithm.write(s, a))
end

-- Must precede a refund or a reset. The notes outlive every total that includes the tokens.
local function lower(s, a)
  notes.keep(s.notes, life_of(s, a))
  s.notes.lowered, s.dirty = now, true
end

-- Gives all tokens back, except the `kept` ones.
local function reset(s, a, mark, kept)
  lower(s, a)
  -- in a receipt, a reset counts as a refund. So the nodes can repeat their lost changes in any order
  s.notes.sum = s.notes.sum - math.ceil(s.used - kept - HAIR)
  s.algorithm.clear(s)
  s.algorithm.add(s, kept)
  s.notes.mark, s.notes.told_at, s.notes.credit, s.notes.fresh = mark, now, 0, kept
end

local function owe(s, a, tokens)
  local n = s.notes
  if tokens < 0 then lower(s, a) end
  -- the nodes report in any order, so a refund may come before its grant
  if a.is_catching_up == 1 and tokens < 0 then
    n.credit = n.credit + math.max(0, -tokens - s.used)
  elseif a.is_catching_up == 1 and n.credit > 0 then
    local paid = math.min(tokens, n.credit)
    tokens, n.credit, n.dirty = tokens - paid, n.credit - paid, true
  end
  if tokens ~= 0 then
    s.algorithm.owe(s, a, tokens)
    s.dirty = true
  end
end

-- The total from which the count was restored, without the tokens that have come back since. It is nil if the
-- algorithm has changed.
local function told_now(s, a)
  local text, none = s.notes.told_count or '', s.algorithm.none(a)
  local has_same_form = string.match(text, '^%a+') == string.match((s.algorithm.write(none, a)), '^%a+')
  return s.algorithm.read(text, a) or has_same_form and none or nil
end

-- After a loss of data, each node has the last total that Redis has told it. The newest of these counts, and what the
-- nodes have reported since comes on top.
local function restore(s, a)
  local n, algorithm = s.notes, s.algorithm
  if n.told_at > 0 and a.answered <= n.told_at then return end
  if a.used < n.told then lower(s, a) end
  local newer = algorithm.none(a)
  algorithm.know(newer, a)
  if n.told_at == 0 then
    -- the count's other tokens came from a snapshot, a cluster or a receipt, so this total may include them
    local added = math.min(n.earlier + n.fresh, s.used)
    algorithm.know(s, a)
    algorithm.owe(s, a, math.max(0, newer.used + added - s.used))
  elseif not told_now(s, a) then
    algorithm.owe(s, a, a.used - math.min(n.told, s.used))
    algorithm.know(s, a)
  elseif algorithm.exchange then
    algorithm.exchange(s, told_now(s, a), newer)
  else
    algorithm.owe(s, a, newer.used - told_now(s, a).used)
  end
  n.told, n.told_at, n.mark = a.used, a.answered, math.max(n.mark, a.mark)
  n.told_count = algorithm.write(newer, a)
  notes.keep(n, life_of(s, a))
end

-- Compares the count with the total that the node knows. `is_current` says whether that total is newer than the last
-- refund or reset.
local function compare(s, a, is_found, is_current)
  local before, n = s.used, s.notes
  if a.compare == 'restore' then
    restore(s, a)
  elseif is_current and a.compare ~= 'never' and not (a.compare == 'if_missing' and is_found) then
    if a.compare == 'replace' and a.known_at > 0 and n.written <= a.known_at then
      s.algorithm.clear(s)
      s.dirty = s.dirty or is_found
      -- the count that has outlived its notes is now gone too
      if n.kept == 0 then n.begun = now end
    end
    s.algorithm.know(s, a)
  end
  s.dirty = s.dirty or s.used ~= before
end

local function has_periods(a)
  return a.algorithm == 'fixed-window' or a.algorithm == 'calendar-window'
end

local function set_agreed(s, a, cluster)
  if s.notes.agreed ~= cluster then
    s.notes.agreed = cluster
    notes.keep(s.notes, life_of(s, a))
  end
end

-- Takes the cluster's count in place of this one. See `Agreement` in the core.
local function agree(s, a, is_found)
  local n, algorithm = s.notes, s.algorithm
  -- version 0.3.0 notes only when it has lowered a count
  local changed = math.max(n.changed, n.lowered)
  if not is_found or s.moved and n.kept == 0 then
    -- This is written only if the request makes a count, or takes one over from a fast limit, which has no notes.
    n.agreed = a.cluster
  elseif changed < a.evicted then
    set_agreed(s, a, 0)
  end
  if a.agreement ~= 'now' or changed > now - a.age - QUIET or has_periods(a) and a.window ~= s.number then return end
  local of_cluster = algorithm.none(a)
  algorithm.know(of_cluster, a)
  -- the nodes and Redis refill a bucket from slightly different times on
  local slack = 0.5 + (string.find(a.algorithm, 'bucket') and a.tokens * 1000000 / a.period or 0)
  local excess = s.used - of_cluster.used
  if excess > slack then
    if n.agreed ~= a.cluster then return end
    lower(s, a)
    algorithm.clear(s)
  end
  if math.abs(excess) > slack then
    algorithm.know(s, a)
    s.dirty = true
  end
  set_agreed(s, a, a.cluster)
end

-- Version 0.2.0 has stored one count for all plans of a key, under the key `main`. A plan that has a count of its own
-- begins with that count if it is of the plan's period.
local function inherited(key, a)
  local text = a.main ~= key and a.merged == '' and redis.pcall('GET', a.main)
  if type(text) ~= 'string' then return false end
  local kind, first, second = string.match(text, '^(%l+) (%S+) (%S+)')
  local is_same_calendar = kind == 'calendar' and tonumber(first) == a.begins and tonumber(second) == a.ends
  return (is_same_calendar or (kind == 'window' or kind == 'parts') and tonumber(first) == a.period) and text
end

-- Returns a stored count, unless the node has its usage in another row than the running one. The node reports that usage
-- if the key returns to the period. The field has "@BEGINS-ENDS" for each such period.
local function unless_resting(text, a)
  if a.resting == '' or type(text) ~= 'string' then return text end
  local kind, first, second = string.match(text, '^(%l+) (%S+) (%S+)')
  first, second = tonumber(first) or 0, tonumber(second) or 0
  if kind == 'window' then first, second = first * second, first * (second + 1) end
  for begins, ends in string.gmatch(a.resting, '@(%d+)-(%d+)') do
    if tonumber(begins) == first and tonumber(ends) == second then return false end
  end
  return text
end

-- Deletes the key's counts that the node has merged into another. The field has their tags, each after an "@".
-- The node sends the merged total, but without peers it may not know all that these counts have.
local function delete_merged(a)
  for tag in string.gmatch(a.merged, '@%x+') do
    local key = tag == '@0' and a.main or a.main .. tag
    local text = unless_resting(redis.pcall('GET', key), a)
    local merged = type(text) == 'string' and algorithms[a.algorithm].read(text, a)
    a.least = math.max(a.least, merged and merged.used or 0)
    redis.pcall('EXPIRE', key, 0)
  end
end

-- Returns the comparison that makes up for a loss of the key, or nil. Keys can be deleted while the connections stay
-- open, by FLUSHALL or an eviction. So the count's own age shows the loss, and not the node's heartbeats:
-- only a total that Redis has told before the count began is restored.
local function comparison_after_loss(n, a, has_lost_receipt)
  local is_older = a.answered > 0 and a.answered < n.begun
  if a.compare == 'restore' then
    -- a time in the future is that of another server
    if is_older or a.answered >= now then return 'restore' end
    return n.lowered < a.answered and 'raise' or 'if_missing'
  end

  -- after a failover, the receipts make up the count, unless another node has restored it
  local takes_total = a.compare == 'if_missing' or a.compare == 'raise' or is_older and n.told_count
  if not takes_total or a.server == 0 or a.debt ~= 'none' then return nil end
  if is_older then return 'restore' end
  if not has_lost_receipt then return nil end

  local has_total_of_cluster = a.answered == 0 and a.is_fallback == 0
  if has_total_of_cluster then return 'raise' end
  local has_kept_count = n.begun == 0
  return has_kept_count and 'if_missing' or nil
end

-- Repeats what Redis has lost of the node's changes, and makes the node's reset. Also adds the debt of the node's earlier
-- process. Returns whether it has made a reset.
local function catch_up(s, a, is_found)
  local n, missed, is_new = s.notes, 0, false
  -- A node begins a new receipt with each period. Otherwise some tokens may have come back since, and are no longer in its
  -- total.
  local function still_used(tokens) return has_periods(a) and tokens or math.min(tokens, math.ceil(a.used)) end
  -- in a cluster, a reset cancels all grants that were made before their node had heard of it
  local outage = a.has_peers == 1 and 0 or a.outage
  if n.resumed < outage then n.resumed, n.earlier, n.fresh = now, n.earlier + n.fresh, 0 end
  -- if another node has reset the key since the outage began, the refunded tokens are back already
  local is_reset_since = outage > 0 and n.mark * 1000 > outage and n.mark > math.max(a.mark, a.reset)
  if is_reset_since and a.is_catching_up == 1 then a.owed = math.max(0, a.owed) end
  if a.server > 0 then missed, is_new = notes.read_receipt(n, a) end
  local has_lost_receipt = missed ~= 0 and n.sum_read == 0
  local comparison = comparison_after_loss(n, a, has_lost_receipt)
  a.compare = comparison or a.compare
  -- a total includes the changes of a lost receipt
  if not (comparison and has_lost_receipt) then owe(s, a, still_used(missed)) end
  local resets = a.reset > n.mark
  if resets then
    -- a reset that was made during an outage spares what the other nodes have reported since
    reset(s, a, a.reset, n.resumed > a.reset * 1000 and math.min(n.fresh, s.used) or 0)
  end
  if is_new and a.debt ~= 'none' then
    local debt = still_used(is_reset_since and math.max(0, a.debt) or a.debt)
    owe(s, a, debt)
    n.sum, n.fresh = n.sum + debt, math.max(0, n.fresh + debt)
    notes.keep(n, life_of(s, a))
  end
  return resets
end

-- Reads a key, and makes up for the time in which the node was without Redis. Returns nil for a foreign value.
local function read(key, a)
  local algorithm, own = algorithms[a.algorithm], unless_resting(redis.call('GET', key), a)
  local text = own or inherited(key, a)
  local s = text and algorithm.read(text, a)
  if text and not s and not string.match(text, '^%l+ [%w%.%+%- ]+$') then return nil end
  local is_found, n = s and true or false, notes.read(a.notes)
  s = s or algorithm.none(a)
  if not is_found and n.kept == 0 then notes.begin(n, a) end
  -- a peek must not convert a count that a plan has yet to inherit
  s.used_before = s.used
  s.algorithm, s.notes, s.dirty = algorithm, n, s.moved and a.cost > 0 or is_found and not own
  a.known_at = math.max(a.answered, a.age >= 0 and now - a.age or 0)
  local is_current = n.lowered <= a.known_at
  local has_reset = catch_up(s, a, is_found)
  local reported = s.used
  compare(s, a, is_found, has_reset or is_current)
  agree(s, a, is_found)
  -- the cluster's total brings the grants that a credit is waiting for
  local is_raised_by_cluster = a.answered == 0 and s.used > reported + HAIR
  if is_raised_by_cluster then n.credit = 0 end
  return s
end

-- Carries out a request. Returns whether it is granted, and the tokens that it has taken.
local function run(s, a)
  local algorithm, before = s.algorithm, s.used
  if a.op == 'reset' then
    reset(s, a, math.max(a.mark, s.notes.mark + 1), 0)
    return true, -math.ceil(before - HAIR)
  elseif a.op == 'refund' then
    local is_reset_since = a.lease_granted > 0 and s.notes.mark > a.lease_granted
    if before > HAIR and a.cost > 0 and not is_reset_since then
      lower(s, a)
      algorithm.refund(s, a)
    end
    return true, -math.ceil(before - s.used - HAIR)
  elseif a.op == 'check' or a.op == 'try' then
    local free = algorithm.free(s, a)
    -- a peek is refused only for a debt
    if a.cost == 0 then return free > HAIR - 1, 0 end
    if free + HAIR < a.cost + a.reserved or algorithm.late and algorithm.late(s, a) then
      -- a dry run of a metered limit counts what it would refuse
      algorithm.add(s, a.cost * a.counts_all)
      return false, a.cost * a.counts_all
    end
  end
  algorithm.add(s, a.cost)
  return true, a.cost
end

local states, results, refused = {}, {}, false

for i = 1, #ARGV / #FIELDS do
  local key, a = KEYS[i], {}
  for f, name in ipairs(FIELDS) do
    local word = ARGV[(i - 1) * #FIELDS + f]
    a[name] = tonumber(word) or word
  end
  local s = states[key] or read(key, a)
  if not s then
    return redis.error_reply('FOREIGN a key of spillgate holds a value that is not its own')
  end
  states[key], s.args = s, a
  delete_merged(a)
  local lacking = a.least > 0 and a.least - a.owed - s.used or 0
  local imported = math.max(0, math.min(lacking, a.most_added == 'any' and math.huge or a.most_added))
  -- in this order, because a refund that finds too few tokens leaves a credit, which would pay for the import
  owe(s, a, imported)
  owe(s, a, a.owed)
  s.notes.sum = s.notes.sum + a.owed + math.ceil(imported - HAIR)
  s.notes.fresh = math.max(0, s.notes.fresh + a.owed)
  local granted, taken = run(s, a)
  refused = refused or a.op == 'try' or not granted and a.op == 'check' and a.enforced == 1
  results[i] = { state = s, granted = granted, taken = taken, is_reset = a.op == 'reset', usage = s.algorithm.tell(s) }
end

for _, r in ipairs(results) do
  local s = r.state
  if refused and r.taken > 0 then
    s.algorithm.add(s, -r.taken)
    r.taken = 0
  end
  s.dirty = s.dirty or r.taken ~= 0
  local changed = r.is_reset and 0 or r.taken
  s.notes.sum, s.notes.fresh = s.notes.sum + changed, math.max(0, s.notes.fresh + changed)
end

for key, s in pairs(states) do
  local a, n = s.args, s.notes
  local text, life = s.algorithm.write(s, a)
  if s.dirty then
    redis.call('SET', key, text, 'PX', string.format('%.0f', math.min(LIFE_MAX, math.ceil(life / 1000) + LINGER)))
    n.changed = now
    -- the restored tokens move into another period with the count
    local told = s.moved and told_now(s, a)
    if told then n.told_count, n.dirty = (s.algorithm.write(told, a)), true end
    if s.used > s.used_before + HAIR and n.agreed ~= a.cluster then set_agreed(s, a, 0) end
    n.written = a.is_fallback == 1 and now or n.written
  end
  if s.dirty and (a.is_fallback == 1 or n.has_receipt) or n.has_receipt and n.sum ~= n.sum_read then
    notes.keep(n, life)
  end
  if n.dirty then notes.write(n, a) end
end

local reply = { exact(now) }
for _, r in ipairs(results) do
  local n, usage = r.state.notes, refused and r.state.algorithm.tell(r.state) or r.usage
  local granted, life = r.granted and '1' or '0', exact(n.is_elsewhere and 0 or math.max(0, n.kept - now))
  for _, word in ipairs({ granted, exact(r.taken), exact(n.mark), exact(n.sum), life, usage[1], usage[2] }) do
    reply[#reply + 1] = word
  end
end
return reply
