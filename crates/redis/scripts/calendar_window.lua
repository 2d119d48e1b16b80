-- Calendar window: a counter that expires with its window. The caller says when its own window begins and ends, and
-- the clock of Redis decides whether that one applies, the one before, or the one after.
-- Stored as "calendar BEGINS ENDS USED".
local function calendar_none(a)
  if now < a.begins then
    return { number = a.window - 1, begins = now, ends = a.begins, used = 0, before = 0 }
  elseif now >= a.ends then
    return { number = a.window + 1, begins = a.ends, ends = math.max(a.next_ends, now + 1), used = 0, before = 0 }
  end
  return { number = a.window, begins = a.begins, ends = a.ends, used = 0, before = 0 }
end

algorithms['calendar-window'] = setmetatable({
  none = calendar_none,
  read = function(text, a)
    local begins, ends, used = string.match(text, '^calendar (%S+) (%S+) (%S+)$')
    begins, ends, used = tonumber(begins), tonumber(ends), tonumber(used)
    if not begins or not ends or not used or ends <= now then return nil end
    local s = calendar_none(a)
    if begins > now and begins - now <= TOLERANCE then
      -- the clock was put back a little, and the window must not be granted twice
      s.begins, s.ends = begins, ends
    end
    -- what was used stays used when the key gets another calendar
    s.used, s.moved = used, s.ends ~= ends
    return s
  end,
  write = function(s)
    return 'calendar ' .. exact(s.begins) .. ' ' .. exact(s.ends) .. ' ' .. exact(s.used), s.ends - now
  end,
}, { __index = window })
