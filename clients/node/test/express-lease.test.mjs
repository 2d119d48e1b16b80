// Tests `holdLease` with callers who hang up.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import http from 'node:http';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import express from 'express';
import { Client } from 'spillgate';
import { holdLease } from 'spillgate/express';
import { daemonWith, until } from './daemon.mjs';

const CONFIG = '[[limit]]\nname = "jobs"\nconcurrency = 1\nlease_ttl = "1h"\n[[limit]]\nname = "tokens"\nrate = "1000/year"\nlease_ttl = "1h"';

/** Makes a request under that lease, and hangs up when the handler has called `begin`. Returns the handler's response. */
async function abandon(t, wanted, begin = () => undefined) {
  const spillgate = await daemonWith(t, CONFIG);
  const client = new Client({ url: spillgate.url, timeout: 20_000, unavailable: 'error' });
  const server = express().use(holdLease(client, () => ({ ...wanted, key: 'acme' })))
    .get('/', (_, response) => server.emit('handled', response, begin(response))).listen(0, '127.0.0.1');
  t.after(() => server.close().closeAllConnections());
  await once(server, 'listening');
  const request = http.get(`http://127.0.0.1:${server.address().port}`).on('error', () => undefined);
  const [response] = await once(server, 'handled');
  request.destroy();
  await once(response.locals.lease.signal, 'abort');
  const isHeldAt = (age) => until(`the lease is ${age} ms old`, async () => (await spillgate.leases())[0].age_ms > age);
  return { response, client, isHeldAt, isFreed: () => until('the lease has ended', async () => (await spillgate.leases()).length === 0) };
}

describe('a caller hangs up', { concurrency: true }, () => {
  for (const method of ['end', 'destroy']) {
    test(`the handler keeps its slot until it calls \`${method}\``, async (t) => {
      const { response, isHeldAt, isFreed } = await abandon(t, { limit: 'jobs' });
      await isHeldAt(6000);
      response[method]();
      await isFreed();
    });
  }

  test('a stream keeps its slot while it writes, and frees it without an end', async (t) => {
    const { response, isHeldAt, isFreed } = await abandon(t, { limit: 'jobs' }, (begun) => begun.write('first'));
    let isOver = false;
    const held = isHeldAt(6000).finally(() => { isOver = true; });
    for (; !isOver; await Promise.race([held, sleep(100)])) response.write('more');
    await isFreed();
  });

  test('the handler can settle, also right after it has ended the response', async (t) => {
    const { response, client, isHeldAt } = await abandon(t, { limit: 'tokens', cost: 80 });
    await isHeldAt(500);
    await response.send('ok').locals.lease.settle(10);
    assert.equal((await client.usage('tokens', 'acme')).used, 10);
  });
});
