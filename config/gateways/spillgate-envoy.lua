-- For Envoy's Lua filter: asks spillgate whether a request may pass, and reports the status of the response if spillgate
-- has asked for that. If spillgate does not respond, or does not have the rule, the request passes.

local RULE = "web"
local CLUSTER = "spillgate"
local TIMEOUT_MS = 1000
-- The client's headers that the rules use: for keys and conditions, for CORS, and as their client_header.
local NAMED = {
    "x-api-key", "x-tier", "cookie", "user-agent", "authorization",
    "origin", "access-control-request-method", "sec-fetch-site", "sec-fetch-dest",
    "x-forwarded-for", "cf-connecting-ip", "fastly-client-ip", "true-client-ip", "x-real-ip",
    "cloudfront-viewer-address", "forwarded", "x-azure-socketip",
}
-- The headers of a denial that the client gets.
local RETURNED = {
    "ratelimit", "ratelimit-policy", "retry-after", "content-type", "vary",
    "access-control-allow-origin", "access-control-allow-credentials", "access-control-expose-headers",
}
-- The headers that the application's response gets.
local ADDED = { "ratelimit", "ratelimit-policy" }

-- Returns nil if there is no such header. headers:get would join the lines to a new key.
local function lines_of(headers, name)
    local lines = {}
    for index = 0, headers:getNumValues(name) - 1 do
        table.insert(lines, headers:getAtIndex(name, index))
    end
    return lines[1] and lines
end

-- Describes the client's request.
local function describe(received)
    local headers = {
        ["x-forwarded-host"] = received:get(":authority"),
        ["x-forwarded-method"] = received:get(":method"),
        ["x-forwarded-uri"] = received:get(":path") or "/",
        ["spillgate-reports"] = "1",
    }
    for _, name in ipairs(NAMED) do
        -- the client must not replace an access token above
        headers[name:lower()] = headers[name:lower()] or lines_of(received, name)
    end
    return headers
end

-- Returns the headers and the body of the response. If there is none, Envoy makes one with a status of 500 or more.
local function ask(handle, path, description)
    local headers = { [":method"] = "GET", [":path"] = path, [":authority"] = "localhost" }
    for name, lines in pairs(description) do
        headers[name] = lines
    end

    -- Envoy would add its own address to X-Forwarded-For, and pass for the client
    return handle:httpCall(CLUSTER, headers, nil, { timeout_ms = TIMEOUT_MS, send_xff = false })
end

local function only(names, response)
    local headers = {}
    for _, name in ipairs(names) do
        headers[name] = response[name]
    end
    return headers
end

local function deny(handle, status, headers, body)
    headers[":status"] = status
    -- keeps a CDN from serving the denial to other clients
    headers["cache-control"] = "no-store"
    handle:respond(headers, body)
end

function envoy_on_request(handle)
    local description = describe(handle:headers())
    local response, body = ask(handle, "/v1/allow/" .. RULE, description)
    local status = response[":status"]
    if response["spillgate-denied"] then
        return deny(handle, status, only(RETURNED, response), body)
    elseif status ~= "200" then
        handle:logWarn("spillgate did not decide: status " .. status .. " for the rule " .. RULE)
        return -- the request passes; to deny it, return deny(handle, "503", {})
    end

    -- later filters and the route may change the request, so the report gets this description
    local statuses = response["spillgate-report"]
    local check = { added = only(ADDED, response), statuses = statuses, description = statuses and description }
    handle:streamInfo():dynamicMetadata():set("spillgate", RULE, check)
end

-- The response waits for its report, so that the client's next request finds the token taken.
local function report(handle, status, description)
    local result = ask(handle, "/v1/report/" .. RULE .. "/" .. status, description)[":status"]
    if result ~= "200" then
        handle:logWarn("spillgate did not take a report: status " .. result .. " for the rule " .. RULE)
    end
end

function envoy_on_response(handle)
    local checks = handle:streamInfo():dynamicMetadata():get("spillgate")
    local check = checks and checks[RULE]
    if not check then
        return
    end

    for name, value in pairs(check.added) do
        handle:headers():add(name, value)
    end

    local status = handle:headers():get(":status")
    -- each status has three digits, so none is a part of another
    if check.statuses and check.statuses:find(status, 1, true) then
        report(handle, status, check.description)
    end
end
