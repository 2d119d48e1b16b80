--- Remembers which daemons hang, so that a worker's later requests don't wait for them.
local timer = require "spillgate.timer"

local M = {}

--- The least time for which one probe waits, in milliseconds.
local PROBE_TIMEOUT = 1000

--- Until when each URL counts as hanging. Only a running probe extends this, so a timer that NGINX drops does no harm.
local ends = {}
local answered_at = {}

function M.note_answer(url)
  answered_at[url] = ngx.now()
end

function M.is_known(url)
  return (ends[url] or 0) > ngx.now()
end

--- Marks a daemon as hanging until `is_silent(timeout)` returns false. That function asks the daemon for something harmless.
function M.begin(url, timeout, is_silent)
  -- A daemon that answers other requests has only held this one.
  if M.is_known(url) or (ngx.now() - (answered_at[url] or 0)) * 1000 < timeout / 2 then return end
  timeout = math.max(timeout, PROBE_TIMEOUT)
  ends[url] = ngx.now() + PROBE_TIMEOUT / 1000
  timer.at(0, function()
    repeat
      -- The connection and the response can each take the whole timeout.
      ends[url] = ngx.now() + 3 * timeout / 1000
    until ngx.worker.exiting() or not is_silent(timeout)
    ends[url] = nil
  end)
end

return M
