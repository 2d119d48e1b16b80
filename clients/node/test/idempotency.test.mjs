// Tests checks and batches with an idempotency key.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client } from 'spillgate';
import { clusterWith, daemonWith, until, warnings } from './daemon.mjs';

const LIMITS = '[[limit]]\nname = "api"\nrate = "10/50 years"';
const BOTH = [{ limit: 'api', key: 'ann' }, { limit: 'api', key: 'bob' }];

const clientOf = (nodes, options) => new Client({ url: nodes.map(({ url }) => url), timeout: 20_000, ...options });
const left = async (client, key) => (await client.check('api', key, { cost: 0 })).remaining;

test('checks that share a connection keep their own idempotency keys', async (t) => {
  const node = await daemonWith(t, LIMITS);
  for (const prefix of ['', 'shop:', 'blog:']) {
    const client = clientOf([node], { prefix });
    const ids = ['a', 'a', 'x'.repeat(255), 'x'.repeat(255), 7, '7', undefined, undefined, null, null];
    const decisions = await Promise.all(ids.map((idempotency_key) => client.check('api', 'ann', { idempotency_key })));
    assert.ok(decisions.every(({ allowed }) => allowed));
    assert.equal(await left(client, 'ann'), 3, prefix);

    await assert.rejects(client.check('api', 'ann', { cost: 2, idempotency_key: 'a' }), { problem: 'key-reused' });
    await assert.rejects(client.check('api', 'ann', { idempotency_key: '' }), { responseStatus: 422 });
  }
});

test('a batch counts once, also if another node gets its retry', async (t) => {
  const clients = (await clusterWith(t, 2, LIMITS)).map((node) => clientOf([node], { prefix: 'shop:' }));
  await clients[0].checks(BOTH, 'all', { idempotency_key: 'job' });

  // another cost is rejected once the node knows the key, and a cost of 0 takes nothing until then
  const peeks = BOTH.map((check) => ({ ...check, cost: 0 }));
  await until('the peer knows the key', () => clients[1].checks(peeks, 'all', { idempotency_key: 'job' }).then(() => false, () => true));
  assert.equal((await clients[1].checks(BOTH, 'all', { idempotency_key: 'job' })).allowed, true);

  await until('the peer has the count', async () => (await clients[1].usage('api', 'bob')).used > 0);
  assert.equal((await clients[1].usage('api', 'bob')).used, 1);
  await assert.rejects(clients[0].checks(BOTH, 'all', { idempotencyKey: 'job' }), TypeError);
});

test('the process counts a check or a batch once', async (t) => {
  warnings(t);
  const node = await daemonWith(t, LIMITS);
  const client = clientOf([node]);
  await left(client, 'ann');
  await node.die();

  for (let i = 0; i < 2; i++) assert.equal((await client.checks(BOTH, 'all', { idempotency_key: 'job' })).allowed, true);
  assert.deepEqual([await left(client, 'ann'), await left(client, 'bob')], [9, 9]);

  const allows = async (key, idempotency_key) => (await client.check('api', key, { cost: 9, idempotency_key })).allowed;
  assert.deepEqual([await allows('ann', 'a'), await allows('ann', 'a'), await allows('ann', 'b'), await allows('ann', 'b')], [true, true, false, false]);
  await allows('bob', 'a');
  assert.equal(await left(client, 'bob'), 0, 'another key does not share the grant');
});

for (const [mode, usedAtSecond] of [['each', 0], ['all', 1]]) {
  test(`a batch of mode ${mode} leaves a node that stops only as a whole, and with its key`, async (t) => {
    warnings(t);
    const nodes = [await daemonWith(t, LIMITS), await daemonWith(t, LIMITS)];
    const [first, second] = nodes.map((node) => clientOf([node]));
    await first.check('api', 'bob', { cost: 10 });

    const batch = [BOTH[0], { ...BOTH[1], wait_ms: 60_000 }];
    const decided = clientOf(nodes).checks(batch, mode, { idempotency_key: 'job' });
    await until('it waits', async () => (await first.usage('api', 'bob')).waiting === 1);
    await nodes[0].die('SIGTERM');
    assert.equal((await decided).allowed, mode === 'all');
    assert.equal((await second.usage('api', 'bob')).used, usedAtSecond);

    assert.equal((await second.checks(batch, mode, { idempotency_key: 'job' })).allowed, true);
    assert.equal((await second.usage('api', 'bob')).used, 1);
  });
}
