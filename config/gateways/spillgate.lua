-- http-request lua.spillgate RULE: asks spillgate whether a request may pass, and stores the answer in variables of the
-- transaction. If spillgate does not answer, or does not have the rule, the request passes.

local ADDRESS = "http://127.0.0.1:8470"
-- The client's headers that the rules use. The last two mark a CORS preflight.
local NAMED = { "x-api-key", "user-agent", "origin", "access-control-request-method" }

core.register_action("spillgate", { "http-req" }, function(txn, rule)
    -- another rule has already refused the request
    if txn:get_var("txn.denied") then
        return
    end
    -- req_fhdr(name, 1) is the whole first line of a header; req_hdr would be what follows the last comma of the last line
    local headers = {
        ["x-forwarded-for"] = { txn.f:src() or "" },
        ["x-forwarded-host"] = { txn.f:req_fhdr("host", 1) or "" },
        ["x-forwarded-method"] = { txn.f:method() },
        ["x-forwarded-uri"] = { txn.f:pathq() or "/" },
    }
    for _, name in ipairs(NAMED) do
        local value = txn.f:req_fhdr(name, 1)
        headers[name] = value and { value }
    end
    local cookies = txn.http:req_get_headers()["cookie"]
    headers["cookie"] = cookies and { table.concat(cookies, "; ", 0, #cookies) }
    local answer = core.httpclient():get{ url = ADDRESS .. "/v1/allow/" .. rule, headers = headers, timeout = 1000 }
    -- leaves the variable unset instead of false: HAProxy 2.6 returns false as 0, which is true in Lua
    if answer.status == 429 then
        txn:set_var("txn.denied", true)
    elseif answer.status ~= 200 then
        txn:Warning("spillgate did not decide: status " .. tostring(answer.status) .. " for the rule " .. rule)
    end
    for name, variable in pairs({ ["ratelimit"] = "ratelimit", ["ratelimit-policy"] = "ratelimit_policy", ["retry-after"] = "retry_after" }) do
        local values = answer.headers and answer.headers[name]
        if values then
            txn:set_var("txn." .. variable, values[0])
        end
    end
end, 1)
