-- Tells the other nodes how this node decides, and returns what they said last. The age of their messages is measured
-- from this node's previous message: if Redis or the machine was paused, all messages are equally late, and no node
-- seems to be gone.
-- KEYS[1]: the register of nodes. ARGV: this node's id, how it decides, the time of its last message with a reply, and
-- whether it has evicted keys.
-- Reply: when the register was made; the time of this node's previous message, or 0; the time of its message that is
-- stored now; the time of the last message of a node that has evicted keys, or 0; when the last outage began, or 0; and
-- then for each other node its id, its message, and how much older that is. All times are in microseconds.

local clock = redis.call('TIME')
local now = clock[1] * 1000000 + clock[2]
local FORGOTTEN = 3600000000
-- this long without a message of any node is an outage
local SILENCE = 1000000
local MADE, EVICTED, OUTAGE = '(made)', '(evicted)', '(outage)'

-- Keeps a time in a field of the register, and returns it. The field has the form of a message, because the loop below
-- deletes all other fields.
local function keep(field, time)
  redis.call('HSET', KEYS[1], field, time .. ' ' .. string.format('%.17g', now))
  return time
end

local function kept(field)
  return string.match(redis.call('HGET', KEYS[1], field) or '', '^(%S+) ')
end

local previous = string.match(redis.call('HGET', KEYS[1], ARGV[1]) or '', '^%S+ (%S+)$')
local last = tonumber(previous) or now
previous = previous or '0'
-- If Redis has lost messages, the old one stays until the node has learned of the loss. The reply may get lost too.
local stored = (tonumber(previous) or 0) < tonumber(ARGV[3]) and previous or string.format('%.17g', now)
if stored ~= previous then redis.call('HSET', KEYS[1], ARGV[1], ARGV[2] .. ' ' .. stored) end
local heard = tonumber(string.match(redis.call('HGET', KEYS[1], MADE) or '', ' (%S+)$') or '') or now
local outage = now - heard > SILENCE and string.format('%.17g', heard) or kept(OUTAGE) or '0'
local made = keep(MADE, kept(MADE) or string.format('%.17g', now))
local evicted = ARGV[4] == '1' and string.format('%.17g', now) or kept(EVICTED)
local reply = { made, previous, stored, evicted and keep(EVICTED, evicted) or '0', keep(OUTAGE, outage) }
redis.call('EXPIRE', KEYS[1], 3600)
local all = redis.call('HGETALL', KEYS[1])
for i = 1, #all, 2 do
  local word, at = string.match(all[i + 1], '^(%S+) (%S+)$')
  local age = now - (tonumber(at) or 0)
  if not word or age > FORGOTTEN then
    redis.call('HDEL', KEYS[1], all[i])
  elseif all[i] ~= ARGV[1] and all[i] ~= MADE and all[i] ~= EVICTED and all[i] ~= OUTAGE then
    reply[#reply + 1] = all[i]
    reply[#reply + 1] = word
    reply[#reply + 1] = string.format('%.0f', math.max(0, last - now + age))
  end
end
return reply
