// Tests `unavailable: 'local'`, which is the default.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import express from 'express';
import { Client } from 'spillgate';
import { holdLease } from 'spillgate/express';
import { RateLimiterSpillgate } from 'spillgate/flexible';
import { daemon, daemonWith, until, warnings } from './daemon.mjs';

const options = { timeout: 20_000 };
const LIMITS = `limit = [
  { name = "api", rate = "7/d", plan = [{ name = "gold", rate = "9/d" }, { name = "staff", rate = "unlimited" }] },
  { name = "trial", rate = "1/d", enforce = false },
  { name = "fast", rate = "1000/s", burst = 10 },
  { name = "quota", rate = "1000M/month" },
  { name = "window", rate = "4/2s", algorithm = "expiring-counter" },
  { name = "jobs", concurrency = 2, lease_ttl = "1h" },
]`;

/** Returns a client whose node has died after `prepare`. */
async function after(t, prepare) {
  warnings(t);
  const node = await daemonWith(t, LIMITS);
  const client = new Client({ ...options, url: node.url });
  await prepare(client, node);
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
});

test('a key goes on from what the node last said', async (t) => {
  const client = await after(t, async (client) => {
    await client.setKeys('api', [{ key: 'rich', plan: 'gold' }, { key: 'boss', plan: 'staff' }]);
    for (const [key, cost] of [['rich', 1], ['boss', 1], ['ann', 1], ['upgraded', 7], ['ann', 3]]) await client.check('api', key, { cost });
  });

  for (const [key, count] of Object.entries({ rich: 8, boss: 20, ann: 3, unseen: 9 })) assert.equal(await passed(client, 'api', key), count, key);
  assert.deepEqual([await passed(client, 'api', 'upgraded', { plan: 'gold' }), await passed(client, 'api', 'upgraded')], [9, 0]);
});

test('a batch, a charge and a lease tell of their keys', async (t) => {
  const client = await after(t, async (client) => {
    await client.check('api', 'other', { plan: 'gold' });
    await client.checks([{ limit: 'api', key: 'ann', cost: 2 }, { limit: 'api', key: 'bob', cost: 4 }], 'all');
    await client.charge('api', 'cat', 6);
    await client.check('api', 'dan');
    await (await client.lease('api', 'dan', { cost: 5 })).release();
  });

  for (const [key, count] of Object.entries({ ann: 5, bob: 3, cat: 1, dan: 6 })) assert.equal(await passed(client, 'api', key), count, key);
});

test('a quota gets no tokens back before its reset', async (t) => {
  const client = await after(t, (client) => client.check('quota', 'ann', { cost: 1e9 - 3 }));

  // a bucket of that rate would get seven tokens
  await sleep(20);
  assert.equal(await passed(client, 'quota', 'ann'), 3);
});

test('the tokens that a node has counted are back at its reset', async (t) => {
  let decision;
  const client = await after(t, async (client) => {
    await client.check('window', 'ann');
    await sleep(1000);
    decision = await client.check('window', 'ann', { cost: 3 });
  });

  await sleep(decision.reset_after_ms + 10);
  assert.equal((await client.check('window', 'ann', { cost: 4 })).allowed, true);
});

test('no lease is granted without a node', async (t) => {
  const client = await after(t, (client) => client.withLease('jobs', 'ann', () => undefined));
  for (const limit of ['jobs', 'api']) await assert.rejects(client.lease(limit, 'ann'), ({ decision }) => decision.reason === 'unavailable');
});

/** Serves an app with `holdLease`. The returned function sends a request, and returns its status and its lease. */
async function holding(t, client) {
  let lease;
  const server = express().use(holdLease(client, ({ query }) => ({ limit: query.limit, key: query.key, cost: Number(query.cost) })))
    .get('/', (_, response) => {
      ({ lease } = response.locals);
      response.write('more');
    }).listen(0, '127.0.0.1');
  t.after(() => server.close().closeAllConnections());
  await once(server, 'listening');

  const responses = [];
  return async (limit, key, cost = 1) => {
    responses.push(await fetch(`http://127.0.0.1:${server.address().port}?limit=${limit}&key=${key}&cost=${cost}`));
    return { status: responses.at(-1).status, lease };
  };
}

test('the middleware counts its leases in the process, also those that a node has granted', async (t) => {
  let ask, earlier;
  await after(t, async (client, node) => {
    ask = await holding(t, client);
    earlier = await ask('jobs', 'ann');
    await (await ask('api', 'other')).lease.end();
    await new Client({ ...options, url: node.url }).ban('jobs', 'eve', '1h');
    await ask('jobs', 'eve');
  });
  const status = async (...request) => (await ask(...request)).status;

  const later = await ask('jobs', 'ann');
  assert.deepEqual([later.status, await status('jobs', 'ann'), await status('jobs', 'bob', 2), await status('jobs', 'eve')], [200, 429, 200, 429]);
  for (const { lease } of [earlier, later]) {
    await Promise.all([lease.end(), lease.release()]);
    assert.deepEqual([await status('jobs', 'ann'), await status('jobs', 'ann')], [200, 429]);
  }

  const estimate = await ask('api', 'ann', 6);
  assert.deepEqual([estimate.status, await status('api', 'ann', 5)], [200, 429]);
  await estimate.lease.settle(2);
  assert.deepEqual([await status('api', 'ann', 5), await status('api', 'ann')], [200, 429]);
});

test('a ban stays for any terms, until a reset', async (t) => {
  const client = await after(t, async (client, { url }) => {
    await new Client({ ...options, url }).ban('api', 'seen', '1h');
    await client.check('api', 'seen', { cost: 5 });
    await client.ban('api', 'set', '1h');
  });

  for (const key of ['seen', 'set']) {
    await assert.rejects(client.refund('api', key));
    assert.equal((await client.check('api', key, { plan: 'gold' })).reason, 'banned');
    await assert.rejects(client.reset('api', key));
    assert.equal((await client.check('api', key)).allowed, true);
  }
});

test('long keys count apart', async (t) => {
  const client = await after(t, (client) => client.check('api', 'a'));
  for (const end of 'ab') assert.equal(await passed(client, 'api', 'x'.repeat(1000) + end), 7);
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
  assert.deepEqual([await passed(client, 'api', 'ann'), await passed(client, 'api', 'bob', { cost: 7 })], [2, 1]);
});

test('a charge counts once', async (t) => {
  warnings(t);
  const node = await daemon(t);
  const client = new Client({ ...options, url: node.url });
  const rule = { name: 'own', rate: '9/d' };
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
