// Tests the client with a node that has no share, or has closed its connections.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client } from 'spillgate';
import { daemon, daemonWith, daemonWithoutShare, until, warnings } from './daemon.mjs';

const timeout = 20_000;
const API = 'limit = [{ name = "api", rate = "5/d" }]';
/** How many milliseconds a node is silent during a restart. That is three times the default timeout. */
const PAUSE = 300;

async function left(options) {
  return (await new Client({ timeout, ...options }).check('api', 'ann')).remaining;
}

/** Kills a node, and starts another one at its address that does not respond yet. */
async function replaced(t, node, limit) {
  await node.die();
  const next = await daemon(t, '--limit', limit, '--http', new URL(node.url).host);
  await next.hang();
  return next;
}

for (const unavailable of ['local', 'allow']) {
  test(`under \`${unavailable}\`, a node without a share keeps the limit for all clients`, async (t) => {
    warnings(t);
    const nodes = await Promise.all([1, 2, 3].map(() => daemonWithoutShare(t, API)));
    await nodes[1].die();
    const clients = [nodes[0].url, nodes.map(({ url }) => url)].map((url) => new Client({ url, timeout, unavailable }));

    let passed = 0;
    for (let i = 0; i < 12; i++) passed += (await clients[i % 2].check('api', 'ann')).allowed;
    const burst = await Promise.all(Array.from({ length: 20 }, () => clients[1].check('api', 'bob')));
    assert.deepEqual([passed, burst.filter(({ allowed }) => allowed).length], [5, 5]);
    assert.deepEqual(clients.map((client) => client.unavailableCount), [0, 0]);
    assert.equal(await left({ url: nodes[2].url }), 4);
  });
}

test('batches and counts are decided provisionally, but leases are not', async (t) => {
  warnings(t);
  const client = new Client({ url: (await daemonWithoutShare(t, API)).url, timeout });
  assert.equal((await client.checks(Array(2).fill({ limit: 'api', key: 'ann', cost: 2 }), 'all')).results[1].remaining, 1);
  assert.equal((await client.count('api', 'ann', 2)).reason, 'over_limit');
  await assert.rejects(client.lease('api', 'bob'), ({ decision }) => decision.reason === 'unavailable');
});

test('no provisional decision under `deny` or `error`, or while another node decides', async (t) => {
  warnings(t);
  const { url } = await daemonWithoutShare(t, API);
  assert.equal((await new Client({ url, timeout, unavailable: 'deny' }).check('api', 'ann')).reason, 'unavailable');
  await assert.rejects(left({ url, unavailable: 'error' }), { responseStatus: 503 });
  assert.equal(await left({ url: [url, (await daemonWith(t, API)).url] }), 4);

  assert.equal(await left({ url }), 4);
});

test('a check that a node may have counted is not repeated', async (t) => {
  warnings(t);
  const [waiting, hanging] = [await daemonWithoutShare(t, API), await daemonWith(t, API)];
  await hanging.hang();
  assert.equal((await new Client({ url: [waiting.url, hanging.url], timeout: 500 }).check('api', 'ann')).reason, 'unavailable');
  assert.equal(await left({ url: waiting.url }), 4);
});

test('a provisional check does not wait a second time', async (t) => {
  const client = new Client({ url: (await daemonWithoutShare(t, 'limit = [{ name = "api", rate = "1/3s" }]')).url, timeout });
  assert.equal((await client.check('api', 'ann')).allowed, true);
  assert.equal((await client.check('api', 'ann', { wait_ms: 1600 })).reason, 'over_limit');
});

for (const wait_ms of [0, 1]) {
  test(`with one address, a check with a wait of ${wait_ms} ms waits a second after a close`, async (t) => {
    warnings(t);
    const node = await daemonWith(t, API);
    const client = new Client(node.url);
    await node.drain();
    await until('the node decides', async () => (await client.check('api', 'other')).reason === null);

    await node.hang();
    setTimeout(node.wake, PAUSE);
    const { reason, remaining } = await client.check('api', 'ann', { wait_ms });
    assert.deepEqual([reason, remaining], [null, 4]);

    await node.hang();
    const began = Date.now();
    assert.equal((await client.check('api', 'ann', { wait_ms })).reason, 'unavailable');
    assert.ok(Date.now() - began < 5000);
  });
}

test('with one address, a check waits after the close of an idle connection', async (t) => {
  warnings(t);
  const node = await daemon(t, '--limit', 'api=5/d');
  const client = new Client(node.url);
  await until('the node decides', async () => (await client.check('api', 'other')).reason === null);

  setTimeout((await replaced(t, node, 'api=5/d')).wake, PAUSE);
  const { reason, remaining } = await client.check('api', 'ann');
  assert.deepEqual([reason, remaining], [null, 4]);
});

test('after a close, the next address decides until the node is ready', async (t) => {
  const warned = warnings(t);
  const nodes = await Promise.all([1, 2].map((n) => daemon(t, '--limit', `api=${n}/d`)));
  const client = new Client({ url: nodes.map(({ url }) => url), timeout, unavailable: 'error' });
  const capacity = async () => (await client.check('api', 'ann')).capacity;
  await capacity();

  const first = await replaced(t, nodes[0], 'api=1/d');
  assert.deepEqual([await capacity(), await capacity(), await capacity()], [2, 2, 2]);
  first.wake();
  await until('the first node decides', async () => await capacity() === 1);
  assert.deepEqual(warned, []);
});
