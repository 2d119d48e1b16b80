--- Renews the leases of a worker's requests, and releases them. The log phase can't use sockets, so a timer does both.
--- All leases share one timer, because NGINX allows only 1024, and none can be cancelled.
local http = require "spillgate.http"
local timer = require "spillgate.timer"

local M = {}

-- in seconds
local TICK = 0.05
local RETRY_PAUSE = 0.25
--- How much longer than a check a renewal or release may take, in milliseconds. No request waits for them.
local BACKGROUND_WAIT = 1000

--- The leases that are not released yet, by id.
local held = {}
--- What each request keeps of its lease. An internal redirect can drop that before the log phase.
local handles = setmetatable({}, { __mode = "v" })
local is_ticking, is_attending = false, false

local function attend(id, lease)
  local is_over, sent = lease.is_over or not handles[id], ngx.now()
  local response = http.send(lease.conf, is_over and "DELETE" or "POST", "/v1/leases/" .. id .. (is_over and "" or "/renew"), "", BACKGROUND_WAIT)
  local status = response and response.status
  if status == 200 and not is_over then
    lease.expires, lease.due = sent + lease.ttl, lease.is_over and 0 or sent + lease.ttl / 3
  elseif status == 200 or status == 410 or ngx.now() >= lease.expires then
    held[id] = nil
    if not is_over or status == 410 then ngx.log(ngx.WARN, "spillgate: a request goes on although its lease is lost") end
  else
    lease.due = ngx.now() + math.min(RETRY_PAUSE, lease.ttl / 10)
  end
end

local function attend_due()
  local due = {}
  for id, lease in pairs(held) do
    if lease.due <= ngx.now() then due[id] = lease end
  end
  for id, lease in pairs(due) do
    local ok, err = pcall(attend, id, lease)
    if not ok then
      held[id] = nil
      ngx.log(ngx.ERR, "spillgate: ", err)
    end
  end
end

local function tick()
  if is_attending then return end
  is_attending = true
  attend_due()
  -- A worker that is exiting repeats no timer, but still has requests.
  while ngx.worker.exiting() and next(held) do
    ngx.sleep(TICK)
    attend_due()
  end
  is_attending = false
end

--- Makes sure that `tick` runs. NGINX repeats a timer from `every` even if it has dropped a run for `lua_max_running_timers`.
local function keep_ticking()
  if not ngx.worker.exiting() then
    is_ticking = is_ticking or timer.every(TICK, tick)
  elseif not is_attending then
    timer.at(0, tick)
  end
end

--- Keeps renewing a lease that lives for `ttl` seconds. Returns the argument for `release`.
function M.hold(conf, id, ttl)
  local handle = { id = id }
  handles[id] = handle
  held[id] = { conf = conf, ttl = ttl, expires = ngx.now() + ttl, due = ngx.now() + ttl / 3 }
  keep_ticking()
  return handle
end

local function release_now(_, id, lease)
  if held[id] then attend(id, lease) end
end

--- Releases a lease in the background. Works in any phase, and accepts nil.
function M.release(handle)
  local lease = handle and held[handle.id]
  if not lease or lease.is_over then return end
  lease.is_over = true
  -- the shared timer would keep the next request waiting, so it only takes over if this one fails
  lease.due = timer.at(0, release_now, handle.id, lease) and ngx.now() + RETRY_PAUSE or 0
  keep_ticking()
end

return M
