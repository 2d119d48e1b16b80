-- The functions of `apisix.core` that the plugin calls.
local M = { schema = {}, request = {}, response = {} }

function M.schema.check(schema, conf)
  for name, rule in pairs(schema.properties) do
    if conf[name] == nil then conf[name] = rule.default end
  end
  for _, name in ipairs(schema.required or {}) do
    if conf[name] == nil then return false, name .. " is required" end
  end
  return true
end

function M.request.header(_, name) return ngx.req.get_headers()[name] end

function M.response.set_header(headers)
  for name, value in pairs(headers) do ngx.header[name] = value end
end

return M
