-- http-request lua.spillgate RULE: asks spillgate whether a request may pass. It responds to a denied request. For an
-- allowed one, it stores the RateLimit headers in variables of the transaction. If spillgate does not respond, or does not
-- have the rule, the request passes.
-- http-response lua.spillgate_report: reports the status of the response, under each rule that has asked for that. If a
-- response passes it twice, it reports once.

local ADDRESS = "http://127.0.0.1:8470"
-- The client's headers that the rules use: for keys and conditions, for CORS, and as their client_header.
local NAMED = {
    "x-api-key", "x-tier", "user-agent", "authorization",
    "origin", "access-control-request-method", "sec-fetch-dest", "sec-fetch-site",
    "cf-connecting-ip", "fastly-client-ip", "true-client-ip", "x-real-ip",
    "cloudfront-viewer-address", "forwarded", "x-azure-socketip",
}
-- The headers of a denial that the client gets.
local RETURNED = {
    "ratelimit", "ratelimit-policy", "retry-after", "content-type", "vary",
    "access-control-allow-origin", "access-control-allow-credentials", "access-control-expose-headers",
}

-- Describes the client's request. HAProxy numbers the lines of a header from 0.
local function describe(txn)
    local received = txn.http:req_get_headers()
    local proxies = received["x-forwarded-for"]
    local chain = proxies and table.concat(proxies, ", ", 0, #proxies) .. ", " or ""
    local cookies = received["cookie"]

    local headers = {
        ["x-forwarded-for"] = { chain .. (txn.f:src() or "") },
        ["x-forwarded-host"] = { txn.f:req_fhdr("host", 1) or "" },
        ["x-forwarded-method"] = { txn.f:method() },
        ["x-forwarded-uri"] = { txn.f:pathq() or "/" },
        ["cookie"] = cookies and { table.concat(cookies, "; ", 0, #cookies) },
    }
    for _, name in ipairs(NAMED) do
        -- only the first and the last line, because HAProxy fails on more than 100
        local lines = received[name:lower()]
        -- the client must not replace an access token above
        headers[name] = headers[name] or lines and { lines[0], #lines > 0 and lines[#lines] or nil }
    end
    return headers
end

local function ask(path, headers, claims_reports)
    headers["spillgate-reports"] = claims_reports and { "1" } or nil
    return core.httpclient():get { url = ADDRESS .. path, headers = headers, timeout = 1000 }
end

local function header(response, name)
    local lines = response.headers and response.headers[name]
    return lines and lines[0]
end

local function deny(txn, response)
    local reply = txn:reply { status = response.status }
    reply:add_header("cache-control", "no-store")
    for _, name in ipairs(RETURNED) do
        if header(response, name) then
            reply:add_header(name, header(response, name))
        end
    end

    if header(response, "content-type") then
        reply:set_body(response.body)
    else
        reply:add_header("content-type", "text/plain")
        reply:set_body("too many requests\n")
    end
    txn:done(reply)
end

-- Keeps a check for its report, as a paragraph of text. txn:set_priv could keep a table, but all scripts share its one value.
local function keep_check(txn, rule, statuses, headers)
    local lines = { rule, statuses }
    for name, values in pairs(headers) do
        for _, value in ipairs(values) do
            table.insert(lines, name .. ":" .. value)
        end
    end

    local earlier = txn:get_var("txn.spillgate_checks") or ""
    txn:set_var("txn.spillgate_checks", earlier .. table.concat(lines, "\n") .. "\n\n")
    -- tells the configuration that a report is due
    txn:set_var("txn.spillgate_pending", true)
end

local function report(txn, rule, status, lines)
    local headers = {}
    for name, value in lines:gmatch("([^:\n]+):([^\n]*)") do
        headers[name] = headers[name] or {}
        table.insert(headers[name], value)
    end

    local response = ask("/v1/report/" .. rule .. "/" .. status, headers, true)
    if response.status ~= 200 then
        txn:Warning("spillgate did not take a report: status " .. tostring(response.status) .. " for the rule " .. rule)
    end
end

core.register_action("spillgate", { "http-req" }, function(txn, rule)
    -- a configuration that does not report lacks this variable
    local reports = txn:get_var("txn.spillgate_reports")
    -- after a skipped report, one check does not claim any, so that `spillgate doctor` names the rule
    local has_skipped = txn:get_var("proc.spillgate_skipped")
    local headers = describe(txn)
    local response = ask("/v1/allow/" .. rule, headers, reports and not has_skipped)
    if response.status == 200 then
        if header(response, "ratelimit") then
            txn:set_var("txn.ratelimit", header(response, "ratelimit"))
            txn:set_var("txn.ratelimit_policy", header(response, "ratelimit-policy"))
        end
        if header(response, "spillgate-report") and reports then
            keep_check(txn, rule, header(response, "spillgate-report"), headers)
            if has_skipped then
                txn:unset_var("proc.spillgate_skipped")
                txn:Warning("a response has skipped lua.spillgate_report: put it above the http-response lines of each backend")
            end
        end
    elseif header(response, "spillgate-denied") then
        txn:set_var("txn.denied", true)
        deny(txn, response)
    else
        txn:Warning("spillgate did not decide: status " .. tostring(response.status) .. " for the rule " .. rule)
    end
end, 1)

-- The response waits for its report. A task could send it later, but HAProxy 2.6.12 keeps some memory of each task for good.
core.register_action("spillgate_report", { "http-res" }, function(txn)
    local status = tostring(txn.f:status())
    local checks = txn:get_var("txn.spillgate_checks") or ""
    txn:unset_var("txn.spillgate_checks")
    txn:unset_var("txn.spillgate_pending")

    for rule, statuses, lines in checks:gmatch("(.-)\n(.-)\n(.-)\n\n") do
        -- each status has three digits, so none is a part of another
        if statuses:find(status, 1, true) then
            report(txn, rule, status, lines)
        end
    end
end)
