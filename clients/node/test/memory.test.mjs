// Each store gives the same results as its library's memory store. SEED and STEPS in the environment vary the calls.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import rateLimitOfFastify from '@fastify/rate-limit';
import { ThrottlerStorageService } from '@nestjs/throttler';
import express from 'express';
import { rateLimit } from 'express-rate-limit';
import Fastify from 'fastify';
import { RateLimiterMemory, RateLimiterRes } from 'rate-limiter-flexible';
import { SpillgateStore } from 'spillgate/express';
import { spillgateStore } from 'spillgate/fastify';
import { RateLimiterSpillgate } from 'spillgate/flexible';
import { SpillgateStorage } from 'spillgate/nestjs';
import { compare, HOUR, SHORT } from './compare.mjs';
import { cluster } from './daemon.mjs';

const isOldest = process.env.LIBRARIES === 'oldest';
const KEYS = ['ann', 42, '', 'né "\n'.repeat(300)];
/** Mostly the first key, so that it reaches its limit. */
const pickKey = (pick) => pick(0, 0, pick(...KEYS.keys()));

const keyIn = (era, key) => era ? `${era} ${KEYS[key]}` : KEYS[key];

const ofExpress = (t, name, { windowMs = HOUR, ...settings }) => ({
  expires: windowMs === SHORT ? SHORT : undefined,
  async make(options) {
    const keyGenerator = (request) => KEYS[request.query.key];
    const store = options && { store: new SpillgateStore({ ...options, name }) };
    const limiter = rateLimit({ windowMs, limit: 3, keyGenerator, validate: false, ...settings, ...store });
    const report = (request, response, status) => response.status(status).json(request.rateLimit);
    const server = express().use(limiter).get('/', (request, response) => report(request, response, Number(request.query.status))).listen(0, '127.0.0.1');
    t.after(() => server.close());
    await once(server, 'listening');
    return { limiter, url: `http://127.0.0.1:${server.address().port}` };
  },
  step(pick) {
    const key = pickKey(pick), query = `key=${key}&status=${pick(200, 400)}&limit=${pick(2, 4)}`;
    const request = [query, async ({ url }) => {
      const response = await fetch(`${url}?${query}`);
      const { used, current = used, resetTime } = response.status === 429 ? (await response.text(), {}) : await response.json();
      return { status: response.status, remaining: response.headers.get('x-ratelimit-remaining'), current, ms: resetTime && new Date(resetTime) - Date.now() };
    }];
    const get = [`getKey ${key}`, async ({ limiter }) => {
      const { totalHits, resetTime } = await limiter.getKey(KEYS[key]) ?? {};
      // old versions keep an expired count until its key is used again
      return resetTime > Date.now() ? { totalHits, ms: resetTime - Date.now() } : {};
    }];
    const reset = [`resetKey ${key}`, async ({ limiter }) => ({ result: await limiter.resetKey(KEYS[key]) })];
    return pick(request, request, request, request, pick(get, get, reset));
  },
});

const ofFastify = (t, name, { timeWindow = HOUR, ...settings }) => ({
  expires: timeWindow === SHORT ? SHORT : undefined,
  unit: 1000,
  async make(options) {
    const app = Fastify();
    const store = options && { store: spillgateStore({ ...options, name }) };
    await app.register(rateLimitOfFastify, { timeWindow, max: 3, global: false, keyGenerator: (request) => KEYS[request.query.key], ...settings, ...store });
    app.get('/shared', { onRequest: app.rateLimit() }, () => 'ok');
    app.get('/route', { config: { rateLimit: { max: 2 } } }, () => 'ok');
    app.get('/one', { onRequest: app.rateLimit({ max: 1 }) }, () => 'ok');
    app.get('/another', { onRequest: app.rateLimit({ max: 1 }) }, () => 'ok');
    for (const [path, call] of Object.entries(isOldest ? {} : { read: { increment: false }, refund: { refund: true } })) {
      const limiter = app.createRateLimit();
      app.get(`/${path}`, async (request, reply) => {
        const { remaining, isExceeded, ttlInSeconds } = await limiter(request, call);
        return reply.headers({ 'x-ratelimit-remaining': remaining, 'x-ratelimit-reset': ttlInSeconds }).code(isExceeded ? 429 : 200).send();
      });
    }
    t.after(() => app.close());
    return app;
  },
  step(pick) {
    const other = pick('route', 'one', 'another', ...isOldest ? [] : ['read', 'refund', 'refund']);
    const url = `/${pick('shared', other)}?key=${pickKey(pick)}&limit=${pick(2, 4)}`;
    return [url, async (app) => {
      const { statusCode, headers } = await app.inject(url);
      return { statusCode, remaining: headers['x-ratelimit-remaining'], ms: (headers['retry-after'] ?? headers['x-ratelimit-reset']) * 1000 };
    }];
  },
});

const ofFlexible = (_t, name, { costs = [0, 1, 1, 2, 7], durations = [], blocks = [], ...settings }) => ({
  expires: [settings.duration, settings.blockDuration].includes(SHORT / 1000) ? SHORT : undefined,
  drifts: settings.blockDuration > 0,
  make(options) {
    const all = { points: 5, duration: 3600, keyPrefix: name, ...settings };
    return options ? new RateLimiterSpillgate({ ...all, ...options }) : new RateLimiterMemory(all);
  },
  step(pick, era) {
    const method = pick('consume', 'consume', 'consume', 'penalty', 'reward', 'get', pick('get', 'delete', 'set'), ...blocks.length ? ['block'] : []);
    const key = pickKey(pick), duration = pick(undefined, ...durations);
    const rest = { get: [], delete: [], block: blocks.length && [pick(...blocks)], set: [pick(...costs), duration ?? settings.duration ?? 3600] }[method] ?? [pick(...costs), { customDuration: duration }];
    return [`${method} ${key} ${JSON.stringify(rest)}`, async (limiter) => {
      let isDenied = false;
      const result = await limiter[method](keyIn(era, key), ...rest).catch((denial) => {
        assert.ok(denial instanceof RateLimiterRes, denial);
        isDenied = true;
        return denial;
      });
      const { msBeforeNext: ms, ...others } = result?.toJSON?.() ?? { result };
      // adding 0 turns the -0 of a reward of nothing into 0
      return { ...others, consumedPoints: others.consumedPoints + 0, isDenied, ms };
    }];
  },
});

const ofNest = (t, name, { limit = 3, ttl = HOUR, blockDuration = ttl, ...times }) => ({
  ...times,
  // old versions round seconds down
  unit: isOldest ? 2000 : 1000,
  make(options) {
    const storage = options ? new SpillgateStorage(options) : new ThrottlerStorageService();
    t.after(() => storage.onApplicationShutdown?.());
    return storage;
  },
  step(pick, era) {
    const key = pickKey(pick);
    return [`increment ${key}`, async (storage) => {
      const { totalHits, isBlocked, timeToExpire, timeToBlockExpire } = await storage.increment(keyIn(era, key), ttl, limit, blockDuration, name);
      // after a short block, the memory storage still reports the end of the window before it
      const seconds = isBlocked ? timeToBlockExpire : blockDuration < ttl ? 0 : timeToExpire;
      return { totalHits, isBlocked, ms: seconds * 1000 };
    }];
  },
});

const limitOf = (request) => Number(request.query.limit);
const cases = [
  [ofExpress, 'express: /any name', {}],
  [ofExpress, 'express: skips failed requests', { skipFailedRequests: true }],
  [ofExpress, 'express: skips successful requests, limit as text', { skipSuccessfulRequests: true, limit: '3' }],
  [ofExpress, 'express: limit as a function', { limit: async (request) => limitOf(request), skipFailedRequests: true }],
  [ofExpress, 'express: limit of 0', { limit: 0 }],
  [ofExpress, 'express: no limit', { limit: Infinity }],
  [ofExpress, 'express: short window', { windowMs: SHORT }],
  [ofFastify, 'fastify: /any name', { ban: 2 }],
  [ofFastify, 'fastify: functions', { max: limitOf, timeWindow: () => HOUR }],
  [ofFastify, 'fastify: limit of 0 for two years', { max: 0, timeWindow: '2 years' }],
  [ofFastify, 'fastify: short window', { timeWindow: SHORT }],
  [ofFlexible, 'flexible: durations for one key', { durations: [600, 86_400, 0] }],
  [ofFlexible, 'flexible: for ever, without a prefix', { duration: 0, keyPrefix: '' }],
  [ofFlexible, 'flexible: no points', { points: 0 }],
  [ofFlexible, 'flexible: bytes', { points: 5e9, costs: [1, 1e9, 2.5e9] }],
  [ofFlexible, 'flexible: short window', { duration: SHORT / 1000 }],
  [ofFlexible, 'flexible: long block', { points: 3, blockDuration: 86_400 }],
  [ofFlexible, 'flexible: short block', { points: 3, blockDuration: SHORT / 1000 }],
  [ofFlexible, 'flexible: blocks by hand', { blocks: [600, 86_400, 0] }],
  [ofNest, 'nestjs: /any name', {}],
  [ofNest, 'nestjs: limit of 0, long block', { limit: 0, blockDuration: 24 * HOUR }],
  // old versions round times down, so they end a window or block in its last second
  ...isOldest ? [] : [[ofNest, 'nestjs: short block', { blockDuration: SHORT, expires: SHORT }], [ofNest, 'nestjs: short window', { ttl: SHORT, expires: SHORT }]],
];

for (const size of [1, 3]) {
  test(size === 1 ? 'one node' : 'three nodes', async (t) => {
    const urls = await cluster(t, size);
    for (const [library, name, settings] of cases) await t.test(name, (t) => compare(urls, library(t, name, settings)));
  });
}

test('the oldest versions under test are those that the package claims', { skip: !isOldest }, () => {
  const read = (name) => JSON.parse(readFileSync(new URL(`../node_modules/${name}/package.json`, import.meta.url)));
  for (const [name, range] of Object.entries(read('spillgate').peerDependencies)) assert.equal(read(name).version, `${range.slice(2)}.0.0`);
});
