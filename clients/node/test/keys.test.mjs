import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client } from 'spillgate';
import { daemonWith } from './daemon.mjs';

const PLANS = '[[limit]]\nname = "api"\nrate = "100/month"\nplan = [{ name = "gold", rate = "900/month" }]';
const start = async (t) => new Client({ url: (await daemonWith(t, PLANS)).url, timeout: 20_000, unavailable: 'error' });

async function all(items) {
  const found = [];
  for await (const item of items) found.push(item);
  return found;
}

test('names the plan', async (t) => {
  const client = await start(t);
  assert.equal((await client.check('api', 'check', { plan: 'gold' })).capacity, 900);
  assert.equal((await client.checks([{ limit: 'api', key: 'checks', plan: 'gold' }])).results[0].capacity, 900);
  for (const method of ['count', 'charge', 'refund']) assert.equal((await client[method]('api', method, 1, { plan: 'gold' })).capacity, 900, method);
  await assert.rejects(client.check('api', 'ann', { plan: 'platinum' }), { responseStatus: 422, message: /platinum/ });
});

test('sets, reads and deletes the settings of any key', async (t) => {
  const client = await start(t);
  for (const key of ['ann', 'a/b?c#d&e=%41+', '..', 'né \n', '\ud800', '', 'x'.repeat(1025)]) {
    assert.equal(await client.getKey('api', key), null);
    await client.check('api', key, { cost: 80 });
    await client.setKey('api', key, { plan: 'gold', timezone: 'Asia/Tokyo' });
    assert.equal((await client.getKey('api', key)).plan, 'gold');
    const { plan, capacity, used } = await client.usage('api', key);
    assert.deepEqual([plan, capacity, used], ['gold', 900, 80], JSON.stringify(key));
    await client.deleteKey('api', key);
    assert.equal((await client.check('api', key)).remaining, 19);
  }
  await assert.rejects(client.getKey('apj', 'ann'), { problem: 'unknown-limit' });
});

test('sets and lists many keys', async (t) => {
  const client = await start(t);
  const keys = Array.from({ length: 1001 }, (_, i) => ({ key: `a&b+ ${1000 + i}`, plan: 'gold' }));
  assert.equal((await client.setKeys('api', keys, { dry_run: true })).set, 0);
  assert.equal((await client.setKeys('api', keys)).set, 1001);
  assert.deepEqual(await all(client.listKeys('api')), keys);
});

test('bans', async (t) => {
  const client = await start(t);
  const own = { name: 'own', rate: '1/year', timezone: 'Asia/Tokyo', starts: '2026-01-31T00:00', ban: { after: 1, for: '1h' } };
  for (const reason of [null, 'over_limit', 'banned']) assert.equal((await client.check(own, 'eve')).reason, reason);
  for (const limit of ['api', own]) {
    assert.equal((await client.ban(limit, 'a/b', '1h')).key, 'a/b');
    assert.equal((await client.check(limit, 'a/b')).reason, 'banned');
  }
  assert.ok((await client.usage('api', 'a/b')).banned_until);
  assert.deepEqual((await all(client.listBans('own'))).map(({ key }) => key), ['a/b', 'eve']);
  for (const limit of ['api', own]) {
    await client.unban(limit, 'a/b');
    assert.equal((await client.check(limit, 'a/b')).allowed, true);
  }
  assert.deepEqual((await all(client.listBans())).map(({ key }) => key), ['eve']);
});
