-- What is kept beside the count of a key, in a hash of its own. Keys of fast limits usually have none.
--
-- The field "notes" holds these numbers:
--   lowered  when tokens were last given back. An older total of a node must not bring them back
--   credit   refunded tokens whose grants another node has yet to report
--   mark     the mark of the last reset
--   written  when a node in fallback mode last changed the count
--   told     the total from which the count was restored after a loss of data
--   told_at  when Redis had told that total
--   kept     until when the hash is needed
--   changed  when the count last changed
--   agreed   the id of the cluster that has all tokens of the count, or 0
--   resumed  when a node without peers first asked for the count after an outage of Redis
--   fresh    the tokens that have been added since
--   begun    when the count was made, or 0 if it is older than the hash
--   earlier  the tokens that were added between `begun` and `resumed`
-- A stored field may end after `kept` or any later number. The missing ones are 0, so a count without `agreed` is not lowered.
-- A further "1" says that the field "windows" is in use, see windows.lua.
-- After a restore, the field ends with " | " and `told_count`. That is `told` in the stored form of a count, so it refills
-- or expires as a count does.
-- Each other field is named after a node, and holds its receipt: "ACCOUNT SERVER SUM".
local notes = {}

-- how long a credit waits for its grant, in microseconds
local CREDIT_LIFE = 5000000
local NOTES = {
  'lowered', 'credit', 'mark', 'written', 'told', 'told_at', 'kept', 'changed', 'agreed', 'resumed', 'fresh', 'begun',
  'earlier',
}

function notes.read(key)
  local text = redis.pcall('HGET', key, 'notes') or ''
  -- while a slot of a Redis Cluster moves, a key that does not exist counts as being on the other server
  local n = { key = key, sum = 0, is_elsewhere = type(text) == 'table' }
  text = n.is_elsewhere and '' or text
  n.told_count = string.match(text, ' | (.+)$')
  local next_word = string.gmatch(string.match(text, '^[^|]*'), '%S+')
  for _, name in ipairs(NOTES) do
    n[name] = tonumber(next_word() or 0) or 0
  end
  n.has_windows = next_word() == '1'
  if now - n.lowered > CREDIT_LIFE then n.credit = 0 end
  -- the clock was put back, so this count's own totals would seem older than the count
  if now < n.begun then n.begun, n.dirty = 0, true end
  return n
end

-- Notes that the key has neither a count nor a hash. If these were deleted, no node may repeat their last reset.
function notes.begin(n, a)
  n.begun = now
  if a.server > 0 and a.op ~= 'reset' then n.mark = a.mark end
end

-- Reads the node's receipt. Returns by how much it is behind the node's own sum, once after each failover. Also
-- returns whether it is that one time.
function notes.read_receipt(n, a)
  if n.is_elsewhere then return 0 end
  local account, server, sum = string.match(redis.call('HGET', n.key, a.node) or '', '^(%S+) (%S+) (%S+)$')
  local is_own = account == a.account
  n.sum, n.server = is_own and tonumber(sum) or 0, is_own and tonumber(server) or 0
  local is_new = a.server > n.server
  n.server, n.has_receipt, n.sum_read = math.max(n.server, a.server), true, n.sum
  -- an earlier process can't know whether Redis has lost all its data, after which the totals have its changes
  if not is_new or not a.sum or a.handover and not is_own then return 0, is_new end
  local missed = a.sum - n.sum
  n.sum = a.sum
  -- the difference includes a lost reset, so no other node may repeat that
  if missed ~= 0 and a.op ~= 'reset' then n.mark = math.max(n.mark, a.mark) end
  return missed, true
end

-- Keeps the hash for at least `life` microseconds.
function notes.keep(n, life)
  n.kept, n.dirty = math.max(n.kept, notes_end(life)), true
end

function notes.write(n, a)
  if n.is_elsewhere then return end
  local words = {}
  for i, name in ipairs(NOTES) do
    words[i] = exact(n[name])
  end
  words[#words + 1] = n.has_windows and '1' or nil
  words[#words + 1] = n.told_count and '| ' .. n.told_count
  redis.call('HSET', n.key, 'notes', table.concat(words, ' '))
  if n.has_receipt and a.node then
    redis.call('HSET', n.key, a.node, a.account .. ' ' .. exact(n.server) .. ' ' .. exact(n.sum))
  end
  redis.call('EXPIRE', n.key, exact(math.ceil(math.min(LIFE_MAX, n.kept - now) / 1000000)))
end
