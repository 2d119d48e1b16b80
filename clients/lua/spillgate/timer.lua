--- NGINX's own timers. Kong replaces them by a library that accepts timers during a reload, but does not run them.
return {
  at = rawget(_G, "native_timer_at") or ngx.timer.at,
  every = rawget(_G, "native_timer_every") or ngx.timer.every,
}
