// Measures the application's CPU time for a check of express-rate-limit, with spillgate's store and with
// rate-limit-redis over ioredis. Prints microseconds as JSON. The package must be built.
//
//     node bench/express.mjs DAEMON_URL REDIS_URL
import { Redis } from 'ioredis';
import { RedisStore } from 'rate-limit-redis';
import { SpillgateStore } from '../dist/express.js';

const ROUNDS = 9;
const KEYS = Array.from({ length: 1000 }, (_, i) => `203.0.${i >> 8}.${i & 255}`);

/** Returns the CPU time for one of `count` checks, in microseconds. `width` checks are under way at a time. */
async function measure(store, width, count) {
  let begun = 0;
  const before = process.cpuUsage();
  await Promise.all(Array.from({ length: width }, async () => {
    while (begun < count) {
      const { totalHits } = await store.increment(KEYS[begun++ % KEYS.length]);
      if (!(totalHits > 0)) throw new Error(`a store has counted ${totalHits} hits`);
    }
  }));
  const { user, system } = process.cpuUsage(before);
  return (user + system) / count;
}

/** Returns each store's median. The stores take turns, so that both meet the same load on the machine. */
async function compare(stores, width, count) {
  const times = Object.fromEntries(Object.keys(stores).map((name) => [name, []]));
  for (const store of Object.values(stores)) await measure(store, width, 2 * count);
  for (let round = 0; round < ROUNDS; round++) {
    for (const [name, store] of Object.entries(stores)) times[name].push(await measure(store, width, count));
  }
  const median = (all) => Number(all.sort((a, b) => a - b)[ROUNDS >> 1].toFixed(1));
  return Object.fromEntries(Object.entries(times).map(([name, all]) => [name, median(all)]));
}

const [url, redisUrl] = process.argv.slice(2);
if (!redisUrl) {
  console.error('usage: node bench/express.mjs DAEMON_URL REDIS_URL');
  process.exit(2);
}
const redis = new Redis(redisUrl, { retryStrategy: null });
const stores = {
  // A decision without the daemon would be cheap, so it is an error.
  spillgate_us: new SpillgateStore({ url, timeout: 10_000, unavailable: 'error' }),
  redis_us: new RedisStore({ sendCommand: (command, ...rest) => redis.call(command, ...rest) }),
};
for (const store of Object.values(stores)) await store.init({ limit: 1_000_000, windowMs: 60_000 });
console.log(JSON.stringify({ 'one_at_a_time': await compare(stores, 1, 4000), '64_at_a_time': await compare(stores, 64, 20_000) }));
redis.disconnect();
