-- For Envoy's Lua filter: asks spillgate whether a request may pass, and reports the status of the response if spillgate
-- has asked for that. If spillgate does not respond, or responds with 5xx, the request passes. Any other error fails it.

local RULE = "web"
local CLUSTER = "spillgate"
local TIMEOUT_MS = 1000
-- The client's headers that describe its own connection and body, or that would pass for those of a gateway.
local DROPPED = {
    "connection", "content-length", "expect", "transfer-encoding", "upgrade",
    "x-original-method", "x-original-url",
}
-- The headers of a denial that the client gets.
local RETURNED = {
    "ratelimit", "ratelimit-policy", "retry-after", "content-type", "vary",
    "access-control-allow-origin", "access-control-allow-credentials", "access-control-expose-headers",
}
-- The headers that the application's response gets.
local ADDED = { "ratelimit", "ratelimit-policy" }
-- The name of the filter state that keeps a request's description for its report.
local STATE = "spillgate." .. RULE

-- Describes the client's request, as lines of headers.
local function describe(received)
    local headers = {
        ["x-forwarded-host"] = received:get(":authority") or "",
        ["x-forwarded-method"] = received:get(":method"),
        ["x-forwarded-uri"] = received:get(":path") or "/",
        ["spillgate-reports"] = "1",
    }

    local lines, is_dropped = {}, {}
    for _, name in ipairs(DROPPED) do
        is_dropped[name] = true
    end
    for name, value in pairs(headers) do
        table.insert(lines, name .. ":" .. value)
        is_dropped[name:lower()] = true
    end
    for name, value in pairs(received) do
        -- Envoy would obey a header like x-envoy-upstream-rq-timeout-ms in its call to spillgate
        if not (is_dropped[name] or name:find("^:") or name:find("^x%-envoy%-")) then
            table.insert(lines, name .. ":" .. value)
        end
    end
    return table.concat(lines, "\n")
end

-- Returns the headers and the body of the response. If there is none, Envoy makes one with a status of 500 or more.
local function ask(handle, path, description)
    local headers = { [":method"] = "GET", [":path"] = path, [":authority"] = "localhost" }
    for name, value in description:gmatch("([^:\n]+):([^\n]*)") do
        headers[name] = headers[name] or {}
        table.insert(headers[name], value)
    end
    -- asks again if a node that stops has closed the connection
    headers["x-envoy-retry-on"] = "reset"

    -- Envoy would add its own address to X-Forwarded-For, and pass for the client
    local response, body = handle:httpCall(CLUSTER, headers, nil, { timeout_ms = TIMEOUT_MS, send_xff = false })
    -- if the content-type is that of gRPC, Envoy's own response has the status 200
    if response["grpc-status"] then
        response[":status"] = "503"
    end
    return response, body
end

local function only(names, response)
    local headers = {}
    for _, name in ipairs(names) do
        headers[name] = response[name]
    end
    return headers
end

local function deny(status, headers, body)
    headers[":status"] = status
    -- keeps a CDN from serving the denial to other clients
    headers["cache-control"] = "no-store"
    return headers, body
end

-- Returns the headers and the body of a denial, or nothing if the request may pass.
local function check(handle)
    local description = describe(handle:headers())
    local response, body = ask(handle, "/v1/allow/" .. RULE, description)
    local status = response[":status"]
    if response["spillgate-denied"] then
        return deny(status, only(RETURNED, response), body)
    elseif status ~= "200" then
        handle:logWarn("spillgate did not decide: status " .. status .. " for the rule " .. RULE)
        if tonumber(status) >= 500 then
            return -- the request passes; to deny it, return deny("503", {})
        end
        return deny(status == "431" and "431" or "500", {})
    end

    local statuses = response["spillgate-report"]
    handle:streamInfo():dynamicMetadata():set("spillgate", RULE, { added = only(ADDED, response), statuses = statuses })
    -- Later filters and the route may change the request, so the report gets this description. It has credentials, and access logs
    -- would get it from the dynamic metadata.
    if statuses then
        handle:streamInfo():filterState():set(STATE, "envoy.string", description)
    end
end

function envoy_on_request(handle)
    -- after an error in a script, Envoy would let the request pass
    local is_checked, headers, body = pcall(check, handle)
    if not is_checked then
        handle:logErr("spillgate's script has failed: " .. tostring(headers))
        handle:respond(deny("500", {}))
    elseif headers then
        handle:respond(headers, body)
    end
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
    local checked = checks and checks[RULE]
    if not checked then
        return
    end

    for name, value in pairs(checked.added) do
        handle:headers():add(name, value)
    end

    local status = handle:headers():get(":status")
    -- each status has three digits, so none is a part of another
    if checked.statuses and checked.statuses:find(status, 1, true) then
        report(handle, status, handle:streamInfo():filterState():get(STATE))
    end
end
