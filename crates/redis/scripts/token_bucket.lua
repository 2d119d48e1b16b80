-- Token bucket: allows bursts up to the capacity, and refills at the rate. Its state is the number of missing tokens,
-- and when they were counted. Stored as "bucket MISSING MICROSECONDS.TAG".
--
-- The tag is "0" and the nanoseconds for each token. During a lapse, it is "00" and the time of the lapse. A stored
-- value may lack the dot and the tag.
local bucket = {}

local function rate_tag(a)
  return '0' .. exact(math.min(9e15, math.ceil(a.period * 1000 / a.tokens)))
end

function bucket.none()
  return { used = 0 }
end

function bucket.read(text, a)
  local used, at, tag = string.match(text, '^bucket (%S+) (%d+)%.?(%d*)$')
  used, at = tonumber(used), tonumber(at)
  if not used or not at then return nil end

  local passed = now > at and now - at or 0
  local missing = used - passed * a.tokens / a.period
  if missing <= 0 then return { used = 0 } end
  return { used = missing, written = tag ~= rate_tag(a) and { used = used, ago = passed, tag = tag } or nil }
end

function bucket.clear(s)
  s.used, s.lapse = 0, nil
end

function bucket.know(s, a)
  s.used = math.max(s.used, a.used)
end

function bucket.owe(s, a, tokens)
  s.used = math.max(0, s.used + tokens)
end

function bucket.add(s, tokens)
  s.used = s.used + tokens
end

function bucket.free(s, a)
  return a.capacity - s.used
end

-- The time until the bucket would be full as it was `written`. Without a rate in its tag, only the key's expiry tells that:
-- a key expires a second after its bucket is full.
local function old_full_in(written, key)
  local nanoseconds = tonumber(string.match(written.tag, '^0([1-9]%d*)$'))
  if nanoseconds then return math.max(0, math.ceil(written.used * nanoseconds / 1000) - written.ago) end

  local expires_in = redis.pcall('PTTL', key)
  return type(expires_in) == 'number' and expires_in >= 0 and math.max(0, expires_in - 1000) * 1000
end

-- Corrects a state that was `written` under another rate, or with a lapse.
--
-- Nobody knows when the rate has changed, so the key gets the better of the two refills. If it is still in debt, its usage
-- lapses when the old bucket would have been full.
function bucket.read_expiry(s, a, key)
  local full_in = old_full_in(s.written, key)
  if not full_in then return end

  local time_per_token = a.period / a.tokens
  local lasting = full_in / time_per_token

  local lapses_at = tonumber(string.match(s.written.tag, '^00(%d+)$'))
  if not lapses_at then
    -- the expiry is rounded to milliseconds, which must add no tokens
    local latest = full_in > 0 and full_in + 2000 or 0
    s.used = math.min(s.used, s.written.used * latest / math.max(1, latest + s.written.ago))
    s.has_new_lapse = s.used > a.capacity and s.used > lasting + 2000 / time_per_token
    lapses_at = s.has_new_lapse and now + full_in
  end

  if lapses_at and lapses_at > now then
    s.lapse = { at = lapses_at, tokens = s.used - lasting, time_per_token = time_per_token }
  elseif lapses_at then
    s.used = math.min(s.used, lasting)
  end
end

-- Corrects a state that has not been the key's own. `text` is its stored form, if it has one.
--
-- A debt from another window's grants lapses when a bucket that was empty after the last of them is full.
function bucket.resume(s, a, text)
  s.written = nil
  if s.used <= a.capacity then return end

  local time_per_token = a.period / a.tokens
  local changed_at = string.match(text or '', '^%S+ %S+ (%d+)') or now
  local at = tonumber(string.match(text or '', '%.00(%d+)$')) or math.ceil(changed_at + a.capacity * time_per_token)
  if at <= now then return bucket.clear(s) end

  s.lapse = { at = at, tokens = s.used - (at - now) / time_per_token, time_per_token = time_per_token }
end

-- The tokens that will lapse. Those that were refunded don't come back a second time.
local function lapsing(s)
  local lapse = s.lapse
  return lapse and math.min(lapse.tokens, s.used - (lapse.at - now) / lapse.time_per_token) or 0
end

function bucket.write(s, a)
  local tokens = math.max(0, lapsing(s))
  local tag = tokens > 0 and '00' .. exact(math.min(9e15, s.lapse.at)) or rate_tag(a)
  return 'bucket ' .. exact(s.used) .. ' ' .. now_text .. '.' .. tag, (s.used - tokens) * a.period / a.tokens
end

function bucket.tell(s)
  local tokens = lapsing(s)
  if tokens <= 0 then return '0 ' .. exact(s.used) end
  return exact(s.lapse.at - now) .. ' ' .. exact(s.used) .. ' ' .. exact(tokens)
end

algorithms['token-bucket'] = bucket
