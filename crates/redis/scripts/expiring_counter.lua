-- Expiring counter: a window that begins with the first token taken, in whole milliseconds. Its end is 0 while none is
-- running. Nodes and Redis tell each other the time that is left of it, so their clocks may differ.
-- Stored as "counter END USED".
local counter = {}
local now_ms = math.floor(now / 1000)

function counter.none(a)
  return { ends = 0, used = 0, period = math.ceil(a.period / 1000) }
end

function counter.read(text, a)
  local ends, used = string.match(text, '^counter (%S+) (%S+)$')
  ends, used = tonumber(ends), tonumber(used)
  if not ends or not used then return nil end
  local s = counter.none(a)
  if ends > now_ms + s.period + math.max(s.period, TOLERANCE / 1000) then
    -- the clock was put back, or the period has become much shorter
    s.ends, s.used, s.moved = now_ms + s.period, used, true
  elseif ends > now_ms then
    s.ends, s.used = ends, used
  end
  return s
end

-- Whether the node's window is the one that runs here. It becomes that one if none is running.
local function joins(s, a)
  if a.window > 0 and s.ends == 0 then
    s.ends = now_ms + a.window
  end
  -- a query takes time, so the node's last window may seem to reach a little into this one
  return a.window > 0 and s.ends - (now_ms + a.window) < s.period - math.min(s.period / 2, 1000)
end

function counter.know(s, a)
  if joins(s, a) then
    s.used = math.max(s.used, a.used)
  end
end

function counter.owe(s, a, tokens)
  if joins(s, a) then
    s.used = math.max(0, s.used + tokens)
  end
end

function counter.add(s, tokens)
  if tokens > 0 and s.ends == 0 then
    s.ends, s.begun = now_ms + s.period, true
  end
  s.used = s.used + tokens
  -- a refused batch begins no window
  if s.begun and s.used == 0 then
    s.ends = 0
  end
end

function counter.clear(s)
  s.ends, s.used = 0, 0
end

function counter.free(s, a)
  return a.capacity - s.used
end

function counter.write(s)
  return 'counter ' .. exact(s.ends) .. ' ' .. exact(s.used), math.max(0, s.ends * 1000 - now)
end

function counter.tell(s)
  return exact(math.max(0, s.ends - now_ms)) .. ' ' .. exact(s.used)
end

algorithms['expiring-counter'] = counter
