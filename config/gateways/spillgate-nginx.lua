-- rewrite_by_lua_file spillgate-nginx.lua: asks spillgate whether a request may pass, under the rule $spillgate_rule.
-- It runs before NGINX checks addresses and passwords, and can only deny a request. If spillgate does not respond, or
-- responds with 5xx, the request passes. Any other error fails it.
-- header_filter_by_lua_file and log_by_lua_file: report the status of the response, if spillgate has asked for that. One of
-- them is enough, so a server can have its own code for the other.

local HOST = "127.0.0.1"
local PORT = 8470
local CONNECT_TIMEOUT_MS = 50
local TIMEOUT_MS = 1000
-- A report that is under way takes two of the worker's connections.
local SENDING_MAX = 64
local WAITING_MAX = 1000
-- The client's headers that describe its own connection and body, or that would pass for those of a gateway.
local DROPPED = {
    "connection", "content-length", "expect", "transfer-encoding", "upgrade",
    "spillgate-reports", "x-original-method", "x-original-url",
}
local REPORTS_LINE = "\r\nspillgate-reports: 1"
-- The headers of a decision that the client gets.
local RETURNED = {
    "RateLimit", "RateLimit-Policy", "Retry-After", "Vary",
    "Access-Control-Allow-Origin", "Access-Control-Allow-Credentials", "Access-Control-Expose-Headers",
}

-- What outlasts a request. While reports are rejected, the checks don't claim any, so that `spillgate doctor` names the rule.
package.loaded.spillgate_worker = package.loaded.spillgate_worker or { waiting = {}, sending = 0 }
local worker = package.loaded.spillgate_worker

local function lines_of(header)
    return type(header) == "table" and header or { header }
end

-- Describes the client's request, as lines of headers.
local function describe()
    local headers = ngx.req.get_headers(0)
    for _, name in ipairs(DROPPED) do
        headers[name] = nil
    end
    -- HTTP/1.0 needs no Host, but a proxy before the node does
    headers["host"] = headers["host"] or "unknown"
    local chain = lines_of(headers["x-forwarded-for"])
    table.insert(chain, ngx.var.remote_addr)
    headers["x-forwarded-for"] = table.concat(chain, ", ")
    headers["x-forwarded-host"] = ngx.var.host
    headers["x-forwarded-method"] = ngx.var.request_method
    headers["x-forwarded-uri"] = ngx.var.request_uri

    local lines = {}
    for name, values in pairs(headers) do
        for _, value in ipairs(lines_of(values)) do
            table.insert(lines, name .. ": " .. value)
        end
    end
    return table.concat(lines, "\r\n")
end

-- Returns the head of the response, or nil and the cause.
local function exchange(socket, path, description)
    socket:settimeouts(CONNECT_TIMEOUT_MS, TIMEOUT_MS, TIMEOUT_MS)
    local is_done, cause = socket:connect(HOST, PORT)
    if not is_done then
        return nil, cause
    end

    local was_kept = socket:getreusedtimes() > 0
    local head
    is_done, cause = socket:send { "GET ", path, " HTTP/1.1\r\n", description, "\r\n\r\n" }
    if is_done then
        head, cause = socket:receiveuntil("\r\n\r\n")()
    end

    -- a node that stops responds to all that it has read
    if not head and was_kept and cause ~= "timeout" then
        socket:close()
        return exchange(socket, path, description)
    end
    return head, cause
end

local function headers_of(head)
    local headers = {}
    for name, value in (head or ""):gmatch("\n([%w-]+): ([^\r]*)") do
        headers[name:lower()] = value
    end
    return headers
end

-- Keeps a CDN from serving the denial to other clients.
local function deny(status, body)
    ngx.header["Cache-Control"] = "no-store"
    if not body then
        return ngx.exit(status)
    end

    ngx.status = status
    ngx.header["Content-Length"] = #body
    ngx.print(body)
    return ngx.exit(ngx.HTTP_OK) -- ends the request, with the status above
end

-- Handles a response that is no decision, or the lack of one.
local function handle_error(rule, status, cause)
    ngx.log(ngx.ERR, "spillgate did not decide for the rule ", rule, ": ", cause)
    if not status or status >= 500 then
        return -- the request passes; to deny it, return deny(503)
    end
    return deny(status == 431 and 431 or 500)
end

local function check()
    local rule = ngx.var.spillgate_rule
    -- try_files, index and error_page come here again
    if rule == "off" or ngx.var.spillgate_asked == "yes" then
        return
    end
    ngx.var.spillgate_asked = "yes"

    local description = describe()
    -- a configuration that does not report lacks this variable
    local claim = ngx.var.spillgate_reports and not worker.is_report_rejected and REPORTS_LINE or ""
    local socket = ngx.socket.tcp()
    local head, cause = exchange(socket, "/v1/allow/" .. rule, description .. claim)
    local response = headers_of(head)
    local status = head and tonumber(head:match(" (%d+)"))
    if status ~= 200 and not response["spillgate-denied"] then
        socket:close()
        return handle_error(rule, status, cause or head:match("[^\r]*"))
    end

    local length = tonumber(response["content-length"])
    local body = status ~= 200 and length and length > 0 and socket:receive(length)
    if response["connection"] ~= "close" and (body or length == 0) then
        socket:setkeepalive()
    end
    for _, name in ipairs(RETURNED) do
        if response[name:lower()] then
            ngx.header[name] = response[name:lower()]
        end
    end

    if body then
        ngx.header["Content-Type"] = response["content-type"]
        return deny(status, body)
    elseif status ~= 200 then
        return deny(status)
    end

    -- unlike ngx.ctx, a variable outlasts an internal redirect
    if response["spillgate-report"] and ngx.var.spillgate_reports then
        ngx.var.spillgate_check = table.concat({ response["spillgate-report"], rule, description }, "\n")
    end
end

local function warn_of_lost_report(path, cause)
    ngx.log(ngx.ERR, "spillgate did not take the report ", path, ": ", cause)
end

local function send_report(path, description)
    local socket = ngx.socket.tcp()
    local head, cause = exchange(socket, path, description .. REPORTS_LINE)
    local status = head and tonumber(head:match(" (%d+)"))
    if status and status < 500 then
        worker.is_report_rejected = status ~= 200
    end
    if status ~= 200 then
        socket:close()
        return warn_of_lost_report(path, cause or head:match("[^\r]*"))
    end

    if headers_of(head)["connection"] ~= "close" then
        socket:setkeepalive()
    end
end

-- The phases of a response can't use a socket, but a timer can. Each timer sends one report, because it frees no memory before its end.
local function send_waiting_reports()
    if #worker.waiting == 0 or worker.sending >= SENDING_MAX then
        return
    end

    local is_started, cause = ngx.timer.at(0, function()
        -- other timers may have run first
        local oldest = worker.sending < SENDING_MAX and table.remove(worker.waiting, 1)
        if oldest then
            worker.sending = worker.sending + 1
            send_report(oldest.path, oldest.description)
            worker.sending = worker.sending - 1
            send_waiting_reports()
        end
    end)
    if not is_started then
        ngx.log(ngx.ERR, "spillgate's reports have to wait: ", cause)
    end
end

local function report()
    local statuses, rule, description = (ngx.var.spillgate_check or ""):match("^(.-)\n(.-)\n(.*)")
    -- each status has three digits, so none is a part of another
    if not statuses or not statuses:find(ngx.var.status, 1, true) then
        return
    end

    -- the next phase must not report it again
    ngx.var.spillgate_check = ""

    local path = "/v1/report/" .. rule .. "/" .. ngx.var.status
    if #worker.waiting < WAITING_MAX then
        table.insert(worker.waiting, { path = path, description = description })
    else
        warn_of_lost_report(path, "too many reports are waiting")
    end
    send_waiting_reports()
end

if ngx.is_subrequest then
    return
elseif ngx.get_phase() == "header_filter" or ngx.get_phase() == "log" then
    return report()
end
return check()
