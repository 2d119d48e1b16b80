-- LuaHookTranslateName .../spillgate-apache.lua allow early: asks spillgate whether a request may pass.

local http = require "socket.http"

local RULE = "http://127.0.0.1:8470/v1/allow/web"
-- The client's headers that the rule uses. The last two mark a CORS preflight.
local NAMED = { "X-Api-Key", "Cookie", "User-Agent", "Origin", "Access-Control-Request-Method" }
http.TIMEOUT = 1

function allow(r)
    -- FallbackResource, DirectoryIndex, ErrorDocument and rewrites make further requests of one
    if not r.is_initial_req then
        return apache2.DECLINED
    end
    local headers = {
        ["X-Forwarded-For"] = r.useragent_ip,
        ["X-Forwarded-Host"] = r.hostname,
        ["X-Forwarded-Method"] = r.method,
        ["X-Forwarded-Uri"] = r.unparsed_uri,
    }
    for _, name in ipairs(NAMED) do
        headers[name] = r.headers_in[name]
    end
    local _, status, answer = http.request { url = RULE, headers = headers }
    if status ~= 200 and status ~= 429 then
        r:warn("spillgate did not decide: " .. tostring(status))
        return apache2.DECLINED -- the request passes; to refuse it, return 503
    end
    for _, name in ipairs { "RateLimit", "RateLimit-Policy", "Retry-After" } do
        r.err_headers_out[name] = answer[name:lower()]
    end
    return status == 429 and 429 or apache2.DECLINED
end
