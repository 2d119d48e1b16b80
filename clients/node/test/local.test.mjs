// Tests `unavailable: 'local'`.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client } from 'spillgate';
import { RateLimiterSpillgate } from 'spillgate/flexible';
import { daemon, daemonWith, until, warnings } from './daemon.mjs';

const options = { timeout: 20_000, unavailable: 'local' };
const LIMITS = `limit = [
  { name = "api", rate = "7/d", plan = [{ name = "gold", rate = "9/d" }, { name = "staff", rate = "unlimited" }] },
  { name = "trial", rate = "1/d", enforce = false },
  { name = "fast", rate = "1000/s", burst = 10 },
]`;

/** Returns a client whose node has died after `prepare`. */
async function after(t, prepare) {
  warnings(t);
  const node = await daemonWith(t, LIMITS);
  const client = new Client({ ...options, url: node.url });
  await prepare(client);
  await node.die();
  return client;
}

async function passed(client, ...check) {
  let count = 0;
  for (let i = 0; i < 20; i++) count += (await client.check(...check)).allowed;
  return count;
}

test('a key counts under the largest policy that is not unlimited, and a dry run stays one', async (t) => {
  const client = await after(t, async (client) => {
    for (const plan of ['gold', 'staff', undefined]) await client.check('api', String(plan), { plan });
    await client.checks([{ limit: 'trial', key: 'a' }, { limit: 'fast', key: 'a' }]);
  });

  assert.deepEqual([await passed(client, 'api', 'ann'), await passed(client, 'trial', 'ann'), await passed(client, 'unseen', 'ann')], [9, 20, 20]);
  assert.equal((await client.check('fast', 'ann', { cost: 10 })).reset_after_ms, 10);
  assert.equal((await client.lease('api', 'ann')).id, undefined);
});

test('a key counts under the definition in the request', async (t) => {
  const client = await after(t, () => undefined);
  const rates = { '100/s': [100, 1000], '5 per 15 Minutes': [5, 900_000], '1.5k rpm': [1500, 60_000], '10,000 requests/day': [10_000, 86_400_000] };
  for (const [rate, [capacity, window]] of Object.entries(rates)) {
    const decision = await client.check({ name: 'own', rate }, rate, { cost: capacity });
    assert.deepEqual([decision.allowed, decision.capacity, decision.reset_after_ms], [true, capacity, window], rate);
  }
  for (const [rate, count] of [['0/s', 0], ['3/1h 30m', 3], ['unlimited', 20]]) assert.equal(await passed(client, { name: 'own', rate }, rate), count);

  for (const algorithm of ['token-bucket', 'expiring-counter']) {
    for (const allowed of [false, true]) {
      await until('the decision changes', async () => (await client.check({ name: algorithm, rate: '1/200ms', algorithm }, 'k')).allowed === allowed);
    }
  }
});

test('a denial stays for the same terms, until a refund or a reset', async (t) => {
  const client = await after(t, async (client) => {
    await client.ban('api', 'bob', '1h');
    for (const key of ['ann', 'bob']) await passed(client, 'api', key, { cost: 2 });
  });
  const reason = async (...check) => (await client.check('api', ...check)).reason;

  assert.deepEqual([await reason('ann', { cost: 3 }), await reason('bob', { cost: 2 })], ['over_limit', 'banned']);
  assert.deepEqual([await reason('ann'), await reason('ann', { cost: 2, plan: 'gold' })], ['unavailable', 'unavailable']);

  await assert.rejects(client.refund('api', 'ann', 2));
  await assert.rejects(client.reset('api', 'bob'));
  assert.deepEqual([await passed(client, 'api', 'ann', { cost: 2 }), await passed(client, 'api', 'bob', { cost: 7 })], [3, 1]);
});

test('a charge counts once, also at a drained node', async (t) => {
  warnings(t);
  const node = await daemon(t);
  const client = new Client({ ...options, url: node.url });
  const rule = { name: 'own', rate: '9/d' };
  await node.drain();
  await client.check(rule, 'ann', { cost: 0 });
  await client.charge(rule, 'ann', 2);

  await node.die();
  for (let i = 0; i < 3; i++) await assert.rejects(client.charge(rule, 'ann', 3, { idempotency_key: 'job' }));
  assert.equal(await passed(client, rule, 'ann'), 4);
});

test('a denied batch takes nothing, and a flood of keys displaces the oldest', async (t) => {
  const client = await after(t, (client) => client.check('api', 'a'));
  assert.equal((await client.checks(Array(2).fill({ limit: 'api', key: 'ann', cost: 4 }), 'all')).allowed, false);
  assert.equal(await passed(client, 'api', 'ann'), 7);

  await client.checks(Array.from({ length: 50_001 }, (_, key) => ({ limit: 'api', key })));
  assert.deepEqual([await passed(client, 'api', 'ann'), await passed(client, 'api', 50_000)], [7, 6]);
});

test('rate-limiter-flexible rewards, blocks and deletes in the process', async (t) => {
  const warned = warnings(t);
  const node = await daemon(t);
  await node.die();
  const limiter = new RateLimiterSpillgate({ ...options, url: node.url, points: 3, duration: 600, blockDuration: 3600 });

  await limiter.consume('ann', 3);
  assert.equal((await limiter.reward('ann', 1)).remainingPoints, 1);
  await assert.rejects(limiter.consume('ann', 2));
  await assert.rejects(limiter.consume('ann'), ({ msBeforeNext }) => msBeforeNext > 600_000);
  await limiter.delete('ann');
  assert.equal((await limiter.consume('ann')).remainingPoints, 2);
  assert.match(warned.join(), /counted only in this process/);
});
