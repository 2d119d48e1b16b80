-- The usual case: checks or charges, of which neither the node nor Redis has missed any.
-- A call has one or more batches. The requests of a batch are carried out together or not at all.
-- KEYS: for each request, the key of the count. The keys that the fields `merged`, `main` and `notes` name may follow.
-- ARGV: for each request, an object in JSON without its default values. `StoreQuery` in the core explains the fields.
-- Reply: a text for each batch. It has the time, and for each request ",GRANTED TAKEN MARK RECEIPT RECEIPT_LIFE WINDOW USED".
--
-- From the first other batch on, the files in `recovery` take over. They would give the same result for a usual batch, in
-- twice the time. The functions below return nil if a batch needs them, and have written nothing then.
-- They pass many values and few tables, because a table takes as long as a command.

-- Reads the node's receipt, see recovery/notes.lua. Returns its sum, and the text before that.
local function read_receipt(a, has_notes)
  local own = a.account .. ' ' .. exact(a.server)
  local stored, sum = string.match(has_notes and redis.call('HGET', a.notes, a.node) or '', '^(%S+ %d+) (%-?%d+)$')
  if stored == own then return parse(sum), own end

  local is_new = (a.sum or 0) == 0 and not (stored and string.match(stored, '%S+') == a.account)
  return is_new and 0 or nil, own
end

-- Reads the `text` of the notes, see recovery/notes.lua. Returns the mark, and the texts around the time of the last change.
local function read_notes(a, text, s, has_count, is_compared)
  local head, mark, kept, changed, agreed, resumed, fresh, begun, rest
  if type(text) == 'string' then
    head, mark, kept, changed, agreed, resumed, fresh, begun, rest =
      string.match(text, '^(%d+ 0 (%d+) %d+ %S+ %d+ )(%d+) (%d+) (%d+) (%d+) (%d%S*) (%d+)(.*)$')
  elseif not text and not has_count then
    mark, resumed = exact(a.node and a.mark or 0), a.outage and now_text or '0'
    head, kept, changed, fresh, begun, rest = '0 0 ' .. mark .. ' 0 0 0 ', '0', '0', '0', now_text, ' 0'
  end
  local has_windows = head and a.is_inline and string.find(rest, '^ %S+ 1')
  if not head or has_windows then return nil end

  local has_lost_key = (a.node and a.answered and a.answered < now and a.answered or now) < begun + 0
  local may_undo_refund = is_compared and not string.find(head, '^0')
  if has_lost_key or may_undo_refund or a.outage and a.outage > resumed + 0 then return nil end

  local cluster = a.cluster and exact(a.cluster) or '0'
  if not has_count then agreed = cluster end
  if agreed ~= '0' and (agreed ~= cluster or has_count and a.evicted and a.evicted > changed + 0) then return nil end
  if a.agrees and changed + QUIET <= now then
    local of_cluster = algorithms[a.algorithm].none(a)
    algorithms[a.algorithm].know(of_cluster, a)
    if agreed == '0' or math.abs(s.used - of_cluster.used) > 0.5 then return nil end
  end

  if a.is_fallback then head = string.gsub(head, '%d+( %S+ %d+ )$', now_text .. '%1') end
  return mark, head, kept, agreed, resumed, fresh, begun, rest
end

-- Carries out the request with the number `i`, and the rest of its batch. `is_denied` says whether an earlier one denies
-- the batch. Returns their reply, their number, and whether the batch is denied.
local function run_usual(i, is_denied)
  local a = read_request(i)
  if a.is_unusual then return nil end

  local algorithm, text = algorithms[a.algorithm], redis.pcall('GET', KEYS[i])
  local s = type(text) == 'string' and algorithm.read(text, a) or not text and not a.main and algorithm.none(a)
  if not s or s.moved then return nil end
  if s.written then algorithm.read_expiry(s, a, KEYS[i]) end

  local stored, is_compared = s.used, a.compare == 'raise' or not a.compare and not text
  if is_compared then algorithm.know(s, a) end

  -- the keys of fast limits usually have no notes
  local notes = redis.pcall('HGET', a.notes, 'notes')
  local sum, ends, mark, head, kept, agreed, resumed, fresh, begun, rest, receipt = 0, 0, '0'
  if notes or a.node or a.is_fallback or a.cluster or a.agrees then
    mark, head, kept, agreed, resumed, fresh, begun, rest = read_notes(a, notes, s, text, is_compared)
    if mark and a.node then sum, receipt = read_receipt(a, notes) end
    if not (mark and sum) then return nil end
    ends = parse(kept)
  end

  -- all requests of a batch are decided before the first is written
  local is_granted, taken = decide(algorithm, s, a)
  local later_reply, later = '', 0
  is_denied = is_denied or a.op == 'try' or not is_granted and not a.is_dry_run
  if a.has_next then later_reply, later, is_denied = run_usual(i + 1, is_denied) end
  if not later_reply then return nil end

  if is_denied then taken = 0 end
  sum = receipt and exact(sum + taken) or '0'
  if taken > 0 or s.used ~= stored or s.has_new_lapse and a.cost > 0 then
    algorithm.add(s, taken)
    local count, life = algorithm.write(s, a)
    store(KEYS[i], count, life)

    if receipt or a.is_fallback then
      local needed = notes_end(life)
      notes = head .. (needed > ends and exact(needed) or kept) .. ' ' .. now_text .. ' ' .. agreed .. ' ' .. resumed .. ' '
        .. exact(parse(fresh) + taken) .. ' ' .. begun .. rest
      if receipt then
        redis.call('HSET', a.notes, 'notes', notes, a.node, receipt .. ' ' .. sum)
      else
        redis.call('HSET', a.notes, 'notes', notes)
      end
      if needed > ends then
        ends = needed
        redis.call('EXPIRE', a.notes, exact(math.ceil((ends - now) / 1000000)))
      end
    end
  end

  local reply = (is_granted and ',1 ' or ',0 ') .. exact(taken) .. ' ' .. mark .. ' ' .. sum .. ' '
    .. (ends > now and format('%d', ends - now) or '0') .. ' ' .. algorithm.tell(s) .. later_reply
  return reply, later + 1, is_denied
end

if has_long_integers and run_batches(run_usual) then return replies end
