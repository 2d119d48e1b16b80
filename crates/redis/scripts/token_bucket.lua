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

function bucket.write(s, a)
  return 'bucket ' .. exact(s.used) .. ' ' .. now_text, s.used * a.period / a.tokens
end

function bucket.tell(s)
  return '0 ' .. exact(s.used)
end

algorithms['token-bucket'] = bucket
