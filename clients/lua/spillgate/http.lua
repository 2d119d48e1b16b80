--- Sends requests to spillgate.
local breaker = require "spillgate.circuit_breaker"

local M = {}

--- The second attempt to connect may take this many times as long as the first has.
local BUSY_FACTOR = 4

local function is_timeout(err)
  return err ~= nil and err:find("timeout$") ~= nil
end

--- NGINX counts a timeout from its cached time, which is old after the worker has computed.
local function set_timeout(socket, timeout)
  ngx.update_time()
  socket:settimeout(timeout)
end

--- Reads a line, or `length` bytes. NGINX may report a timeout before it looks at the socket again, so this looks once more.
local function read(socket, timeout, length)
  set_timeout(socket, timeout)
  local data, err, part = socket:receive(length or "*l")
  if err ~= "timeout" then return data, err end
  part = part or ""
  socket:settimeout(1)
  data, err = socket:receive(length and length - #part or "*l")
  return data and part .. data, err
end

--- Returns the response, or nil, the cause, and whether not even its first line has come.
local function receive(socket, timeout)
  local line, err = read(socket, timeout)
  if not line then return nil, err, true end
  local status = tonumber(line:match("^HTTP/1%.[01] (%d+)"))
  if not status then return nil, ("the response is not HTTP, it begins with %q"):format(line:sub(1, 40)) end
  local headers = {}
  repeat
    line, err = read(socket, timeout)
    if not line then return nil, err end
    local name, value = line:match("^([^:]+):%s*(.-)%s*$")
    if name then headers[name:lower()] = value end
  until line == ""
  local body
  body, err = read(socket, timeout, tonumber(headers["content-length"]) or 0)
  if not body then return nil, err end
  return { status = status, headers = headers, body = body }
end

--- The scheme, the host and the port of a URL; nothing if it has another form.
local function split(url)
  local scheme, host, port = url:match("^(https?)://(%[[%x:.]+%]):?(%d*)/*$")
  if scheme then return scheme, host, port end
  return url:match("^(https?)://([%w._-]+):?(%d*)/*$")
end

--- Returns true, or false and the error, like the validators of Kong's and APISIX's schemas.
function M.check_url(url)
  if split(url) then return true end
  if url:find("[@?#]") then return false, "url must be like http://127.0.0.1:8470; put an access token into the option token" end
  return false, ("url %q must be like http://127.0.0.1:8470"):format(url)
end

--- Returns a socket from the pool or a new one, or nil and the cause.
local function open(scheme, host, port, timeout)
  local socket = ngx.socket.tcp()
  set_timeout(socket, timeout)
  local ok, err = socket:connect(host, tonumber(port) or (scheme == "https" and 443 or 80))
  if ok and scheme == "https" and socket:getreusedtimes() == 0 then
    set_timeout(socket, timeout)
    -- some versions of lua-resty-core raise an error if the certificate is not trusted
    local returned
    returned, ok, err = pcall(socket.sslhandshake, socket, nil, host, true)
    if not returned then ok, err = false, "the TLS handshake failed: " .. tostring(ok) end
  end
  return ok and socket or nil, err
end

--- Like `open`. A timeout closes the socket, even if only the worker was slow. So a worker that was busy tries again.
local function connect(scheme, host, port, timeout)
  ngx.update_time()
  local began, computed = ngx.now(), os.clock()
  local socket, err = open(scheme, host, port, timeout)
  if socket or not is_timeout(err) then return socket, err end
  local passed = (ngx.now() - began) * 1000
  local was_busy = passed > 1.25 * timeout or (os.clock() - computed) * 1000 > timeout / 2
  if not was_busy then return nil, err end
  return open(scheme, host, port, math.ceil(BUSY_FACTOR * passed))
end

local function exchange(conf, timeout, method, path, body, wait)
  local scheme, host, port = split(conf.url)
  if not scheme then return nil, select(2, M.check_url(conf.url)) end
  -- the first token of a file, which may begin with a byte order mark
  local token = type(conf.token) == "string" and conf.token:match("[!-~]+")
  local socket, err = connect(scheme, host, port, timeout)
  if not socket then return nil, err end
  local was_kept = socket:getreusedtimes() > 0
  local sent, response, is_unanswered
  sent, err = socket:send({
    method, " ", path, " HTTP/1.1\r\nHost: ", host, "\r\nContent-Type: application/json\r\nContent-Length: ", #body, "\r\n",
    token and "Authorization: Bearer " .. token .. "\r\n" or "", "\r\n", body,
  })
  if sent then response, err, is_unanswered = receive(socket, timeout + wait) end
  if not response then
    socket:close()
    -- a node that stops responds to all that it has read
    if was_kept and (not sent or is_unanswered) and not is_timeout(err) then return exchange(conf, timeout, method, path, body, wait) end
    return nil, err
  end
  if response.headers["connection"] == "close" then socket:close() else socket:setkeepalive(60000, 100) end
  return response
end

--- Returns the response with `status`, `headers` and `body`, or nil and the cause. `wait` adds milliseconds to the timeout.
--- After a timeout, it fails at once until the daemon responds again.
function M.send(conf, method, path, body, wait)
  if breaker.is_open(conf.url) then return nil, "it has not answered since a timeout" end
  local response, err = exchange(conf, conf.timeout, method, path, body, wait or 0)
  if response then
    breaker.note_response(conf.url)
  elseif is_timeout(err) then
    breaker.trip(conf.url, conf.timeout, function(timeout) return is_timeout(select(2, exchange(conf, timeout, "GET", "/healthz", "", 0))) end)
  end
  return response, err
end

return M
