import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { test } from 'node:test';
import { Client, SpillgateError } from 'spillgate';
import { daemon, daemonWithoutShare } from './daemon.mjs';

test('checks, refunds and resets', async (t) => {
  const { url } = await daemon(t, '--limit', 'api=3/h:3');
  const client = new Client({ url, timeout: 5000, unavailable: 'error' });
  for (const remaining of [2, 1, 0]) {
    const decision = await client.check('api', 'ann');
    assert.deepEqual([decision.allowed, decision.remaining], [true, remaining]);
  }
  const denied = await client.check('api', 'ann');
  assert.deepEqual([denied.allowed, denied.reason], [false, 'over_limit']);
  assert.ok(denied.retry_after_ms > 0);

  assert.equal((await client.refund('api', 'ann', 2)).remaining, 2);
  const both = [{ limit: 'api', key: 'ann' }, { limit: { name: 'own', rate: '1/h' }, key: 'ann' }];
  assert.equal((await client.checks(both, 'all')).allowed, true);
  const { allowed, results } = await client.checks(both, 'all');
  assert.deepEqual([allowed, results.length], [false, 2]);
  assert.equal((await client.check('api', 'ann', { cost: 0 })).remaining, 1, 'a batch that is denied takes nothing');
  assert.equal((await client.reset('api', 'ann')).remaining, 3);
});

test('charges a cost that is known afterwards, in full', async (t) => {
  const { url } = await daemon(t, '--limit', 'api=3/h:3');
  const client = new Client({ url, timeout: 5000, unavailable: 'error' });
  const charged = await client.charge('api', 'ann', 5);
  assert.deepEqual([charged.allowed, charged.remaining], [true, -2]);
  assert.equal((await client.check('api', 'ann', { cost: 0 })).allowed, false);
});

test('counts requests that are denied', async (t) => {
  const spillgate = await daemon(t, '--limit', 'api=3/h,algorithm=expiring-counter');
  const client = new Client({ url: spillgate.url, timeout: 5000, unavailable: 'deny' });
  const count = (cost) => client.count('api', 'ann', cost).then(({ allowed, used, reason }) => [allowed, used, reason]);
  assert.deepEqual([await count(2), await count(2)], [[true, 2, null], [false, 4, 'over_limit']]);
  await spillgate.die();
  assert.deepEqual(await count(1), [false, 0, 'unavailable']);
});

test('any text is a key of its own', async (t) => {
  const { url } = await daemon(t, '--limit', 'api=1/h');
  const client = new Client({ url, timeout: 5000, unavailable: 'error' });
  const long = 'x'.repeat(1025);
  for (const key of ['a","cost":0,"b":"', 'a,b', "it's", 'né\n\0', '\\', '', '\ud800', long, long + 'x']) {
    assert.equal((await client.check('api', key)).allowed, true, JSON.stringify(key));
    assert.equal((await client.check('api', key)).allowed, false, JSON.stringify(key));
  }
});

test('a number is the same key as its text, in every method', async (t) => {
  const client = new Client({ url: (await daemon(t, '--limit', 'api=9/d:9')).url, timeout: 5000, unavailable: 'error' });
  for (const key of [0, 42, -1.5, 2n ** 64n]) {
    await client.check('api', key);
    await client.checks([{ limit: 'api', key }]);
    await client.charge('api', key, 2);
    await client.withLease('api', key, () => undefined);
    assert.equal((await client.check('api', String(key))).remaining, 3);
    await client.setKeys('api', [{ key, rate: '5/d' }]);
    assert.equal((await client.getKey('api', key)).key, String(key));
    assert.equal((await client.ban('api', key, '1h')).key, String(key));
  }
  for (const key of [undefined, null, {}, true]) await assert.rejects(client.check('api', key), /must be text or a number/);
});

test('follows `unavailable` while no daemon responds', async (t) => {
  const lackingTheLimit = await daemonWithoutShare(t);
  const hanging = await daemon(t, '--limit', 'api=1/h');
  await hanging.hang();
  const dead = await daemon(t, '--limit', 'api=1/h');
  await dead.die();
  for (const [name, { url }] of Object.entries({ lackingTheLimit, hanging, dead })) {
    const allow = await new Client({ url }).check('api', 'ann');
    assert.deepEqual([allow.allowed, allow.reason], [true, 'unavailable'], name);
    const deny = await new Client({ url, unavailable: 'deny' }).checks([{ limit: 'api', key: 'ann' }]);
    assert.deepEqual([deny.allowed, deny.results[0].reason], [false, 'unavailable'], name);
    const error = new Client({ url, unavailable: 'error' }).check('api', 'ann');
    await assert.rejects(error, (thrown) => thrown instanceof SpillgateError && thrown.unavailable, name);
  }
});

test('bad input is an error, whatever the client does without a daemon', async (t) => {
  const folder = await mkdtemp(join(tmpdir(), 'spillgate-'));
  t.after(() => rm(folder, { recursive: true }));
  await writeFile(join(folder, 'token'), 'right\n');
  const { url } = await daemon(t, '--limit', 'api=1/h', '--token-file', join(folder, 'token'));
  const ask = (token, limit) => new Client({ url, token, timeout: 5000 }).check(limit, 'ann');
  assert.equal((await ask('right\n', 'api')).reason, null);
  await assert.rejects(ask('wrong', 'api'), { name: 'SpillgateError', responseStatus: 401 });
  await assert.rejects(ask('right', 'apj'), { responseStatus: 404, message: /apj/ });
  for (const wrong of ['localhost:8470', '127.0.0.1', 'ftp://localhost', 'unix:', '', 'http://[']) {
    assert.throws(() => new Client({ url: wrong }), /must be like http/, wrong);
  }
  assert.throws(() => new Client({ unavailable: 'alow' }), /must be allow/);
  assert.throws(() => new Client({ timeout: 'soon' }), /timeout is soon/);
  assert.throws(() => new Client({ token: 'a\rx-other: b' }), /control character/);
  assert.equal((await ask('right\r\nauthorization: Bearer wrong', 'api')).limit, 'api');
});

test('asks over a Unix socket, and from CommonJS', async (t) => {
  const folder = await mkdtemp(join(tmpdir(), 'spillgate-'));
  t.after(() => rm(folder, { recursive: true }));
  const socket = join(folder, 'api.sock');
  await writeFile(join(folder, 'spillgate.toml'), `[http]\nunix = "${socket}"\n[[limit]]\nname = "api"\nrate = "1/h"\n`);
  await daemon(t, '--config', join(folder, 'spillgate.toml'));
  const spillgate = createRequire(import.meta.url)('spillgate');
  const client = new spillgate.Client({ url: `unix:${socket}`, timeout: 5000, unavailable: 'error' });
  assert.equal((await client.check('api', 'ann')).allowed, true);
  assert.equal((await client.check('api', 'ann')).allowed, false);
});

test('a restarted daemon is asked at once', async (t) => {
  const first = await daemon(t, '--limit', 'api=9/h:9');
  const client = new Client({ url: first.url, timeout: 5000, unavailable: 'error' });
  assert.equal((await client.check('api', 'ann')).allowed, true);
  await first.die();
  await daemon(t, '--limit', 'api=9/h:9', '--http', first.url.slice('http://'.length));
  assert.equal((await client.check('api', 'ann')).remaining, 8);
});
