// Tests where the client sends its requests: with several addresses, and with those of the environment.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import http from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { Client } from 'spillgate';
import { SpillgateStore } from 'spillgate/express';
import { RateLimiterSpillgate } from 'spillgate/flexible';
import { clusterWith, daemon, daemonWith, daemonWithoutShare, until, warnings } from './daemon.mjs';

const timeout = 2000;
const QUOTA = '[[limit]]\nname = "api"\nrate = "1M/50 years"\n[[limit]]\nname = "jobs"\nconcurrency = 9\nlease_ttl = "1h"';
const FAULTS = { killed: (node) => node.die(), stopped: (node) => node.die('SIGTERM'), hung: (node) => node.hang(), drained: (node) => node.drain() };

async function run(program, env = {}) {
  const options = { cwd: fileURLToPath(new URL('.', import.meta.url)), timeout: 20_000, env: { ...process.env, ...env } };
  return (await promisify(execFile)('node', ['-e', `const { Client } = require('spillgate'); ${program}`], options)).stdout.trim();
}

async function serve(t, handle) {
  const server = http.createServer(handle).listen(0, '127.0.0.1');
  t.after(() => server.close().closeAllConnections());
  await once(server, 'listening');
  return `http://127.0.0.1:${server.address().port}`;
}

function daemonWithToken(t, token) {
  const folder = mkdtempSync(join(tmpdir(), 'spillgate-'));
  t.after(() => rmSync(folder, { recursive: true }));
  writeFileSync(join(folder, 'token'), token);
  writeFileSync(join(folder, 'admin'), 'admin');
  return daemonWith(t, QUOTA, '--token-file', join(folder, 'token'), '--admin-token-file', join(folder, 'admin'));
}

for (const [name, fault] of Object.entries(FAULTS)) {
  test(`the next node takes over from a ${name} one, and bills nothing twice`, async (t) => {
    const nodes = await clusterWith(t, 2, QUOTA);
    const warned = warnings(t);
    const client = new Client({ url: nodes.map(({ url }) => url), timeout });
    let sent = 0;
    let goal = Infinity;
    const callers = ['check', 'charge', 'check', 'charge'].map(async (method) => {
      while (sent < goal) await client[method]('api', sent++, method === 'charge' ? 1 : {}).catch(() => undefined);
    });

    await until('the first node decides', () => sent > 50);
    await fault(nodes[0]);
    goal = sent + 100;
    await Promise.all(callers);
    assert.ok(client.unavailableCount <= (name === 'drained' ? 0 : callers.length), String(client.unavailableCount));
    await until('the log names the first node', () => /the other addresses are asked/.test(warned.join()));

    const used = new Map();
    for await (const row of new Client({ url: nodes[1].url, timeout }).listUsage('api')) used.set(row.key, row.used);
    assert.deepEqual([...new Set(used.values()), used.has(String(goal - 1))], [1, true]);
  });
}

test('returns to a node that is ready, and leaves a lease with the node that has granted it', async (t) => {
  warnings(t);
  const first = await daemon(t, '--limit', 'api=5/d');
  const second = await daemonWith(t, QUOTA);
  const client = new Client({ url: `${first.url}, ${second.url}`, timeout, unavailable: 'error' });
  await first.drain();
  await until('the second node decides', async () => (await client.check('api', 'ann')).capacity > 5);
  const lease = await client.lease('jobs', 'ann');

  await fetch(`${first.url}/v1/drain`, { method: 'DELETE' });
  await until('the first node decides', async () => (await client.check('api', 'ann')).capacity === 5);
  await lease.release();
  assert.deepEqual(await second.leases(), []);
});

test('logs each node that it leaves, and each return', async (t) => {
  const warned = warnings(t);
  const nodes = await Promise.all([1, 2, 3].map((n) => daemon(t, '--limit', `api=${n}/d`)));
  const client = new Client({ url: nodes.map(({ url }) => url), timeout, unavailable: 'error' });
  const untilAt = (n) => until(`node ${n} decides`, async () => (await client.check('api', 'ann')).capacity === n);

  await nodes[0].drain();
  await until('the first node is left', async () => await client.check('api', 'ann') && warned.length === 1);
  await nodes[1].die();
  await untilAt(3);
  await until('both nodes are left', () => warned.length === 2);
  await daemon(t, '--limit', 'api=2/d', '--http', new URL(nodes[1].url).host);
  await untilAt(2);
  await fetch(`${nodes[0].url}/v1/drain`, { method: 'DELETE' });
  await untilAt(1);

  const lines = [`${nodes[0].url} has failed.*not ready`, `${nodes[1].url} has failed.*ECONNREFUSED`, `${nodes[1].url} is ready`, `${nodes[0].url} is ready`];
  assert.match(warned.join('\n'), new RegExp(`^.*${lines.join('.*\n.*')}.*$`));
});

test('skips a later node that rejects the token, and never applies `unavailable` then', async (t) => {
  const warned = warnings(t);
  const nodes = await Promise.all(['right', 'other', 'right'].map((token) => daemonWithToken(t, token)));
  const urls = nodes.map(({ url }) => url);
  const client = new Client({ url: urls, token: 'right', timeout });
  const calls = [
    () => client.check('api', 'ann'), () => client.check('api', 'ann', { wait_ms: 1 }), () => client.charge('api', 'ann', 1),
    () => client.withLease('jobs', 'ann', () => undefined), () => client.usage('api', 'ann'),
  ];
  await assert.rejects(new Client({ url: urls.slice(1), token: 'right', timeout }).check('api', 'ann'), { responseStatus: 401 });

  await nodes[0].die();
  for (const call of calls) await call();
  assert.equal((await client.usage('api', 'ann')).used, 3);

  await nodes[2].die();
  const lackingTheLimit = await daemonWithoutShare(t, '', '--http', new URL(urls[2]).host);
  await assert.rejects(client.check('api', 'ann'), { responseStatus: 401, unavailable: false });
  await lackingTheLimit.die();
  for (const call of calls) await assert.rejects(call(), { responseStatus: 401, unavailable: false });
  assert.equal(client.unavailableCount, 0);
  assert.deepEqual(warned.flatMap((text) => /at (\S+) rejects the access token/.exec(text)?.[1] ?? []), [urls[1]]);
});

test('leaves a node that is about to stop, which still gets the end of its lease', async (t) => {
  const warned = warnings(t);
  const first = await daemonWith(t, QUOTA, '--stop-delay', '10m');
  const second = await daemon(t, '--limit', 'api=5/d');
  const client = new Client({ url: [first.url, second.url], timeout, unavailable: 'error' });
  const lease = await client.lease('jobs', 'ann');

  void first.die('SIGTERM');
  await until('the second node decides', async () => (await client.check('api', 'ann')).capacity === 5);
  await lease.release();
  assert.deepEqual(await first.leases(), []);
  assert.match(warned.join(), new RegExp(`${first.url} has failed.*not ready`));
});

test('`endLeases` turns to the next node if the first hangs', async (t) => {
  warnings(t);
  const nodes = await clusterWith(t, 2, QUOTA);
  const client = new Client({ url: nodes.map(({ url }) => url), timeout });
  await client.lease('jobs', 'ann');
  await until('the peer has the lease', async () => (await nodes[1].leases()).length === 1);

  await nodes[0].hang();
  await client.endLeases();
  assert.deepEqual(await nodes[1].leases(), []);
});

test('a request that a node may have taken goes to no other', async (t) => {
  warnings(t);
  const { url } = await daemonWith(t, QUOTA);
  for (const handle of [(_, response) => response.writeHead(503).end(), (request) => request.socket.destroy()]) {
    const client = new Client({ url: [await serve(t, handle), url], timeout });
    await assert.rejects(client.charge('api', 'ann', 1), { unavailable: true });
    assert.equal((await client.usage('api', 'ann')).used, 0);
  }
});

test('reads the environment, and sends its token only to its addresses', async (t) => {
  const echo = (name) => serve(t, ({ headers }, response) => response.end(JSON.stringify({ allowed: true, key: `${name} ${headers.authorization}` })));
  const [a, b] = [await echo('a'), await echo('b')];
  const asked = (url, env) => run(`new Client({ url: ${JSON.stringify(url)}, timeout: 9000 }).check('api', 'k').then((d) => console.log(d.key))`, {
    SPILLGATE_URL: a, SPILLGATE_TOKEN: 'secret\n', ...env,
  });

  assert.equal(await asked(undefined, { SPILLGATE_URLS: '' }), 'a Bearer secret');
  assert.equal(await asked(undefined, { SPILLGATE_URLS: `unix:/nowhere,${b},` }), 'b Bearer secret');
  assert.equal(await asked(b), 'b undefined');
  assert.equal(await asked([b, a.replace('//', '//:o/wn%3D@')]), 'b Bearer o/wn=');
  assert.throws(() => new Client(`${a}/,other:8470`), /must be like/);
  for (const url of ['spillgate://:secret@host', `${a}/?token=secret`, `${a}#secret`, 'http://host:84700/?token=secret']) {
    assert.throws(() => new Client(url), ({ message }) => message.includes('must be like') && !message.includes('secret'));
  }
});

test('takes an address in place of the options', async (t) => {
  const { url } = await daemonWith(t, QUOTA);
  for (const address of [url, new URL(url), [url]]) assert.equal((await new Client(address).usage('api', 'ann')).used, 0);
  assert.throws(() => new Client([]), /empty list/);
});

test('a process exits although the first address of a name has refused', async (t) => {
  const { port } = new URL((await daemonWith(t, QUOTA)).url);
  const lookup = `require('dns').lookup = (_, __, done) => setImmediate(done, null, [2, 1].map((n) => ({ address: '127.0.0.' + n, family: 4 })));`;
  assert.equal(await run(`${lookup} new Client('http://localhost:${port}').usage('api', 'k').then((u) => console.log(String(u.used)))`), '0');
});

test('a process that awaits `endLeases` leaves no lease behind', async (t) => {
  const { url, leases } = await daemonWith(t, QUOTA);
  await run(`const client = new Client({ url: '${url}', timeout: 9000, unavailable: 'error' });
    Promise.all([1, 2].map(() => client.lease('jobs', 'k'))).then(([one]) => { one.end(); return client.endLeases(); }).then(() => process.exit())`);
  assert.deepEqual(await leases(), []);
});

test('the stores neither refund nor lose what a node has not counted', async (t) => {
  const [{ url }, other] = await clusterWith(t, 2, '[cluster]\non_partition = "deny"');
  const express = new SpillgateStore({ url, timeout });
  express.init({ limit: 90, windowMs: 3_600_000, skipFailedRequests: true });
  await express.increment('ann');
  await other.die();
  await until('the peer is silent', async () => (await express.increment(Math.random())).totalHits > 90);

  assert.equal((await express.increment('ann')).totalHits, 91);
  await express.decrement('ann');
  assert.equal((await express.get('ann')).totalHits, 1);

  const flexible = new RateLimiterSpillgate({ url, timeout, points: 90, duration: 3600 });
  await assert.rejects(flexible.consume('ann'));
  assert.equal((await flexible.penalty('ann', 5)).consumedPoints, 5);
});
