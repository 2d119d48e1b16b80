-- The further counts of a key that has had plans with different periods.

-- The key `main` may hold one count for all plans of a key. A plan that has a count of its own begins with that count
-- if it is of the plan's period.
local function inherited(a)
  local text = a.main and not a.merged and redis.pcall('GET', a.main)
  if type(text) ~= 'string' then return false end
  local kind, first, second = string.match(text, '^(%l+) (%S+) (%S+)')
  local is_same_calendar = kind == 'calendar' and tonumber(first) == a.begins and tonumber(second) == a.ends
  return (is_same_calendar or (kind == 'window' or kind == 'parts') and tonumber(first) == a.period) and text
end

-- Returns a stored count, unless the node has its usage in another row than the running one. The node reports that usage
-- if the key returns to the period. The field has "@BEGINS-ENDS" for each such period.
local function unless_resting(text, a)
  if not a.resting or type(text) ~= 'string' then return text end
  local kind, first, second = string.match(text, '^(%l+) (%S+) (%S+)')
  first, second = tonumber(first) or 0, tonumber(second) or 0
  if kind == 'window' then first, second = first * second, first * (second + 1) end
  for begins, ends in string.gmatch(a.resting, '@(%d+)-(%d+)') do
    if tonumber(begins) == first and tonumber(ends) == second then return false end
  end
  return text
end

-- Deletes the key's counts that the node has merged into another. The field has their tags, each after an "@".
-- The node sends the merged total, but without peers it may not know all that these counts have.
local function delete_merged(a)
  for tag in string.gmatch(a.merged or '', '@%x+') do
    local key = tag == '@0' and a.main or a.main .. tag
    local text = unless_resting(redis.pcall('GET', key), a)
    local merged = type(text) == 'string' and algorithms[a.algorithm].read(text, a)
    a.least = math.max(a.least, merged and merged.used or 0)
    redis.pcall('EXPIRE', key, 0)
  end
end
