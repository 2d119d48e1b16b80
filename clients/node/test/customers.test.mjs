// Tests customers, scheduled changes, and the rows that an invoice needs.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { test } from 'node:test';
import { Client } from 'spillgate';
import { daemonWith, until, warnings } from './daemon.mjs';

const PLANS = `
[[limit]]
name = "quota"
rate = "100/100 years"
plan = [{ name = "free" }, { name = "pro", rate = "900/100 years", included = 500 }]
[[limit]]
name = "jobs"
concurrency = 1
plan = [{ name = "free" }, { name = "pro", concurrency = 3 }]`;
const LATER = '2040-01-01T00:00:00Z';

async function start(t, options = {}, config = PLANS) {
  return new Client({ url: (await daemonWith(t, config)).url, timeout: 20_000, unavailable: 'error', ...options });
}

const capacities = ({ limits }) => limits.map(({ capacity }) => capacity);

test('sets, reads and removes the plan of any customer under all limits', async (t) => {
  const client = await start(t, { prefix: 'shop:' });
  for (const key of ['a/b?c#d&e=%41+', '..', 42]) {
    const changed = await client.updateCustomer(key, { plan: 'pro', timezone: 'Asia/Tokyo' });
    assert.deepEqual([changed.key, changed.plan, capacities(changed)], [String(key), 'pro', [3, 900]]);

    await client.check('quota', key, { cost: 30 });
    const { remaining, included } = (await client.getCustomer(key)).limits[1];
    assert.deepEqual([remaining, included], [870, 500]);

    const removed = await client.updateCustomer(key, { plan: null });
    assert.deepEqual([removed.plan, removed.timezone, capacities(removed)], [null, 'Asia/Tokyo', [1, 100]]);
  }
  await assert.rejects(client.updateCustomer('acme', { plan: 'lead' }), { responseStatus: 422, message: /lead/ });
});

test('schedules a downgrade, and the end of a trial', async (t) => {
  const client = await start(t);
  await client.updateCustomer('acme', { plan: 'pro' });
  const { plan, scheduled, limits } = await client.updateCustomer('acme', { plan: 'free', from: 'period-end' });
  assert.deepEqual([plan, scheduled], ['pro', { plan: 'free', from: limits[1].resets_at }]);

  await client.updateCustomer('ann', { plan: 'free' });
  assert.deepEqual((await client.updateCustomer('ann', { plan: 'pro', expires_at: LATER })).scheduled, { plan: 'free', from: LATER });
});

test('schedules, copies and cancels the change of a key', async (t) => {
  const client = await start(t, { prefix: 'shop:' });
  const scheduled = { plan: 'free', from: LATER };
  await client.setKey('quota', 'ann', { plan: 'pro' });
  await client.updateKey('quota', 'ann', scheduled);
  await client.setKeys('quota', [{ ...await client.getKey('quota', 'ann'), key: 'bob' }]);
  assert.deepEqual(await client.getKey('quota', 'bob'), { key: 'bob', plan: 'pro', scheduled });
  assert.deepEqual((await client.setKeys('quota', [{ key: 'bob', plan: 'pro' }])).temporary, ['bob']);

  await client.updateKey('quota', 'bob', { scheduled: null });
  assert.deepEqual(await client.getKey('quota', 'bob'), { key: 'bob', plan: 'pro' });
});

test('a row has the overage, and the usage of each plan', async (t) => {
  const client = await start(t);
  for (const [plan, cost] of [['free', 40], ['pro', 600]]) {
    await client.updateCustomer('acme', { plan });
    await client.check('quota', 'acme', { cost });
  }

  const [{ included, overage, plans }] = await client.usagePeriods('quota', 'acme');
  assert.deepEqual([included, overage, plans.map(({ plan, used }) => [plan, used])], [500, 140, [['free', 40], ['pro', 600]]]);
});

test('waits for a new period, although that outlasts the default timeout', async (t) => {
  const client = await start(t, { timeout: undefined });
  await client.updateCustomer('acme', { plan: 'free' });
  await client.raiseUsage('quota', 'acme', 40);
  await client.updateCustomer('acme', { plan: 'pro', starts: 'now' });
  await client.raiseUsage('quota', 'acme', 5);
  assert.deepEqual((await client.usagePeriods('quota', 'acme')).map(({ plan, used }) => [plan, used]), [['pro', 5], ['free', 40]]);
});

test('does not repeat a change whose response is lost', async (t) => {
  warnings(t);
  const lossy = createServer((request) => request.socket.destroy()).listen(0, '127.0.0.1');
  t.after(() => lossy.close());
  await once(lossy, 'listening');

  const node = await daemonWith(t, PLANS);
  const client = new Client({ url: [`http://127.0.0.1:${lossy.address().port}`, node.url], timeout: 20_000 });
  await assert.rejects(client.updateCustomer('acme', { plan: 'pro', starts: 'now' }), { unavailable: true });
  assert.equal((await client.getCustomer('acme')).plan, null);
});

test('a list fails if some of its rows have expired, unless that is allowed', async (t) => {
  const client = await start(t, {}, '[[limit]]\nname = "quota"\nrate = "5/s"\nalgorithm = "fixed-window"\nhistory = 1');
  await client.check('quota', 'acme');

  const query = { ended_after: '2020-01-01T00:00:00Z' };
  await until('the row has expired', () => client.listUsage('quota', query).next().then(() => false, ({ problem }) => problem === 'rows-expired'));
  assert.deepEqual(await Array.fromAsync(client.listUsage('quota', { ...query, allow_expired: true })), []);
});

test('a list waits for final rows and then fails, unless incomplete ones are allowed', async (t) => {
  const client = await start(t, {}, '[[limit]]\nname = "quota"\nrate = "5/s"\nalgorithm = "fixed-window"\nhistory = 36');
  const rows = (more) => Array.fromAsync(client.listUsage('quota', { period: 'all', ...more }), ({ used, final }) => [used, final]);
  const lease = await client.lease('quota', 'acme', { cost: 3 });
  await until('the period has ended', async () => (await client.usage('quota', 'acme')).used === 0);

  await assert.rejects(rows(), { unavailable: false, message: /is not final.*allow_incomplete/ });
  assert.deepEqual((await rows({ allow_incomplete: true })).at(-1), [3, false]);

  const [listed] = await Promise.all([rows(), rows({ allow_incomplete: true }).then(() => lease.settle(2))]);
  assert.deepEqual(listed.at(-1), [2, true]);
});
