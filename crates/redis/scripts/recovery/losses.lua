-- Makes up for what Redis has lost, and for what a node has done without it.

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
  if not takes_total or a.server == 0 or a.handover then return nil end
  if is_older then return 'restore' end
  if not has_lost_receipt then return nil end

  local has_total_of_cluster = a.answered == 0 and not a.is_fallback
  if has_total_of_cluster then return 'raise' end
  local has_kept_count = n.begun == 0
  return has_kept_count and 'if_missing' or nil
end

-- Repeats what Redis has lost of the node's changes, and makes the node's reset. Also adds the handover of the node's earlier
-- process. Returns whether it has made a reset.
local function catch_up(s, a, is_found)
  local n, missed, is_new = s.notes, 0, false
  -- A node begins a new receipt with each period. Otherwise some tokens may have come back since, and are no longer in its
  -- total.
  local function still_used(tokens) return has_periods(a) and tokens or math.min(tokens, math.ceil(a.used)) end
  if n.resumed < a.outage then n.resumed, n.earlier, n.fresh = now, n.earlier + n.fresh, 0 end
  -- if another node has reset the key since the outage began, the refunded tokens are back already
  local is_reset_since = a.outage > 0 and n.mark * 1000 > a.outage and n.mark > math.max(a.mark, a.reset)
  if is_reset_since and a.is_catching_up then a.owed = math.max(0, a.owed) end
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
  if is_new and a.handover then
    local handover = still_used(is_reset_since and math.max(0, a.handover) or a.handover)
    owe(s, a, handover)
    n.sum, n.fresh = n.sum + handover, math.max(0, n.fresh + handover)
    notes.keep(n, life_of(s, a))
  end
  return resets
end

-- Reads a key, and makes up for the time in which the node was without Redis. Returns nil for a foreign value.
local function read(key, a)
  local algorithm, own = algorithms[a.algorithm], unless_resting(redis.pcall('GET', key), a)
  if type(own) == 'table' then
    if string.find(own.err, 'WRONGTYPE') then return nil end
    -- this raises the error
    own = redis.call('GET', key)
  end
  local text = own or inherited(a)
  local s = text and algorithm.read(text, a)
  if text and not s and not string.match(text, '^%l+ [%w%.%+%- ]+$') then return nil end
  local n, others = notes.read(a.notes), nil
  if a.is_inline then s, others = windows.read(s, text, n, a) end
  local is_found = s and true or false
  s = s or algorithm.none(a)
  if s.written then algorithm.read_expiry(s, a, key) end
  if not is_found and n.kept == 0 then notes.begin(n, a) end
  s.used_before, s.others = s.used, others
  -- a peek must not convert a count that a plan has yet to inherit
  s.algorithm, s.notes, s.dirty = algorithm, n, (s.moved or s.has_new_lapse) and a.cost > 0 or is_found and not own and not others
  a.known_at = math.max(a.answered, a.age and now - a.age or 0)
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

-- Adds the node's imports and the tokens that it owes.
local function take_report(s, a)
  delete_merged(a)
  local lacking = a.least > 0 and a.least - a.owed - s.used or 0
  local imported = math.max(0, math.min(lacking, a.most_added or math.huge))
  -- in this order, because a refund that finds too few tokens leaves a credit, which would pay for the import
  owe(s, a, imported)
  owe(s, a, a.owed)
  s.notes.sum = s.notes.sum + a.owed + math.ceil(imported - HAIR)
  s.notes.fresh = math.max(0, s.notes.fresh + a.owed)
end
