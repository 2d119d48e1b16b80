--- A circuit breaker: remembers which daemons hang, so that a worker's later requests don't wait for them.
local timer = require "spillgate.timer"

local M = {}

--- The least time for which one probe waits, in milliseconds.
local PROBE_TIMEOUT = 1000

--- Until when each URL's breaker is open. Only a running probe extends this, so a timer that NGINX drops does no harm.
local open_until = {}
local responded_at = {}

function M.note_response(url)
  responded_at[url] = ngx.now()
end

function M.is_open(url)
  return (open_until[url] or 0) > ngx.now()
end

--- Opens the breaker until `is_silent(timeout)` returns false. That function sends the daemon a probe.
function M.trip(url, timeout, is_silent)
  -- A daemon that responds to other requests has only held this one.
  if M.is_open(url) or (ngx.now() - (responded_at[url] or 0)) * 1000 < timeout / 2 then return end
  timeout = math.max(timeout, PROBE_TIMEOUT)
  open_until[url] = ngx.now() + PROBE_TIMEOUT / 1000
  timer.at(0, function()
    repeat
      -- The connection and the response can each take the whole timeout.
      open_until[url] = ngx.now() + 3 * timeout / 1000
    until ngx.worker.exiting() or not is_silent(timeout)
    open_until[url] = nil
  end)
end

return M
