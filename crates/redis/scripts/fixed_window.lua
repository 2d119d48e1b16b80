-- Fixed windows, numbered from the epoch: the tokens used in one window and in the one before.
-- Stored as "window PERIOD NUMBER USED BEFORE".
local window = {}

function window.none(a)
  return { number = math.floor(now / a.period), used = 0, before = 0 }
end

function window.read(text, a)
  local period, number, used, before = string.match(text, '^window (%S+) (%S+) (%S+) (%S+)$')
  period, number, used, before = parse(period), parse(number), parse(used), parse(before)
  if not period or not number or not used or not before then return nil end
  local s = window.none(a)
  if period ~= a.period then
    -- what was used stays used when the key gets another period
    s.used, s.moved = (number + 1) * period > now and used or 0, true
    return s
  end
  if number > s.number then
    if number - s.number <= math.ceil(TOLERANCE / a.period) then
      s.number = number
    else
      -- the clock was put back, which must not free any tokens
      before, used = 0, used + before
    end
  elseif number == s.number - 1 then
    before, used = used, 0
  elseif number < s.number then
    before, used = 0, 0
  end
  s.used, s.before = used, before
  return s
end

function window.know(s, a)
  if a.window >= s.number then
    s.used = math.max(s.used, a.used)
  elseif a.window == s.number - 1 then
    s.before = math.max(s.before, a.used)
  end
end

function window.owe(s, a, tokens)
  if a.window >= s.number then
    s.used = math.max(0, s.used + tokens)
  elseif a.window == s.number - 1 then
    s.before = math.max(0, s.before + tokens)
  end
end

function window.refund(s, a)
  -- a lease gets nothing back from a window that the node has not seen begin yet
  if not a.lease_granted or a.window >= s.number then s.used = math.max(0, s.used - a.cost) end
end

function window.add(s, tokens)
  s.used = s.used + tokens
end

function window.tell(s)
  return exact(s.number) .. ' ' .. exact(s.used)
end

function window.free(s, a)
  return a.capacity - s.used
end

function window.write(s, a)
  local text = 'window ' .. exact(a.period) .. ' ' .. exact(s.number) .. ' ' .. exact(s.used) .. ' ' .. exact(s.before)
  return text, math.max(0, (s.number + 1) * a.period - now)
end

algorithms['fixed-window'] = window
