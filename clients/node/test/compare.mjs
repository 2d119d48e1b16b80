// Makes the same random calls to a library with its memory store, and to one with spillgate's store at each node.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { setImmediate as tick, setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'spillgate';
import { until } from './daemon.mjs';

const SEED = Number(process.env.SEED ?? 1);
const STEPS = Number(process.env.STEPS ?? 40);
export const HOUR = 3_600_000;
export const SHORT = 300;
const MARKERS = { name: 'markers', rate: '1/h', algorithm: 'expiring-counter', accuracy: 'gossip' };

/** Returns a function that picks one of its arguments. */
function picker(seed) {
  let state = seed;
  return (...choices) => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
    return choices[Math.floor(state / 2 ** 32 * choices.length)];
  };
}

// The calls of the stores pass through here, so that the test knows which counts to wait for.
const calls = { open: 0, changed: new Map(), isClustered: false, hasReset: false, hasSurplus: false };
const { count } = Client.prototype;
for (const name of ['count', 'refund', 'reset', 'ban']) {
  const method = Client.prototype[name];
  Client.prototype[name] = async function (limit, key, cost) {
    if (cost !== 0) calls.changed.set(`${limit.name} ${key}`, [limit, key]);
    calls.open++;
    const response = await method.call(this, limit, key, cost).finally(() => calls.open--);
    calls.hasReset ||= name === 'reset';
    calls.hasSurplus ||= name === 'refund' && response.refunded < cost;

    // On a busy machine a node can wait in vain for a peer, and a peer that was busy in a short window can keep its last
    // token. The count then says what the node would have decided.
    const mayLackTokens = response.reason === 'unconfirmed' || calls.isClustered && limit.rate.endsWith(`/${SHORT}ms`);
    return mayLackTokens && response.allowed === false && response.reason !== 'banned' ? { ...response, allowed: response.used <= response.capacity } : response;
  };
}

/** Waits until all that the nodes have sent so far has arrived. Messages keep their order, so each node sends a count as a marker. */
async function awaitMessages(clients) {
  const key = randomUUID();
  const countAtAll = (cost) => Promise.all(clients.map((client) => count.call(client, MARKERS, key, cost)));

  await countAtAll(1);
  await until('the markers have arrived', async () => (await countAtAll(0)).every(({ used }) => used === clients.length));
}

/**
 * Waits for the changes that can be in transit although all counts agree, and that would cancel the next request. Those are
 * a reset, and a refund of more than was used. Such a surplus visits each node twice, in search of unreported grants.
 */
async function awaitChangesInTransit(clients) {
  if (calls.hasReset) await awaitMessages(clients);
  if (!calls.hasSurplus) return;

  // one more round than the surplus has hops, because a node can show a marker before it has applied the refund
  for (let round = 0; round <= 2 * clients.length; round++) await awaitMessages(clients);
}

/** Waits until all nodes have the same counts and windows. */
async function settle(clients) {
  await until('the calls have ended', () => tick().then(() => calls.open === 0));
  if (calls.isClustered) await awaitChangesInTransit(clients);

  for (const [limit, key] of clients.length > 1 ? calls.changed.values() : []) {
    await until(`the nodes agree on ${key}`, async () => {
      const began = Date.now();
      const [first, ...others] = await Promise.all(clients.map((client) => count.call(client, limit, key, 0)));
      const isSame = ({ used, reason, reset_after_ms: ms }) => used === first.used && (reason === 'banned') === (first.reason === 'banned')
        && Math.abs(ms - first.reset_after_ms) <= Date.now() - began + 2;
      return others.every(isSame);
    });
  }

  calls.changed.clear();
  calls.hasReset = false;
  calls.hasSurplus = false;
}

/**
 * `make(options)` starts the library with spillgate's store, or without options with its own. `step(pick, era)` chooses a
 * call, and returns its description and a function that makes it. The call's result is compared exactly, except for its `ms`, a
 * time in multiples of `unit`. With `expires`, the calls pause for that long now and then, so that all windows end.
 * `era` changes after a call that came near such an end, so that keys with a longer memory can be left behind. With `drifts`,
 * any call may move the end of a window by its own duration.
 */
export async function compare(urls, { make, step, unit = 1, expires, drifts }) {
  const options = urls.map((url) => ({ url, timeout: 20_000, unavailable: 'error' }));
  const [memory, ours] = [await make(), await Promise.all(options.map(make))];
  const [clients, pick, log] = [options.map((each) => new Client(each)), picker(SEED), []];
  calls.isClustered = urls.length > 1;
  let [roundBegan, slowest, compared, era] = [Date.now(), 0, 0, 0];
  await until(`${STEPS} calls are compared`, async () => {
    const [[text, call], node, began] = [step(pick, era), pick(...urls.keys()), Date.now()];
    const [{ ms: wantedMs, ...wanted }, { ms, ...got }] = [await call(memory), await call(ours[node])];
    slowest = drifts ? slowest + Date.now() - began + 1 : Math.max(slowest, Date.now() - began);
    // near a window's end, both results are right
    const isOver = Date.now() - roundBegan > expires - 20;
    log.push(`${text} at node ${node}: ${JSON.stringify({ ...got, ms })}`);
    if (!isOver) {
      const history = `seed ${SEED}, wanted ${JSON.stringify({ ...wanted, ms: wantedMs })} at the end of\n${log.join('\n')}`;
      assert.deepEqual(got, wanted, history);
      assert.ok(ms === wantedMs || Math.abs(ms - wantedMs) <= unit * Math.ceil((2 * slowest + 3) / unit), history);
      compared++;
    }
    await settle(clients);
    if (expires && (isOver || log.length % 15 === 0)) {
      await sleep(expires + 20);
      log.push('all windows have ended');
      [roundBegan, era] = [Date.now(), era + Number(isOver)];
    }
    return compared >= STEPS;
  }, 120_000);
  clients.forEach((client) => client.close());
}
