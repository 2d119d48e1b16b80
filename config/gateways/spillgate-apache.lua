-- LuaHookTranslateName .../spillgate-apache.lua allow early: asks spillgate whether a request may pass.

local http = require "socket.http"
local ltn12 = require "ltn12"

local RULE = "http://127.0.0.1:8470/v1/allow/web"
-- The client's headers that the rule uses: for keys and conditions, for CORS, and as its client_header.
local NAMED = {
    "X-Api-Key", "X-Tier", "Cookie", "User-Agent", "Authorization",
    "Origin", "Access-Control-Request-Method",
    "CF-Connecting-IP", "Fastly-Client-IP", "True-Client-IP", "X-Real-IP",
    "CloudFront-Viewer-Address", "Forwarded", "X-Azure-SocketIP",
}
-- The headers of a decision that the client gets.
local RETURNED = {
    "RateLimit", "RateLimit-Policy", "Retry-After", "Vary",
    "Access-Control-Allow-Origin", "Access-Control-Allow-Credentials", "Access-Control-Expose-Headers",
}
http.TIMEOUT = 1

-- Keeps a CDN from serving the denial to other clients.
local function deny(r, status)
    r.err_headers_out["Cache-Control"] = "no-store"
    return status
end

function allow(r)
    -- FallbackResource, DirectoryIndex, ErrorDocument and rewrites make further requests of one
    if not r.is_initial_req then
        return apache2.DECLINED
    end

    local proxies = r.headers_in["X-Forwarded-For"]
    local headers = {
        ["X-Forwarded-For"] = (proxies and proxies .. ", " or "") .. r.useragent_ip,
        ["X-Forwarded-Host"] = r.hostname,
        ["X-Forwarded-Method"] = r.method,
        ["X-Forwarded-Uri"] = r.unparsed_uri,
    }
    for _, name in ipairs(NAMED) do
        -- the client must not replace an access token above
        headers[name] = headers[name] or r.headers_in[name]
    end

    local body = {}
    local _, status, response = http.request { url = RULE, headers = headers, sink = ltn12.sink.table(body) }
    if status == 408 then
        return deny(r, status) -- a deny_status, of which LuaSocket reads no headers
    end
    -- a node of version 0.5.0 does not mark its denials, but only its errors have a body
    local is_decision = response and (status == 200 or status == 429 or response["spillgate-denied"] or response["content-length"] == "0")
    if not is_decision then
        r:warn("spillgate did not decide: " .. tostring(status))
        return apache2.DECLINED -- the request passes; to deny it, return deny(r, 503)
    end

    for _, name in ipairs(RETURNED) do
        if response[name:lower()] then
            r.err_headers_out[name] = response[name:lower()]
        end
    end
    if status == 200 then
        return apache2.DECLINED
    end
    if not response["content-type"] then
        return deny(r, status)
    end

    r.status = deny(r, status)
    r.content_type = response["content-type"]
    r:write(table.concat(body))
    return apache2.DONE
end
