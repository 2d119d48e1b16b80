-- Refunds, resets, and the tokens that a node owes.

local function clear(s)
  if s.algorithm.clear then s.algorithm.clear(s) else s.used, s.before = 0, 0 end
end

local function refund(s, a)
  if s.algorithm.refund then s.algorithm.refund(s, a) else s.used = math.max(0, s.used - a.cost) end
end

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
  clear(s)
  s.algorithm.add(s, kept)
  s.others = s.others and {}
  s.notes.mark, s.notes.told_at, s.notes.credit, s.notes.fresh = mark, now, 0, kept
end

local function owe(s, a, tokens)
  local n = s.notes
  if tokens < 0 then lower(s, a) end
  -- the nodes report in any order, so a refund may come before its grant
  if a.is_catching_up and tokens < 0 then
    n.credit = n.credit + math.max(0, -tokens - s.used)
  elseif a.is_catching_up and n.credit > 0 then
    local paid = math.min(tokens, n.credit)
    tokens, n.credit, n.dirty = tokens - paid, n.credit - paid, true
  end
  if tokens ~= 0 then
    s.algorithm.owe(s, a, tokens)
    s.dirty = true
  end
end

-- Carries out a refund or a reset. Returns the tokens that it has given back.
local function lower_by_request(s, a)
  local before = s.used
  local is_reset_since = a.lease_granted and s.notes.mark > a.lease_granted
  if a.op == 'reset' then
    reset(s, a, math.max(a.mark, s.notes.mark + 1), 0)
  elseif before > HAIR and a.cost > 0 and not is_reset_since then
    lower(s, a)
    refund(s, a)
  end
  return math.ceil(before - s.used - HAIR)
end
