-- Calls the plugin as APISIX does.
local cjson = require "cjson"
local plugin = require "apisix.plugins.spillgate"
local M = {}

function M.access(conf)
  assert(plugin.check_schema(conf))
  ngx.ctx.api_ctx = { consumer_name = ngx.var.arg_consumer }
  local code, body = plugin.access(conf, ngx.ctx.api_ctx)
  if not code then return end
  ngx.status = code
  ngx.say(cjson.encode(body))
  return ngx.exit(code)
end

function M.header_filter() end

function M.log() plugin.log(nil, ngx.ctx.api_ctx or {}) end

return M
