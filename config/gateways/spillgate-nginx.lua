-- rewrite_by_lua_file spillgate-nginx.lua: asks spillgate whether a request may pass, under the rule $spillgate_rule.
-- It runs before NGINX checks addresses and passwords, and can only deny a request.

local HOST = "127.0.0.1"
local PORT = 8470
local CONNECT_TIMEOUT_MS = 50
local TIMEOUT_MS = 1000
-- The client's headers that describe its own connection and body, or that would pass for those of ingress-nginx.
local DROPPED = { "connection", "content-length", "expect", "transfer-encoding", "upgrade", "x-original-method", "x-original-url" }
-- The headers of a decision that the client gets.
local RETURNED = {
    "RateLimit", "RateLimit-Policy", "Retry-After", "Vary",
    "Access-Control-Allow-Origin", "Access-Control-Allow-Credentials", "Access-Control-Expose-Headers",
}

local function lines_of(header)
    return type(header) == "table" and header or { header }
end

local function request_for(rule)
    local headers = ngx.req.get_headers(0)
    for _, name in ipairs(DROPPED) do
        headers[name] = nil
    end
    local chain = lines_of(headers["x-forwarded-for"])
    table.insert(chain, ngx.var.remote_addr)
    headers["x-forwarded-for"] = table.concat(chain, ", ")
    headers["x-forwarded-host"] = ngx.var.host
    headers["x-forwarded-method"] = ngx.var.request_method
    headers["x-forwarded-uri"] = ngx.var.request_uri
    local lines = { "GET /v1/allow/" .. rule .. " HTTP/1.1" }
    for name, values in pairs(headers) do
        for _, value in ipairs(lines_of(values)) do
            table.insert(lines, name .. ": " .. value)
        end
    end
    return table.concat(lines, "\r\n") .. "\r\n\r\n"
end

-- Returns the head of the response, or nil and the cause.
local function exchange(socket, request)
    socket:settimeouts(CONNECT_TIMEOUT_MS, TIMEOUT_MS, TIMEOUT_MS)
    local is_done, cause = socket:connect(HOST, PORT)
    if is_done then
        is_done, cause = socket:send(request)
    end
    if not is_done then
        return nil, cause
    end
    return socket:receiveuntil("\r\n\r\n")()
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

local rule = ngx.var.spillgate_rule
-- try_files, index, error_page and auth_request come here again
if rule == "off" or ngx.is_subrequest or ngx.var.spillgate_asked == "yes" then
    return
end
ngx.var.spillgate_asked = "yes"

local socket = ngx.socket.tcp()
local head, cause = exchange(socket, request_for(rule))
local response = {}
for name, value in (head or ""):gmatch("\n([%w-]+): ([^\r]*)") do
    response[name:lower()] = value
end
local has_body = response["content-length"] ~= "0"
-- an error has a body, and lacks the mark of a denial
if has_body and not response["spillgate-denied"] then
    socket:close()
    ngx.log(ngx.ERR, "spillgate did not decide for the rule ", rule, ": ", cause or head:match("[^\r]*"))
    return -- the request passes; to deny it, return deny(503)
end

local body = has_body and socket:receive(tonumber(response["content-length"]))
if response["connection"] ~= "close" and (body or not has_body) then
    socket:setkeepalive()
end
for _, name in ipairs(RETURNED) do
    if response[name:lower()] then
        ngx.header[name] = response[name:lower()]
    end
end

local status = tonumber(head:match(" (%d+)"))
if body then
    ngx.header["Content-Type"] = response["content-type"]
    return deny(status, body)
elseif status ~= 200 then
    return deny(status)
end
