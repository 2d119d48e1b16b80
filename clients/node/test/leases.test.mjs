import assert from 'node:assert/strict';
import { once } from 'node:events';
import http from 'node:http';
import { connect } from 'node:net';
import { describe, test } from 'node:test';
import express from 'express';
import { Client, LeaseLost, Refused } from 'spillgate';
import { holdLease } from 'spillgate/express';
import { compute, daemonWith, until } from './daemon.mjs';

// a lease that leaks outlasts every test
const CONFIG = `
[[limit]]
name = "jobs"
concurrency = 1
lease_ttl = "1h"
plan = [{ name = "gold", concurrency = 2 }]
[[limit]]
name = "tokens"
rate = "1000/year"
lease_ttl = "1h"
`;

async function start(t, options) {
  const spillgate = await daemonWith(t, CONFIG);
  const client = new Client({ url: spillgate.url, timeout: 20_000, unavailable: 'error', ...options });
  const held = async () => (await spillgate.leases()).length;
  const holds = (count) => until(`${count} leases are held`, async () => await held() === count);
  return { spillgate, client, held, holds, used: async (key) => (await client.usage('tokens', key)).used };
}

const aborted = ({ signal }) => until('the signal aborts', () => signal.aborted);

test('a holder that has computed for longer than the lease lives learns that it is lost', async (t) => {
  const { client } = await start(t);
  const looked = await client.withLease('jobs', 'looked', { ttl_ms: 300 }, (lease) => {
    compute(400);
    return lease.signal.aborted;
  });
  const signal = await client.withLease('jobs', 'ended', { ttl_ms: 300 }, (lease) => {
    const { signal } = lease;
    compute(400);
    return signal;
  });
  assert.deepEqual([looked, signal.reason instanceof LeaseLost], [true, true]);
  assert.equal(await client.withLease('jobs', 'kept', (lease) => lease.signal).then(({ aborted }) => aborted), false);
});

describe('leases', { concurrency: true }, () => {
  test('a scope holds a slot, and frees it on every way out', async (t) => {
    const { spillgate, client, held } = await start(t);
    assert.equal(await client.withLease('jobs', 'acme', { holder: 'worker 7' }, async (lease) => {
      assert.deepEqual((await spillgate.leases()).map((each) => [each.lease, each.holder]), [[lease.id, 'worker 7']]);
      await assert.rejects(client.withLease('jobs', 'acme', assert.fail), (error) => error instanceof Refused && error.decision.reason === 'over_limit');
      await client.withLease('jobs', 'acme', { plan: 'gold' }, () => undefined);
      await assert.rejects(lease.settle(1), /no cost to settle/);
      return 'result';
    }), 'result');
    assert.equal(await held(), 0);
    await assert.rejects(client.withLease('jobs', 'acme', () => { throw new RangeError(); }), RangeError);
    assert.equal(await held(), 0);
    const stop = new AbortController();
    await assert.rejects(client.withLease('jobs', 'acme', { signal: stop.signal }, ({ signal }) => {
      stop.abort(new RangeError());
      signal.throwIfAborted();
    }), RangeError);
    await (await client.lease('jobs', 'acme'))[Symbol.asyncDispose]();
    assert.equal(await held(), 0);
    await assert.rejects(client.lease('jobz', 'acme'), { responseStatus: 404 });
  });

  test('an estimate is settled once, kept, or given back', async (t) => {
    const { client, held, used } = await start(t);
    const cases = {
      less: [30, {}, async (lease) => { await lease.settle(30); await lease.settle(500); }],
      more: [300, {}, (lease) => lease.settle(300)],
      unawaited: [30, {}, (lease) => void lease.settle(30)],
      kept: [100, {}, (lease) => assert.rejects(lease.settle(1.5), /whole number/)],
      refunded: [0, { on_expiry: 'refund' }, () => undefined],
      released: [0, {}, (lease) => lease.release()],
      late: [300, {}, (lease) => lease.end().then(() => lease.settle(300))],
      expired: [300, { ttl_ms: 1 }, (lease) => aborted(lease).then(() => lease.settle(300))],
    };
    for (const [key, [expected, options, work]] of Object.entries(cases)) {
      await client.withLease('tokens', key, { cost: 100, ...options }, work);
      assert.deepEqual([await used(key), await held()], [expected, 0], key);
    }
  });

  test('a lease renews itself, and tells its holder when it is lost', async (t) => {
    const { spillgate, client } = await start(t);
    const [reset, orphan] = [await client.lease('jobs', 'reset', { ttl_ms: 4000 }), await client.lease('jobs', 'orphan', { ttl_ms: 4000 })];
    await client.reset('jobs', 'reset');
    await until('the lease has outlived its first term', async () => (await spillgate.leases())[0].age_ms > 4100);
    await aborted(reset);
    assert.ok(reset.signal.reason instanceof LeaseLost);
    assert.equal(orphan.signal.aborted, false);
    await spillgate.hang();
    await aborted(orphan);
    assert.match(orphan.signal.reason.message, /not renewed in time/);
  });

  test('a wait ends with a free slot or an abort', async (t) => {
    const { client, holds } = await start(t);
    const [first, stop] = [await client.lease('jobs', 'acme'), new AbortController()];
    const [left, waiting] = [stop.signal, undefined].map((signal) => client.lease('jobs', 'acme', { wait_ms: 60_000, signal }));
    await holds(1);
    stop.abort();
    await assert.rejects(left, { name: 'AbortError' });
    await first.end();
    await (await waiting).end();
    await holds(0);
  });

  test('follows `unavailable`, and a daemon that hung keeps no slot', async (t) => {
    const { spillgate, client, holds } = await start(t);
    const [allow, deny, error] = ['allow', 'deny', 'error'].map((unavailable) => new Client({ url: spillgate.url, unavailable }));
    let held;
    await until('a lease is granted', async () => held = await error.lease('jobs', 'held').catch(() => undefined));
    await spillgate.hang();
    const [unheld] = await Promise.all([
      allow.lease('jobs', 'allow'),
      assert.rejects(deny.lease('jobs', 'deny'), (denial) => denial.decision.reason === 'unavailable'),
      assert.rejects(error.lease('jobs', 'error'), { name: 'SpillgateError' }),
      held.end(),
    ]);
    assert.deepEqual([unheld.id, unheld.decision.reason], [undefined, 'unavailable']);
    spillgate.wake();
    for (const key of ['allow', 'deny', 'error', 'held']) await client.withLease('jobs', key, { wait_ms: 20_000 }, () => undefined);
    await holds(0);
    await spillgate.die();
    assert.equal(await allow.withLease('tokens', 'acme', (lease) => lease.settle(5).then(() => 'done')), 'done');
  });

  test('express: holds a lease for a response that is sent, streamed, abandoned or fails', async (t) => {
    const { client, holds, used } = await start(t);
    const choose = ({ query }) => query.free ? undefined : { limit: query.limit ?? 'jobs', key: query.key, wait_ms: Number(query.wait ?? 0) };
    const server = express().set('env', 'test').use(holdLease(client, choose))
      .get('/', (_, response) => response.send('ok'))
      .get('/fail', () => { throw new Error('as asked'); })
      .get('/stream', (_, response) => response.write('more'))
      .get('/settle', (_, response) => response.locals.lease.settle(7).then(() => response.send('ok')))
      .listen(0, '127.0.0.1');
    t.after(() => server.close().closeAllConnections());
    await once(server, 'listening');
    const url = `http://127.0.0.1:${server.address().port}`;
    for (const [path, status] of [['/', 200], ['/fail', 500], ['/?limit=jobz', 500], ['/settle?limit=tokens&key=acme', 200]]) {
      assert.equal((await fetch(url + path)).status, status, path);
      await holds(0);
    }
    assert.equal(await used('acme'), 7);

    const [stream] = await once(http.get(`${url}/stream`), 'response');
    const denied = await fetch(url);
    assert.deepEqual([denied.status, denied.headers.get('retry-after')], [429, '1']);
    assert.match(denied.headers.get('ratelimit-policy'), /"jobs";q=1/);
    assert.equal((await fetch(`${url}?free=1`)).status, 200);
    const abandoned = http.get(`${url}/stream?wait=60000`).on('error', () => undefined);
    await once(server, 'request');
    abandoned.destroy();
    stream.destroy();
    assert.equal((await fetch(`${url}?wait=20000`)).status, 200);
    await holds(0);

    const pipelined = connect(server.address().port, '127.0.0.1');
    pipelined.write(['a', 'b'].map((key) => `GET /stream?key=${key} HTTP/1.1\r\nHost: localhost\r\n\r\n`).join(''));
    await holds(2);
    pipelined.destroy();
    await holds(0);
  });
});
