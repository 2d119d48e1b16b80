// Tests both plugins in NGINX with its Lua module, called as Kong and APISIX do.
import assert from 'node:assert/strict';
import { Buffer } from 'node:buffer';
import { once } from 'node:events';
import { readFile, writeFile } from 'node:fs/promises';
import http from 'node:http';
import { join } from 'node:path';
import { test } from 'node:test';
import { daemon, daemonWith, daemonWithoutShare, daemonWithTls, until } from '../../node/test/daemon.mjs';
import { VALUES } from '../../node/test/values.mjs';
import { GATEWAYS, nginx, run, temporary } from './nginx.mjs';

const TOKEN = 'the-access-token-of-these-tests';
const WITH_PLANS = `
[[limit]]
name = "api"
rate = "100/d"
plan = [{ name = "gold", rate = "900/d" }]
[[limit]]
name = "streams"
concurrency = 10
plan = [{ name = "team", concurrency = 20 }]
`;

for (const [name, phases] of Object.entries(GATEWAYS)) {
  test(`${name}: allows and denies, by header, consumer or address`, async (t) => {
    const token = join(await temporary(t), 'token');
    await writeFile(token, TOKEN);
    const { url } = await daemon(t, '--limit', 'api=2/h:2', '--token-file', token, '--read-token-file', token);
    const gateway = await nginx(t, phases, {
      key: `url = "${url}/", token = "${TOKEN}\\n", timeout = 5000, limit = "api", key = { "header:x-api-key", "consumer", "address" }`,
    });
    const get = (key, where = gateway, query = '') => fetch(`${where}/key${query}`, { headers: key ? { 'x-api-key': key } : {} });
    for (const key of ['ann', '"},{', 'a,b', 'x'.repeat(2000), '"'.repeat(800), 'caf\u00e9', 'caf\u00e8', '127.0.0.1', '']) {
      const responses = [await get(key), await get(key), await get(key)];
      assert.deepEqual(responses.map((response) => response.status), [200, 200, 429], key);
      assert.match(responses[0].headers.get('ratelimit'), /"api";.*r=1/);
      assert.ok(Number(responses[2].headers.get('retry-after')) > 0);
      assert.deepEqual(responses.map(({ headers }) => headers.get('cache-control')), [null, null, 'no-store']);
    }
    assert.equal((await get('', gateway, '?consumer=bob')).status, 200);
    assert.equal((await get('', gateway.replace('127.0.0.1', '[::1]'))).status, 200);
    for (const address of ['::ffff:192.0.2.1', '64:ff9b::192.0.2.2']) {
      assert.equal((await fetch(`${gateway}/key`, { headers: { 'x-client': address } })).status, 200);
    }
    await fetch(`${gateway}/key?credential=eve`);
    const [twice] = await once(http.get(`${gateway}/key`, { headers: { 'x-api-key': ['ann', 'other'] } }), 'response');
    assert.equal(twice.resume().statusCode, 429, 'the first line counts');
    const crowd = Object.fromEntries(Array.from({ length: 150 }, (_, i) => [`a${i}`, '1']));
    assert.equal((await fetch(`${gateway}/key?consumer=new`, { headers: { ...crowd, 'x-api-key': 'ann' } })).status, 429, 'after many headers');
    const top = await fetch(`${url}/v1/top?n=100`, { headers: { authorization: `Bearer ${TOKEN}` } });
    const keys = (await top.json()).keys.map(({ key }) => key);
    for (const key of ['ann', '"\\"},{"', 'a,b', '"127.0.0.1"', '127.0.0.1', 'bob', '::/64', '192.0.2.1', '192.0.2.2']) {
      assert.ok(keys.includes(key), `${key}: ${keys}`);
    }
    assert.equal(keys.includes('eve'), name === 'Kong');
  });

  test(`${name}: names the plan, and an unknown one means the limit's own rate`, async (t) => {
    const { url } = await daemonWith(t, WITH_PLANS);
    const common = `url = "${url}", timeout = 20000, limit = "api"`;
    const gateway = await nginx(t, phases, { header: `${common}, plan = "header:X-Plan"`, fixed: `${common}, plan = "gold"` });
    const quota = async (path, plan) => {
      const [response] = await once(http.get(`${gateway}/${path}`, { headers: plan === undefined ? {} : { 'x-plan': plan } }), 'response');
      return Number(/q=(\d+)/.exec(response.resume().headers['ratelimit-policy'])?.[1]);
    };
    assert.deepEqual([await quota('fixed'), await quota('header', 'gold'), await quota('header', 'Gold')], [900, 900, 900]);
    for (const plan of [undefined, '', 'platinum', 'caf\u00e9', '"', 'x'.repeat(4000), ['gold', 'free']]) assert.equal(await quota('header', plan), 100, plan);
  });

  test(`${name}: rejects settings that would switch the limit off`, async (t) => {
    const logs = await temporary(t);
    const gateway = await nginx(t, phases, {
      part: 'limit = "api", key = { "headers:x" }',
      url: 'limit = "api", url = "127.0.0.1:1"',
      plan: 'limit = "api", url = "http://127.0.0.1:1", plan = "headers:x"',
      token: `limit = "api", url = "http://:${TOKEN}@127.0.0.1:1"`,
      none: 'url = "http://127.0.0.1:1"',
    }, logs);
    const errors = { part: /key "headers:x" must be consumer/, url: /url "127.0.0.1:1" must be like/, plan: /plan "headers:x" must be/, none: /limit is required/, token: /into the option token/ };
    for (const [path, error] of Object.entries(errors)) {
      assert.equal((await fetch(`${gateway}/${path}`)).status, 500);
      assert.match(await readFile(join(logs, 'nginx.log'), 'utf8'), error);
    }
    assert.ok(!(await readFile(join(logs, 'nginx.log'), 'utf8')).includes(TOKEN));
  });

  test(`${name}: fails a request that the daemon rejects, and logs the cause once`, async (t) => {
    const logs = await temporary(t);
    await writeFile(join(logs, 'token'), TOKEN);
    const { url } = await daemonWith(t, WITH_PLANS, '--token-file', join(logs, 'token'));
    const [common, key] = [`url = "${url}", timeout = 20000, key = { "header:x-api-key" }`, 'the-key-of-a-visitor'];
    const right = `${common}, token = "${TOKEN}"`;
    const wrong = {
      missing: `${common}, limit = "api"`,
      wrong: `${common}, limit = "api", token = "not-${TOKEN}"`,
      rate: `${right}, limit = "apj"`,
      slot: `${right}, limit = "api", concurrency_limit = "steams"`,
      plan: `${right}, limit = "api", plan = "glod"`,
      seat: `${right}, concurrency_limit = "streams", plan = "glod"`,
      both: `${right}, limit = "api", concurrency_limit = "streams", plan = "glod"`,
    };
    const both = `${right}, limit = "api", concurrency_limit = "streams"`;
    const gateway = await nginx(t, phases, { ...wrong, gold: `${both}, plan = "gold"`, team: `${both}, plan = "team"` }, logs);
    const get = (path) => fetch(`${gateway}/${path}`, { headers: { 'x-api-key': key } });

    for (const path of Object.keys(wrong)) {
      const { status, headers } = await get(path);
      assert.deepEqual([status, headers.get('cache-control')], [500, 'no-store'], path);
    }
    assert.deepEqual([(await get('gold')).status, (await get('team')).status], [200, 200], 'a plan of only one limit');

    const log = await readFile(join(logs, 'nginx.log'), 'utf8');
    assert.equal(log.match(/rejected the request at \S+ status 401/g).length, 1);
    assert.match(log, /status 404.*apj/);
    assert.deepEqual([TOKEN, key, 'did not decide'].filter((text) => log.includes(text)), []);
  });

  test(`${name}: fails open or closed during an outage, as configured`, async (t) => {
    const spillgate = await daemon(t, '--limit', 'api=9/h:9');
    const gateway = await nginx(t, phases, {
      allow: `url = "${spillgate.url}", limit = "api"`,
      deny: `url = "${spillgate.url}", limit = "api", unavailable = "deny"`,
    });
    const statuses = async () => [(await fetch(`${gateway}/allow`)).status, (await fetch(`${gateway}/deny`)).status];
    await spillgate.hang();
    assert.deepEqual(await statuses(), [200, 429], 'hanging');
    spillgate.wake();
    await until('the daemon decides again', async () => (await fetch(`${gateway}/deny`)).status === 200);
    await spillgate.die();
    assert.deepEqual(await statuses(), [200, 429], 'dead');
    assert.equal((await fetch(`${gateway}/deny`)).headers.get('cache-control'), 'no-store');
  });
}

test('APISIX: rejects an unknown option, but not its own', async (t) => {
  const gateway = await nginx(t, 'apisix_phases', {});
  const error = (option) => run(gateway, `return select(2, require("apisix.plugins.spillgate").check_schema({ limit = "api", ${option} }))`);
  assert.match(await error('unavailble = "deny"'), /unknown option "unavailble"; use .*unavailable/);
  assert.equal(await error('_meta = {}, disable = false'), 'nil');
});

test('a node without a share limits the rate, also under a plan that it does not know', async (t) => {
  const { url } = await daemonWithoutShare(t, WITH_PLANS.replaceAll(/\d+\/d/g, '2/d'));
  const common = `url = "${url}", timeout = 20000, key = { "header:x-api-key" }`;
  const gateway = await nginx(t, 'kong_pdk', {
    both: `${common}, limit = "api", concurrency_limit = "streams"`,
    plan: `${common}, limit = "api", plan = "header:x-plan"`,
    unknown: `${common}, limit = "apj"`,
  });

  for (const [path, last] of Object.entries({ both: 429, plan: 429, unknown: 200 })) {
    const status = async () => (await fetch(`${gateway}/${path}`, { headers: { 'x-api-key': path, 'x-plan': 'platinum' } })).status;
    assert.deepEqual([await status(), await status(), await status()], [200, 200, last], path);
  }
});

test('a request waits for its turn under a leaky bucket', async (t) => {
  const { url } = await daemonWith(t, '[[limit]]\nname = "paced"\nrate = "5/s"\nburst = 100\nalgorithm = "leaky-bucket"');
  const gateway = await nginx(t, 'kong_pdk', { paced: `url = "${url}", timeout = 20000, limit = "paced"` });
  const begun = Date.now();
  for (let turn = 0; turn < 3; turn++) assert.equal((await fetch(`${gateway}/paced`)).status, 200);
  assert.ok(Date.now() - begun >= 390);
});

test('https works with the authority that NGINX trusts, and not without it', async (t) => {
  const { url, folder } = await daemonWithTls(t, '--limit', 'api=2/h');
  const tls = `url = "${url}", token = "new\\nold", timeout = 20000, limit = "api", key = { "address" }`;
  for (const [trust, expected] of [['', [200, 200, 200]], [`lua_ssl_trusted_certificate ${folder}/ca.pem;`, [200, 200, 429]]]) {
    const gateway = await nginx(t, 'kong_pdk', { tls }, undefined, `lua_ssl_protocols TLSv1.3; ${trust}`);
    for (const status of expected) assert.equal((await fetch(`${gateway}/tls`)).status, status);
  }
});

test('a header is counted under the key that a rule uses', async (t) => {
  const rule = '[[rule]]\nname = "web"\nlimits = [{ limit = "api", key = ["header:x-user"] }]';
  const { url } = await daemonWith(t, rule, '--limit', 'api=1/d');
  const gateway = await nginx(t, 'kong_pdk', { key: `url = "${url}", timeout = 20000, limit = "api", key = { "header:x-user" }` });
  // a character stands for a byte here, so the last is Latin-1
  for (const value of [...VALUES.map((value) => Buffer.from(value).toString('latin1')), 'caf\u00e9']) {
    const headers = { 'x-user': value };
    assert.equal((await fetch(`${url}/v1/allow/web`, { headers })).status, 200);
    assert.equal((await fetch(`${gateway}/key`, { headers })).status, 429, value.slice(0, 30));
  }
});
