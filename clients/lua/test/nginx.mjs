import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

const here = fileURLToPath(new URL('.', import.meta.url));
const installed = process.env.LUA_TREE ?? join(here, '..');

/** A free port below those that the system assigns, so that no connection takes it before NGINX starts. */
async function freePort() {
  const port = randomInt(30_000, 32_768);
  const server = createServer().listen(port, '127.0.0.1');
  try {
    await once(server, 'listening');
  } catch (error) {
    if (error.code === 'EADDRINUSE') return freePort();
    throw error;
  }
  await once(server.close(), 'close');
  return port;
}

export async function temporary(t) {
  const folder = await mkdtemp(join(tmpdir(), 'spillgate-'));
  t.after(() => rm(folder, { recursive: true }));
  return folder;
}

export const GATEWAYS = { Kong: 'kong_pdk', APISIX: 'apisix_phases' };

/**
 * Starts NGINX with a location for each of these settings of a plugin, written in Lua. With `?stream=1`, a response never ends.
 * `/run` runs the Lua in its argument `code`. With `isMaster`, NGINX has a master process, and so can reload.
 */
export async function nginx(t, phases, settings, logs, directives = '', isMaster = false) {
  const folder = logs ?? await temporary(t);
  const port = await freePort();
  const locations = Object.entries(settings).map(([name, conf]) => `
    location /${name} {
      access_by_lua_block { require("${phases}").access({ ${conf} }) }
      header_filter_by_lua_block { require("${phases}").header_filter() }
      log_by_lua_block { require("${phases}").log() }
      content_by_lua_block {
        if ngx.var.arg_fail then error("as asked") end
        if ngx.var.arg_redirect then return ngx.exec("/collect") end
        while ngx.var.arg_stream and ngx.say("more") and ngx.flush(true) do ngx.sleep(0.02) end
        ngx.say("ok")
      }
    }`);
  await writeFile(join(folder, 'nginx.conf'), `
    load_module /usr/lib/nginx/modules/ndk_http_module.so;
    load_module /usr/lib/nginx/modules/ngx_http_lua_module.so;
    daemon off; master_process ${isMaster ? 'on' : 'off'}; ${process.getuid() === 0 ? 'user root;' : ''} pid nginx.pid; error_log nginx.log;
    events {}
    http {
      access_log off; ${directives}
      client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
      lua_package_path "${installed}/?.lua;${here}?.lua;;";
      server { listen 127.0.0.1:${port}; listen [::1]:${port};
        set_real_ip_from 127.0.0.1; real_ip_header x-client; ${locations.join('')}
        location /run { content_by_lua_block { ngx.print(tostring((assert(loadstring(ngx.unescape_uri(ngx.var.arg_code)))()))) } }
        location /collect { content_by_lua_block { collectgarbage() } } }
    }`);
  const child = spawn('nginx', ['-p', folder, '-c', 'nginx.conf', '-e', 'nginx.log'], { stdio: 'inherit', detached: isMaster });
  t.after(() => isMaster ? process.kill(-child.pid, 'SIGKILL') : child.kill('SIGKILL'));
  const url = `http://127.0.0.1:${port}`;
  while (!await fetch(url).catch(() => false)) {
    assert.equal(child.exitCode, null, 'NGINX ended');
    await sleep(10);
  }
  return url;
}

/** Runs Lua in the worker, and returns its result as text. */
export async function run(gateway, code) {
  const response = await fetch(`${gateway}/run?code=${encodeURIComponent(code)}`);
  assert.equal(response.status, 200, code);
  return response.text();
}
