// Tests that null is the same as leaving out an optional field.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client } from 'spillgate';
import { daemonWith, warnings } from './daemon.mjs';

const LIMITS = '[[limit]]\nname = "api"\nrate = "10/50 years"';
const CHANGE = { idempotency_key: null, plan: null };
const CHECK = { ...CHANGE, cost: null, wait_ms: null, priority: null };

const left = async (client) => (await client.check('api', 'ann', { cost: 0 })).remaining;

test('charges, refunds and leases without an idempotency key all count', async (t) => {
  const { url } = await daemonWith(t, LIMITS);
  for (const prefix of ['', 'shop:']) {
    const client = new Client({ url, timeout: 20_000, prefix });
    for (let i = 0; i < 2; i++) await client.charge('api', 'ann', 3, CHANGE);
    assert.equal(await left(client), 4);

    for (let i = 0; i < 2; i++) await client.refund('api', 'ann', null, CHANGE);
    assert.equal(await left(client), 6);

    for (let i = 0; i < 2; i++) await client.lease('api', 'ann', { ...CHECK, ttl_ms: null, holder: null, on_expiry: null, signal: null });
    assert.equal(await left(client), 4);
    await client.endLeases();
  }
});

test('the process counts as a node does', async (t) => {
  warnings(t);
  const node = await daemonWith(t, LIMITS);
  const client = new Client({ url: node.url, timeout: 20_000, unavailable: null, onUnavailable: null, prefix: null, token: null, tls: null });
  await left(client);
  await node.die();

  const { cost, remaining } = await client.check('api', 'ann', CHECK);
  assert.deepEqual([cost, remaining], [1, 9]);

  for (let i = 0; i < 2; i++) await assert.rejects(client.charge('api', 'ann', 3, CHANGE), { unavailable: true });
  for (let i = 0; i < 2; i++) await assert.rejects(client.refund('api', 'ann', null, CHANGE), { unavailable: true });
  assert.equal(await left(client), 5);
});

test('lists have no filter', async (t) => {
  const client = new Client({ url: (await daemonWith(t, LIMITS)).url, timeout: 20_000 });
  await client.check('api', 'ann');
  await client.ban('api', 'bob', '1h');

  const keys = (list) => Array.fromAsync(list, ({ key }) => key);
  assert.deepEqual(await keys(client.listUsage('api', { period: null, min_percent: null, ended_after: null, sort: null })), ['ann']);
  assert.deepEqual(await keys(client.listBans(null)), ['bob']);
});
