-- Token bucket: allows bursts up to the capacity, and refills at the rate. Its state is the number of missing tokens,
-- and when they were counted. Stored as "bucket MISSING MICROSECONDS".
local bucket = {}

function bucket.none()
  return { used = 0 }
end

function bucket.read(text, a)
  local used, at = string.match(text, '^bucket (%S+) (%S+)$')
  used, at = tonumber(used), tonumber(at)
  if not used or not at then return nil end
  if now > at then used = used - (now - at) * a.tokens / a.period end
  return { used = used > 0 and used or 0 }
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

-- A key expires a second after its bucket is full. If a debt would last longer, the key was written under a higher rate.
-- Its usage then lapses with the key, so that the lower rate locks nobody out.
function bucket.read_lapse(s, a, key)
  local expires_in = redis.pcall('PTTL', key)
  if type(expires_in) ~= 'number' or expires_in < 0 or expires_in * 1000 >= s.used * a.period / a.tokens then return end

  if expires_in <= 1000 then
    s.used = 0
  else
    s.lapse = { after = (expires_in - 1000) * 1000, used = s.used, time_per_token = a.period / a.tokens }
  end
end

-- The time until a bucket with a lapse is full. Later charges take their usual time.
local function lapses_in(s)
  local lapse = s.lapse
  return math.min(s.used * lapse.time_per_token, lapse.after + math.max(0, s.used - lapse.used) * lapse.time_per_token)
end

function bucket.write(s, a)
  return 'bucket ' .. exact(s.used) .. ' ' .. now_text, s.lapse and lapses_in(s) or s.used * a.period / a.tokens
end

function bucket.tell(s)
  return (s.lapse and exact(lapses_in(s)) or '0') .. ' ' .. exact(s.used)
end

algorithms['token-bucket'] = bucket
