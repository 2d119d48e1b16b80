// Tests the plugins' limits on concurrent requests.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import http from 'node:http';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { daemonWith, until } from '../../node/test/daemon.mjs';
import { GATEWAYS, nginx, run, temporary } from './nginx.mjs';

const CONFIG = `
[[limit]]
name = "streams"
concurrency = 1
lease_ttl = "1h"
[[limit]]
name = "brief"
concurrency = 1
lease_ttl = "4s"
[[limit]]
name = "api"
rate = "2/d"
`;

/** Opens a response that never ends. */
async function stream(t, url) {
  const [response] = await once(http.get(`${url}?stream=1`, { agent: false }), 'response');
  t.after(() => response.destroy());
  assert.equal(response.resume().statusCode, 200);
  return response;
}

async function start(t, phases, ...more) {
  const spillgate = await daemonWith(t, CONFIG);
  const common = `url = "${spillgate.url}", timeout = 20000`;
  const gateway = await nginx(t, phases, {
    slot: `${common}, concurrency_limit = "streams"`,
    both: `${common}, concurrency_limit = "streams", limit = "api"`,
    wait: `${common}, concurrency_limit = "streams", wait = 60000`,
    brief: `${common}, concurrency_limit = "brief"`,
    deny: `${common}, concurrency_limit = "streams", unavailable = "deny"`,
  }, ...more);
  const free = () => until('the slot is free', async () => (await spillgate.leases()).length === 0);
  return { spillgate, gateway, free, status: async (path) => (await fetch(`${gateway}/${path}`)).status };
}

describe('leases', { concurrency: true }, () => {
  for (const [name, phases] of Object.entries(GATEWAYS)) {
    test(`${name}: holds a slot until a request completes, fails, is denied or is abandoned`, async (t) => {
      const { spillgate, gateway, free, status } = await start(t, phases);
      const open = await stream(t, `${gateway}/slot`);
      const denied = await fetch(`${gateway}/both`);
      assert.deepEqual([denied.status, denied.headers.get('retry-after')], [429, '1']);
      const waiting = status('wait');
      open.destroy();
      assert.equal(await waiting, 200);
      await free();
      assert.match((await fetch(`${gateway}/both`)).headers.get('ratelimit-policy'), /^"api";.*, "streams";q=1/);
      for (const [path, expected] of [['slot?fail=1', 500], ['both', 200], ['both', 429]]) {
        await free();
        assert.equal(await status(path), expected, path);
      }
      await free();
      await spillgate.die();
      assert.deepEqual([await status('slot'), await status('deny')], [200, 429]);
    });
  }

  test('renews the lease of a long request', async (t) => {
    const { spillgate, gateway, status } = await start(t, 'kong_pdk');
    await stream(t, `${gateway}/brief`);
    await status('collect');
    await until('the lease has outlived its first term', async () => (await spillgate.leases())[0].age_ms > 4100);
    assert.equal(await status('brief'), 429);
  });

  test('renews and releases after NGINX has dropped timers', async (t) => {
    const logs = await temporary(t);
    const { spillgate, gateway } = await start(t, 'kong_pdk', logs, 'lua_max_running_timers 1;');
    await run(gateway, 'ngx.timer.at(0, function() while not package.loaded.is_over do ngx.sleep(0.01) end end)');
    await stream(t, `${gateway}/brief`);
    (await stream(t, `${gateway}/slot`)).destroy();
    await until('timers are dropped', async () => (await readFile(join(logs, 'nginx.log'), 'utf8')).split('lua_max_running_timers').length > 3);
    await run(gateway, 'package.loaded.is_over = true');
    await until('one lease is renewed, and the other released', async () => {
      const leases = await spillgate.leases();
      return leases.length === 1 && leases[0].limit === 'brief' && leases[0].age_ms > 4100;
    });
  });

  test('Kong: a request that waits during a reload gives its slot back', async (t) => {
    const logs = await temporary(t);
    const { spillgate, gateway, free, status } = await start(t, 'kong_pdk', logs, 'init_by_lua_block { require "kong_timers" }', true);
    const post = { method: 'POST', headers: { 'content-type': 'application/json' }, body: '{"limit":"streams","key":"127.0.0.1"}' };
    const { lease } = await (await fetch(`${spillgate.url}/v1/leases`, post)).json();
    const [worker, waiting] = [await run(gateway, 'return ngx.worker.pid()'), status('wait')];
    await until('the request waits', async () => await run(gateway, 'return package.loaded.spillgate ~= nil') === 'true');
    process.kill(Number(await readFile(join(logs, 'nginx.pid'), 'utf8')), 'SIGHUP');
    await until('the worker is exiting', async () => (await readFile(`/proc/${worker}/cmdline`, 'utf8')).includes('shutting down'));
    await fetch(`${spillgate.url}/v1/leases/${lease}`, { method: 'DELETE' });
    assert.equal(await waiting, 200);
    await free();
    await until('the worker has ended', () => readFile(`/proc/${worker}/cmdline`).then(() => false, () => true));
  });

  test('stops renewing a lease that an internal redirect has dropped', async (t) => {
    const { spillgate, status } = await start(t, 'kong_pdk');
    assert.equal(await status('brief?redirect=1'), 200);
    await until('the slot is free', async () => await status('collect') && (await spillgate.leases()).length === 0);
  });
});
