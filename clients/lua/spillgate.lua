--- Asks spillgate whether to allow a request. Kong, APISIX and any NGINX with the Lua module can load this.
local cjson = require "cjson.safe"
local http = require "spillgate.http"
local keys = require "spillgate.key"
local leases = require "spillgate.leases"

local M = {}

--- How many times this worker has decided without spillgate.
M.unavailable_count = 0
--- A function that the gateway may set. It gets the cause and the plugin's settings at each of those decisions.
M.on_unavailable = nil

--- The headers for clients: the names that spillgate sends, and their usual spelling.
local HEADERS = { ["ratelimit"] = "RateLimit", ["ratelimit-policy"] = "RateLimit-Policy", ["retry-after"] = "Retry-After" }

--- How long a node may ask its peers for a free slot, in milliseconds.
local CONFIRM_WAIT = 500

--- At this path, a node without a share decides provisionally.
local LAST_RESORT = "/v1/check?gateway"

--- The least time between two messages about one subject, in seconds.
local LOG_PAUSE = 60

--- Kong has `ngx.null` for a setting that is absent.
local function is_set(value) return value ~= nil and value ~= ngx.null end

M.check_url = http.check_url

--- Returns true, or false and the error.
function M.check_key_part(part)
  if part == "consumer" or part == "address" or part:find("^header:[%w_.-]+$") then return true end
  return false, ("key %q must be consumer, address or header:NAME"):format(part)
end

--- Returns true, or false and the error.
function M.check_plan(plan)
  if plan:find("^header:[%w_.-]+$") or plan:find("^[%w_.-]+$") then return true end
  return false, ("plan %q must be the name of a plan or header:NAME"):format(plan)
end

--- The first part of `conf.key` that the request has.
local function key_of(conf, request)
  for _, part in ipairs(conf.key) do
    local header = part:match("^header:(.+)")
    -- a gateway may look only at the first hundred headers
    local value = header and (request.header(header) or ngx.req.get_headers(0)[header]) or part == "consumer" and request.consumer
    -- a header with several lines
    if type(value) == "table" then value = value[1] end
    if value and value ~= "" then return keys.of_value(tostring(value)) end
    if part == "address" then break end
  end
  return keys.of_address()
end

--- The plan of the request, and whether that is fixed. A header that comes twice names none, because the client may have written either.
local function plan_of(conf)
  if not is_set(conf.plan) then return nil end
  local header = conf.plan:match("^header:(.+)")
  if not header then return conf.plan, true end
  local value = ngx.req.get_headers(0)[header:lower()]
  return type(value) == "string" and value ~= "" and value or nil
end

local logged_at = {}

local function log_rarely(subject, ...)
  if ngx.now() < (logged_at[subject] or 0) + LOG_PAUSE then return end
  logged_at[subject] = ngx.now()
  -- The default level of NGINX's log hides warnings.
  ngx.log(ngx.ERR, ...)
end

--- Decides as `conf.unavailable` says, and makes that visible.
local function undecided(conf, limit, cause)
  M.unavailable_count = M.unavailable_count + 1
  log_rarely(conf.url .. " " .. limit, "spillgate did not decide: ", cause, " (", M.unavailable_count, " times so far in this worker)")
  if M.on_unavailable then
    local ok, err = pcall(M.on_unavailable, cause, conf)
    if not ok then log_rarely("callback", "spillgate: on_unavailable has failed: ", tostring(err)) end
  end
  return { allowed = conf.unavailable == "allow" }, {}
end

--- Fails the request. A mistake in the settings is no outage, because it must not switch the limit off.
local function rejected(conf, limit, cause)
  log_rarely("rejected " .. conf.url .. " " .. limit, "spillgate rejected the request at ", conf.url, ": ", cause)
  return { allowed = false, status = 500 }, {}
end

--- Returns spillgate's decision and the headers for the client. During an outage, `conf.unavailable` applies.
--- Unless `needs_plan` is true, an unknown plan means the limit's own rate, and is removed from `check`.
local function ask(conf, path, check, needs_plan, wait)
  local response, err = http.send(conf, "POST", path, cjson.encode(check), wait)
  if not response then return undecided(conf, check.limit, err) end

  local status = response.status
  local is_untaken = status == 503 and response.body:find('"taken":false', 1, true)
  if is_untaken and path == "/v1/check" and conf.unavailable == "allow" then
    return ask(conf, LAST_RESORT, check, needs_plan, wait)
  end

  -- a node without a share is unavailable for a plan that it does not know
  local may_lack_plan = status == 400 or status == 422 or is_untaken and path == LAST_RESORT
  if check.plan and not needs_plan and may_lack_plan then
    check.plan = nil
    return ask(conf, path, check, false, wait)
  end
  -- the key holds too many leases
  if status == 429 then return { allowed = false }, {} end

  local decision = status == 200 and cjson.decode(response.body)
  if type(decision) ~= "table" or type(decision.allowed) ~= "boolean" then
    local handle = (status >= 500 or path == LAST_RESORT) and undecided or rejected
    return handle(conf, check.limit, ("status %d: %s"):format(status, response.body:sub(1, 500)))
  end

  local headers = {}
  for name, usual in pairs(HEADERS) do headers[usual] = response.headers[name] end
  return decision, headers
end

--- The results of `M.check`.
local function outcome(decision, headers, lease)
  if decision.allowed then return true, headers, lease end
  -- keeps a CDN from serving this response to other clients
  headers["Cache-Control"] = "no-store"
  return false, headers, lease, decision.status or 429
end

--- Returns whether to allow the request, headers for the response, and the lease if `conf.concurrency_limit` gave one.
--- If the request is not allowed, a fourth result is its status: 429, or 500 if spillgate has rejected the settings.
--- `request` has the gateway's `consumer` and a function `header`. Keep the lease in the request's context, and pass it
--- to `release` in the log phase, also if the request is not allowed.
function M.check(conf, request)
  local key = key_of(conf, request)
  -- one of the two limits must have a fixed plan
  local plan, needs_plan = plan_of(conf)
  local decision, headers, lease = { allowed = true }, {}, nil

  -- the slot comes first, because it can be given back
  if is_set(conf.concurrency_limit) then
    local wait = is_set(conf.wait) and conf.wait or 0
    local check = { limit = conf.concurrency_limit, key = key, plan = plan, wait_ms = wait, holder = ngx.var.hostname }
    decision, headers = ask(conf, "/v1/leases", check, needs_plan and not is_set(conf.limit), wait + CONFIRM_WAIT)
    lease = decision.lease and leases.hold(conf, decision.lease, decision.expires_in_ms / 1000)
    needs_plan = needs_plan and not check.plan
  end
  if not decision.allowed or not is_set(conf.limit) then return outcome(decision, headers, lease) end

  local rate, more = ask(conf, "/v1/check", { limit = conf.limit, key = key, plan = plan }, needs_plan)
  for name, value in pairs(more) do headers[name] = headers[name] and name ~= "Retry-After" and value .. ", " .. headers[name] or value end
  -- under a leaky bucket, the request waits for its turn
  if rate.allowed and (rate.delay_ms or 0) > 0 then ngx.sleep(rate.delay_ms / 1000) end
  return outcome(rate, headers, lease)
end

M.release = leases.release

return M
