--- Sends requests to spillgate.
local M = {}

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

--- Returns the response with `status`, `headers` and `body`, or nil and the cause. `wait` adds milliseconds to the timeout.
function M.send(conf, method, path, body, wait)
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
    method, " ", path, " HTTP/1.1\r\nHost: ", host, "\r\nContent-Type: application/json\r\nContent-Length: ", #body, "\r\n",
    token and "Authorization: Bearer " .. token .. "\r\n" or "", "\r\n", body,
  })
  local response
  socket:settimeout(conf.timeout + (wait or 0))
  if ok then response, err = receive(socket) end
  if not response then
    socket:close()
    return nil, err
  end
  socket:setkeepalive(60000, 100)
  return response
end

return M
