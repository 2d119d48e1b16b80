// Tests the plugins in workers that are busy, and with daemons that fail.
import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { test } from 'node:test';
import { daemon, daemonWithTls } from '../../node/test/daemon.mjs';
import { LIMIT, outages, TIMEOUT } from '../../node/test/outage.mjs';
import { GATEWAYS, nginx, run, temporary } from './nginx.mjs';

for (const [name, phases] of Object.entries(GATEWAYS)) {
  test(`${name}: goes on under load while the daemon hangs, dies and restarts, and makes that visible`, async (t) => {
    const [spillgate, logs] = [await daemon(t, ...LIMIT), await temporary(t)];
    const gateway = await nginx(t, phases, { api: `url = "${spillgate.url}", timeout = ${TIMEOUT}, limit = "api"` }, logs);
    await run(gateway, 'require("spillgate").on_unavailable = function(cause) package.loaded.calls = (package.loaded.calls or 0) + 1; error(cause) end');
    const undecided = await outages(t, spillgate, LIMIT, async () => {
      const response = await fetch(`${gateway}/api`);
      assert.equal(await response.text(), 'ok\n');
      return response.headers.has('ratelimit');
    });
    assert.equal(await run(gateway, 'return require("spillgate").unavailable_count .. " " .. package.loaded.calls'), `${undecided} ${undecided}`);
    const log = await readFile(join(logs, 'nginx.log'), 'utf8');
    assert.deepEqual([log.match(/did not decide: \w+/g), log.match(/on_unavailable has failed/g).length], [['did not decide: timeout'], 1]);
  });
}

test('time in which the worker computes is not part of the timeout', async (t) => {
  const [plain, secure] = [await daemon(t, ...LIMIT), await daemonWithTls(t, ...LIMIT)];
  const trust = `lua_ssl_protocols TLSv1.3; lua_ssl_trusted_certificate ${secure.folder}/ca.pem;`;
  // The worker computes before the check, or in each turn of its event loop during the check.
  const ways = {
    before: 'compute()',
    during: 'ngx.thread.spawn(function() while not is_over do ngx.sleep(0.001); compute(); ngx.update_time() end end)',
  };
  for (const url of [plain.url, secure.url]) {
    for (const [when, busy] of Object.entries(ways)) {
      const gateway = await nginx(t, 'kong_pdk', {}, undefined, trust);
      for (const connection of ['new', 'pooled']) {
        const allowed = await run(gateway, `
          local function compute() local began = os.clock(); repeat until os.clock() > began + 0.25 end
          local is_over
          ${busy}
          local conf = { url = "${url}", token = "new", timeout = 200, limit = "api", key = { "consumer" }, unavailable = "deny" }
          local allowed = require("spillgate").check(conf, { consumer = 42 })
          is_over = true
          return allowed`);
        assert.equal(allowed, 'true', `${url}, ${when}, ${connection}`);
      }
    }
  }
});
