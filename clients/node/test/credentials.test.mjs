// Tests that no access token and no key that may be a credential reaches a log or an error.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { test } from 'node:test';
import { inspect } from 'node:util';
import { Client } from 'spillgate';
import { SpillgateStore } from 'spillgate/express';
import { RateLimiterSpillgate } from 'spillgate/flexible';
import { SpillgateStorage } from 'spillgate/nestjs';
import { daemonWith, warnings } from './daemon.mjs';

const KEY = 'sk/live+SECRET-0123456789abcdef';
const LIMITS = 'limit = [{ name = "jobs", concurrency = 1 }, { name = "tokens", rate = "1000/month" }]';
const timeout = 20_000;

function assertHasNoCredential(value) {
  assert.doesNotMatch(inspect(value, { depth: Infinity }) + JSON.stringify(value), /SECRET/);
}

test('clients, stores, leases and denials can be logged', async (t) => {
  const options = { url: (await daemonWith(t, LIMITS)).url, timeout, token: 'SECRET-of-the-node' };
  const client = new Client(options);
  const lease = await client.lease('jobs', KEY);
  const denial = await client.lease('jobs', KEY).catch((error) => error);
  assert.deepEqual([lease.decision.key, denial.decision.key], [KEY, KEY]);

  const stores = [new SpillgateStore(options), new SpillgateStorage(options), new RateLimiterSpillgate({ ...options, points: 1, duration: 1 })];
  assertHasNoCredential([client, lease, denial, stores]);
  await lease.end();
});

test('an error does not repeat the key of its path', async (t) => {
  const proxy = createServer(({ url }, response) => response.writeHead(502).end(`${url} "${decodeURIComponent(url)}"`)).listen(0, '127.0.0.1');
  t.after(() => proxy.close().closeAllConnections());
  await once(proxy, 'listening');

  const client = new Client({ url: `http://127.0.0.1:${proxy.address().port}`, timeout });
  for (const method of ['usage', 'usagePeriods', 'setExtra', 'getKey', 'deleteKey', 'unban']) {
    const error = await client[method]('tokens', KEY).catch((thrown) => thrown);
    assert.match(error.message, /tokens.*…cdef/, method);
    assertHasNoCredential(error);
  }
  assertHasNoCredential(await client.getCustomer(KEY).catch((thrown) => thrown));
});

test('a settlement that is given up has a masked key', async (t) => {
  warnings(t);
  const node = await daemonWith(t, LIMITS);
  await node.die();

  const reported = once(process, 'warning');
  await (await new Client({ url: node.url, unavailable: 'allow' }).lease('tokens', KEY)).settle(5);
  const [warning] = await reported;
  assert.match(warning.message, /is given up: limit "tokens", key "…cdef", cost 5/);
  assertHasNoCredential(warning);
});
