-- Replaces NGINX's timers as Kong does. In a worker that is exiting, its library accepts timers but does not run them.
for _, name in ipairs { "at", "every" } do
  local native = ngx.timer[name]
  rawset(_G, "native_timer_" .. name, native)
  rawset(ngx.timer, name, function(...) return ngx.worker.exiting() or native(...) end)
end
