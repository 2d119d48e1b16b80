-- Compares a count with the total that a node or its cluster knows.

-- The state of a key that has used what the node knows of.
local function count_of_node(a)
  local s = algorithms[a.algorithm].none(a)
  algorithms[a.algorithm].know(s, a)
  return s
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
  local newer = count_of_node(a)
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
      clear(s)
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
  -- notes that end before `changed` say only when the count was lowered
  local changed = math.max(n.changed, n.lowered)
  if not is_found or s.moved and n.kept == 0 then
    -- This is written only if the request makes a count, or takes one over from a fast limit, which has no notes.
    n.agreed = a.cluster
  elseif changed < a.evicted then
    set_agreed(s, a, 0)
  end
  if not a.agrees or changed > now - (a.age or 0) - QUIET or has_periods(a) and a.window ~= s.number then return end
  -- the nodes and Redis refill a bucket from slightly different times on
  local slack = 0.5 + (string.find(a.algorithm, 'bucket') and a.tokens * 1000000 / a.period or 0)
  local excess = s.used - count_of_node(a).used
  if excess > slack then
    if n.agreed ~= a.cluster then return end
    lower(s, a)
    clear(s)
  end
  if math.abs(excess) > slack then
    algorithm.know(s, a)
    s.dirty = true
  end
  set_agreed(s, a, a.cluster)
end
