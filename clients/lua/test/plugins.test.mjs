// Tests both plugins in NGINX with its Lua module, called as Kong and APISIX do.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises';
import http from 'node:http';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { daemon, daemonWithTls } from '../../node/test/daemon.mjs';

const here = fileURLToPath(new URL('.', import.meta.url));
const installed = process.env.LUA_TREE ?? join(here, '..');

async function freePort() {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address();
  server.close();
  return port;
}

async function temporary(t) {
  const folder = await mkdtemp(join(tmpdir(), 'spillgate-'));
  t.after(() => rm(folder, { recursive: true }));
  return folder;
}

/** Starts NGINX with a location for each of these settings of a plugin, written in Lua. */
async function nginx(t, phases, settings, logs, directives = '') {
  const folder = logs ?? await temporary(t);
  const port = await freePort();
  const locations = Object.entries(settings).map(([name, conf]) => `
    location /${name} {
      access_by_lua_block { require("${phases}").access({ ${conf} }) }
      header_filter_by_lua_block { require("${phases}").header_filter() }
      content_by_lua_block { ngx.say("ok") }
    }`);
  await writeFile(join(folder, 'nginx.conf'), `
    load_module /usr/lib/nginx/modules/ndk_http_module.so;
    load_module /usr/lib/nginx/modules/ngx_http_lua_module.so;
    daemon off; master_process off; pid nginx.pid; error_log nginx.log;
    events {}
    http {
      access_log off; ${directives}
      client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
      lua_package_path "${installed}/?.lua;${here}?.lua;;";
      server { listen 127.0.0.1:${port}; listen [::1]:${port};
        set_real_ip_from 127.0.0.1; real_ip_header x-client; ${locations.join('')} }
    }`);
  const child = spawn('nginx', ['-p', folder, '-c', 'nginx.conf', '-e', 'nginx.log'], { stdio: 'inherit' });
  t.after(() => child.kill('SIGKILL'));
  const url = `http://127.0.0.1:${port}`;
  while (!await fetch(url).catch(() => false)) {
    assert.equal(child.exitCode, null, 'NGINX ended');
    await sleep(10);
  }
  return url;
}

for (const [name, phases] of Object.entries({ Kong: 'kong_pdk', APISIX: 'apisix_phases' })) {
  test(`${name}: allows and refuses, by header, consumer or address`, async (t) => {
    const token = join(await temporary(t), 'token');
    await writeFile(token, 'secret');
    const { url } = await daemon(t, '--limit', 'api=2/h:2', '--token-file', token);
    const gateway = await nginx(t, phases, {
      key: `url = "${url}/", token = "secret\\n", timeout = 5000, limit = "api", key = { "header:x-api-key", "consumer", "address" }`,
    });
    const get = (key, where = gateway, query = '') => fetch(`${where}/key${query}`, { headers: key ? { 'x-api-key': key } : {} });
    for (const key of ['ann', '"},{', 'a,b', 'x'.repeat(2000), '"'.repeat(800), 'caf\u00e9', 'caf\u00e8', '127.0.0.1', '']) {
      const answers = [await get(key), await get(key), await get(key)];
      assert.deepEqual(answers.map((answer) => answer.status), [200, 200, 429], key);
      assert.match(answers[0].headers.get('ratelimit'), /"api";.*r=1/);
      assert.ok(Number(answers[2].headers.get('retry-after')) > 0);
    }
    assert.equal((await get('', gateway, '?consumer=bob')).status, 200);
    assert.equal((await get('', gateway.replace('127.0.0.1', '[::1]'))).status, 200);
    for (const address of ['::ffff:192.0.2.1', '64:ff9b::192.0.2.2']) {
      assert.equal((await fetch(`${gateway}/key`, { headers: { 'x-client': address } })).status, 200);
    }
    await fetch(`${gateway}/key?credential=eve`);
    const [twice] = await once(http.get(`${gateway}/key`, { headers: { 'x-api-key': ['ann', 'other'] } }), 'response');
    assert.equal(twice.resume().statusCode, 429, 'the first line counts');
    const top = await fetch(`${url}/v1/top?n=100`, { headers: { authorization: 'Bearer secret' } });
    const keys = (await top.json()).keys.map(({ key }) => key);
    for (const key of ['ann', '"\\"},{"', 'a,b', '"127.0.0.1"', '127.0.0.1', 'bob', '::/64', '192.0.2.1', '192.0.2.2']) {
      assert.ok(keys.includes(key), `${key}: ${keys}`);
    }
    assert.equal(keys.includes('eve'), name === 'Kong');
  });

  test(`${name}: refuses settings that would switch the limit off`, async (t) => {
    const logs = await temporary(t);
    const gateway = await nginx(t, phases, {
      part: 'limit = "api", key = { "headers:x" }',
      url: 'limit = "api", url = "127.0.0.1:1"',
    }, logs);
    for (const [path, mistake] of [['part', /key "headers:x" must be consumer/], ['url', /url "127.0.0.1:1" must be like/]]) {
      assert.equal((await fetch(`${gateway}/${path}`)).status, 500);
      assert.match(await readFile(join(logs, 'nginx.log'), 'utf8'), mistake);
    }
  });

  test(`${name}: decides as told while spillgate can't`, async (t) => {
    const spillgate = await daemon(t, '--limit', 'api=9/h:9');
    const gateway = await nginx(t, phases, {
      allow: `url = "${spillgate.url}", limit = "api"`,
      deny: `url = "${spillgate.url}", limit = "api", unavailable = "deny"`,
      unknown: `url = "${spillgate.url}", limit = "apj"`,
    });
    const statuses = async () => [(await fetch(`${gateway}/allow`)).status, (await fetch(`${gateway}/deny`)).status];
    assert.equal((await fetch(`${gateway}/unknown`)).status, 200);
    await spillgate.hang();
    assert.deepEqual(await statuses(), [200, 429], 'hanging');
    spillgate.wake();
    await spillgate.drain();
    assert.deepEqual(await statuses(), [200, 429], 'draining');
    await spillgate.die();
    assert.deepEqual(await statuses(), [200, 429], 'dead');
  });
}

test('https works with the authority that NGINX trusts, and not without it', async (t) => {
  const { url, folder } = await daemonWithTls(t, '--limit', 'api=2/h');
  const tls = `url = "${url}", token = "new\\nold", timeout = 20000, limit = "api", key = { "address" }`;
  for (const [trust, expected] of [['', [200, 200, 200]], [`lua_ssl_trusted_certificate ${folder}/ca.pem;`, [200, 200, 429]]]) {
    const gateway = await nginx(t, 'kong_pdk', { tls }, undefined, `lua_ssl_protocols TLSv1.3; ${trust}`);
    for (const status of expected) assert.equal((await fetch(`${gateway}/tls`)).status, status);
  }
});
