--- Asks spillgate whether to allow a request. Kong, APISIX and any NGINX with the Lua module can load this.
local cjson = require "cjson.safe"

local M = {}

--- The headers for clients: the names that spillgate sends, and their usual spelling.
local HEADERS = { ["ratelimit"] = "RateLimit", ["ratelimit-policy"] = "RateLimit-Policy", ["retry-after"] = "Retry-After" }

local function receive(socket)
  local line, err = socket:receive()
  if not line then return nil, err end
  local status = tonumber(line:match("^HTTP/1%.1 (%d+)"))
  local headers = {}
  repeat
    line, err = socket:receive()
    if not line then return nil, err end
    local name, value = line:match("^([^:]+):%s*(.-)%s*$")
    if name then headers[name:lower()] = value end
  until line == ""
  local body
  body, err = socket:receive(tonumber(headers["content-length"]) or 0)
  if not body then return nil, err end
  return { status = status, headers = headers, body = body }
end

--- The scheme, the host and the port of a URL; nothing if it has another form.
local function split(url)
  local scheme, host, port = url:match("^(https?)://(%[[%x:.]+%]):?(%d*)/*$")
  if scheme then return scheme, host, port end
  return url:match("^(https?)://([%w._-]+):?(%d*)/*$")
end

--- Returns true, or false and the mistake, like the validators of Kong's and APISIX's schemas.
function M.check_url(url)
  if split(url) then return true end
  return false, ("url %q must be like http://127.0.0.1:8470"):format(url)
end

--- Returns true, or false and the mistake.
function M.check_key_part(part)
  if part == "consumer" or part == "address" or part:find("^header:[%w_.-]+$") then return true end
  return false, ("key %q must be consumer, address or header:NAME"):format(part)
end

local function post(conf, path, body)
  local scheme, host, port = split(conf.url)
  if not scheme then return nil, select(2, M.check_url(conf.url)) end
  -- a token file usually ends with a newline
  local token = conf.token and conf.token:match("%S+")
  local socket = ngx.socket.tcp()
  socket:settimeout(conf.timeout)
  local ok, err = socket:connect(host, tonumber(port) or (scheme == "https" and 443 or 80))
  if ok and scheme == "https" and socket:getreusedtimes() == 0 then
    -- some versions of lua-resty-core raise an error if the certificate is not trusted
    local returned
    returned, ok, err = pcall(socket.sslhandshake, socket, nil, host, true)
    if not returned then ok, err = false, "the TLS handshake failed: " .. tostring(ok) end
  end
  if not ok then return nil, err end
  ok, err = socket:send({
    "POST ", path, " HTTP/1.1\r\nHost: ", host, "\r\nContent-Type: application/json\r\nContent-Length: ", #body, "\r\n",
    token and "Authorization: Bearer " .. token .. "\r\n" or "", "\r\n", body,
  })
  local response
  if ok then response, err = receive(socket) end
  if not response then
    socket:close()
    return nil, err
  end
  socket:setkeepalive(60000, 100)
  return response
end

--- The beginnings of IPv6 addresses that end with one of IPv4: from a listener for both, and from NAT64.
local WITH_IPV4 = { [("\0"):rep(10) .. "\255\255"] = true, ["\0\100\255\155" .. ("\0"):rep(8)] = true }
--- The beginning of NAT64's addresses for local use, where the place of the IPv4 address varies.
local LOCAL_NAT64 = "\0\100\255\155\0\1"

--- The client's address, after NGINX's `set_real_ip_from`. For IPv6, the /64, because one client has all of that.
local function address()
  local binary = ngx.var.binary_remote_addr
  if #binary ~= 16 or binary:sub(1, 6) == LOCAL_NAT64 then return ngx.var.remote_addr end
  if WITH_IPV4[binary:sub(1, 12)] then return ("%d.%d.%d.%d"):format(binary:byte(13, 16)) end
  local groups = {}
  for i = 1, 7, 2 do groups[#groups + 1] = ("%x"):format(binary:byte(i) * 256 + binary:byte(i + 1)) end
  while groups[#groups] == "0" do groups[#groups] = nil end
  return table.concat(groups, ":") .. "::/64"
end

--- A value from the client or the gateway, quoted if it looks like an address.
local function text(value)
  local is_quoted = value:find('["|]') or value:find("^[%x.:/]+$") and value:find("[.:]")
  local key = is_quoted and '"' .. value:gsub('[\\"]', "\\%0") .. '"' or value
  -- spillgate would refuse a key that is too long or not valid in JSON
  if #value > 900 or #key > 1024 or value:find("[^\32-\126]") then return ngx.encode_base64(ngx.sha1_bin(value)) end
  return key
end

--- The first part of `conf.key` that the request has, in the form of the keys of spillgate's own rules for gateways.
local function key_of(conf, request)
  for _, part in ipairs(conf.key) do
    local header = part:match("^header:(.+)")
    local value = header and request.header(header) or part == "consumer" and request.consumer
    -- a header with several lines
    if type(value) == "table" then value = value[1] end
    if value and value ~= "" then return text(value) end
    if part == "address" then break end
  end
  return address()
end

--- Returns whether to allow the request, and headers for the response. `request` has the gateway's `consumer` and a
--- function `header`. While spillgate can't decide, `conf.unavailable` applies.
function M.check(conf, request)
  local response, err = post(conf, "/v1/check", cjson.encode({ limit = conf.limit, key = key_of(conf, request) }))
  local decision = response and response.status == 200 and cjson.decode(response.body)
  if not decision then
    ngx.log(ngx.ERR, "spillgate did not decide: ", err or response.body)
    return conf.unavailable == "allow", {}
  end
  local headers = {}
  for name, usual in pairs(HEADERS) do headers[usual] = response.headers[name] end
  return decision.allowed, headers
end

return M
