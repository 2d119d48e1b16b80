import 'reflect-metadata';
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import rateLimitOfFastify from '@fastify/rate-limit';
import { Controller, Get, Module } from '@nestjs/common';
import { APP_GUARD, NestFactory } from '@nestjs/core';
import { ThrottlerGuard, ThrottlerModule } from '@nestjs/throttler';
import express from 'express';
import { rateLimit } from 'express-rate-limit';
import Fastify from 'fastify';
import { RateLimiterMemory, RateLimiterRes } from 'rate-limiter-flexible';
import { Client } from 'spillgate';
import { SpillgateStore } from 'spillgate/express';
import { spillgateStore } from 'spillgate/fastify';
import { RateLimiterSpillgate } from 'spillgate/flexible';
import { SpillgateStorage } from 'spillgate/nestjs';
import { cluster, daemon, daemonWithoutShare, until, warnings } from './daemon.mjs';

// long enough for a busy machine; tests wait this long only if the daemon hangs
const timeout = 1000;
const keyOf = (request) => request.headers['x-api-key'];

/** Serves an Express app with this middleware, which responds with `ok`. */
function serve(t, middleware) {
  const app = express().set('env', 'test').use(middleware).get('/', (_, response) => response.send('ok'));
  return new Promise((resolve) => {
    const server = app.listen(0, '127.0.0.1', () => resolve(`http://127.0.0.1:${server.address().port}`));
    t.after(() => server.close());
  });
}

// Each function starts an app that allows each key 3 requests a minute.
const apps = {
  express: (t, url, unavailable) => serve(t, rateLimit({
    windowMs: 60_000, limit: 3, keyGenerator: keyOf, standardHeaders: 'draft-8', store: new SpillgateStore({ url, timeout, unavailable, name: 'express' }),
  })),

  async fastify(t, url, unavailable) {
    const app = Fastify();
    await app.register(rateLimitOfFastify, { max: 3, timeWindow: '1 minute', keyGenerator: keyOf, store: spillgateStore({ url, timeout, unavailable, name: 'fastify' }) });
    app.get('/', () => 'ok');
    app.get('/other', { config: { rateLimit: { max: 1 } } }, () => 'ok');
    for (const path of ['/send', '/resend']) app.get(path, { config: { rateLimit: { max: 2, groupId: 'codes' } } }, () => 'ok');
    t.after(() => app.close());
    return app.listen({ port: 0, host: '127.0.0.1' });
  },

  flexible(t, url, unavailable) {
    const insuranceLimiter = unavailable === 'allow' ? new RateLimiterMemory({ points: 1000, duration: 60 }) : undefined;
    const limiter = new RateLimiterSpillgate({ url, timeout, points: 3, duration: 60, insuranceLimiter, unavailable, keyPrefix: 'web' });
    return serve(t, (request, response, next) => limiter.consume(keyOf(request)).then(() => next(), (denial) => {
      if (!(denial instanceof RateLimiterRes)) return next(denial);
      response.set('Retry-After', Math.ceil(denial.msBeforeNext / 1000)).status(429).end();
    }));
  },

  async nestjs(t, url, unavailable) {
    class Root { get() { return 'ok'; } }
    Get()(Root.prototype, 'get', Object.getOwnPropertyDescriptor(Root.prototype, 'get'));
    Controller()(Root);
    class App {}
    const storage = new SpillgateStorage({ url, timeout, unavailable });
    Module({
      imports: [ThrottlerModule.forRoot({ throttlers: [{ ttl: 60_000, limit: 3 }], getTracker: keyOf, storage })],
      controllers: [Root],
      providers: [{ provide: APP_GUARD, useClass: ThrottlerGuard }],
    })(App);
    const app = await NestFactory.create(App, { logger: false });
    t.after(() => app.close());
    await app.listen(0, '127.0.0.1');
    return app.getUrl();
  },
};

const get = (url, key) => fetch(url, { headers: { 'x-api-key': key } });
const statuses = async (url, key, times) => {
  const seen = [];
  for (let i = 0; i < times; i++) seen.push((await get(url, key)).status);
  return seen;
};

for (const [name, start] of Object.entries(apps)) {
  test(`${name}: allows, denies and sets Retry-After`, async (t) => {
    const url = await start(t, (await daemon(t)).url);
    for (const key of ['ann', 'a","cost":0,"b":"', 'a,b', 'x'.repeat(2000)]) {
      assert.deepEqual(await statuses(url, key, 4), [200, 200, 200, 429], key);
    }
    const wait = Number((await get(url, 'ann')).headers.get('retry-after'));
    assert.ok(wait >= 1 && wait <= 60, String(wait));
  });

  test(`${name}: without spillgate, counts in the process by default`, async (t) => {
    const spillgate = await daemon(t);
    const url = await start(t, spillgate.url);
    assert.deepEqual(await statuses(url, 'ann', 4), [200, 200, 200, 429]);
    await statuses(url, 'cat', 2);
    await spillgate.die();
    assert.deepEqual([await statuses(url, 'ann', 1), await statuses(url, 'bob', 4)], [[429], [200, 200, 200, 429]]);
    assert.deepEqual(await statuses(url, 'cat', 2), [200, 429]);
  });

  test(`${name}: without spillgate, allows, denies or fails, as configured`, async (t) => {
    const spillgate = await daemon(t);
    const urls = await Promise.all(['allow', 'deny', 'error'].map((unavailable) => start(t, spillgate.url, unavailable)));
    const all = async () => (await Promise.all(urls.map((url) => statuses(url, 'ann', 1)))).flat();
    assert.deepEqual(await all(), [200, 200, 200]);
    await spillgate.hang();
    assert.deepEqual(await all(), [200, 429, 500], 'hanging');
    spillgate.wake();
    await until('the daemon decides again', async () => String(await all()) === '429,429,429');
    await spillgate.die();
    assert.deepEqual(await all(), [200, 429, 500], 'dead');
  });

  test(`${name}: a node without a share limits only under \`allow\``, async (t) => {
    const { url } = await daemonWithoutShare(t);
    for (const [unavailable, expected] of Object.entries({ allow: [200, 200, 200, 429], deny: [429], error: [500] })) {
      assert.deepEqual(await statuses(await start(t, url, unavailable), unavailable, expected.length), expected);
    }
  });
}

test('express: two limiters on one request count by themselves; refunds, resets and looks work', async (t) => {
  const { url } = await daemon(t);
  const make = (limit, more) => rateLimit({ windowMs: 60_000, limit, keyGenerator: keyOf, store: new SpillgateStore({ url, timeout }), ...more });
  const [wide, narrow] = [make(5), make(2, { skipSuccessfulRequests: true })];
  const app = await serve(t, [wide, narrow]);
  assert.deepEqual(await statuses(app, 'ann', 6), [200, 200, 200, 200, 200, 429]);
  assert.equal((await wide.getKey('ann')).totalHits, 6);
  await wide.resetKey('ann');
  assert.equal(await wide.getKey('ann'), undefined);
});

test('express: without spillgate, calls that nobody waits for end no process', async (t) => {
  const spillgate = await daemon(t);
  await spillgate.die();
  for (const [unavailable, status] of [['allow', 200], ['deny', 429], ['error', 500]]) {
    const store = new SpillgateStore({ url: spillgate.url, unavailable, name: unavailable });
    const limiter = rateLimit({ limit: () => 3, keyGenerator: keyOf, skipFailedRequests: true, skipSuccessfulRequests: true, store });
    assert.deepEqual(await statuses(await serve(t, limiter), 'ann', 2), [status, status]);
    await store.decrement('ann');
    if (unavailable !== 'error') await limiter.resetKey('ann');
  }
});

test('fastify: a route with a limit of its own counts by itself, and a group together', async (t) => {
  const url = await apps.fastify(t, (await daemon(t)).url);
  assert.deepEqual(await statuses(url, 'ann', 3), [200, 200, 200]);
  assert.deepEqual(await statuses(`${url}/other`, 'ann', 2), [200, 429]);
  assert.deepEqual([...await statuses(`${url}/send`, 'ann', 1), ...await statuses(`${url}/resend`, 'ann', 2)], [200, 200, 429]);
});

test('fastify: a limiter that is made anew for each request keeps its count', async (t) => {
  const app = Fastify();
  await app.register(rateLimitOfFastify, { global: false, store: spillgateStore({ url: (await daemon(t)).url, timeout }) });
  app.get('/', { onRequest: (request, reply) => app.rateLimit({ max: 1 })(request, reply) }, () => 'ok');
  assert.deepEqual([(await app.inject('/')).statusCode, (await app.inject('/')).statusCode], [200, 429]);
});

test('flexible: limiters without a prefix count by themselves', async (t) => {
  const { url } = await daemon(t);
  const [narrow, wide] = [1, 9].map((points) => new RateLimiterSpillgate({ url, timeout, points, duration: 60 }));
  await wide.consume('ann', 5);
  assert.equal((await narrow.consume('ann')).consumedPoints, 1);
});

test('flexible: without spillgate, every method follows `unavailable`', async (t) => {
  const spillgate = await daemon(t);
  await spillgate.die();
  const [allow, deny, error] = ['allow', 'deny', 'error'].map((unavailable) => new RateLimiterSpillgate({ url: spillgate.url, points: 3, duration: 60, unavailable, keyPrefix: unavailable }));
  assert.deepEqual([await allow.get('ann'), (await deny.get('ann')).consumedPoints], [null, 4]);
  for (const method of ['get', 'penalty', 'reward', 'set', 'block', 'delete']) {
    await Promise.all([allow[method]('ann', 1), deny[method]('ann', 1)]);
    await assert.rejects(error[method]('ann', 1), { name: 'SpillgateError' }, method);
  }
});

test('invalid options are rejected when the store is made', async () => {
  const url = 'unix:/nonexistent/never-asked.sock';
  const register = (settings) => Fastify().register(rateLimitOfFastify, { store: spillgateStore({ url }), ...settings });
  await assert.rejects(async () => register({ timeWindow: 'soon' }), /window is undefined/);
  assert.throws(() => new SpillgateStore({ url, unavailable: 'alow' }), /must be allow/);
});

test('fastify: options that extend a window have no effect, and warn once', async (t) => {
  const [app, warned] = [Fastify(), warnings(t)];
  await app.register(rateLimitOfFastify, { max: 1, continueExceeding: true, store: spillgateStore({ url: (await daemon(t)).url, timeout }) });
  for (const path of ['/', '/other']) app.get(path, { config: { rateLimit: { exponentialBackoff: true } } }, () => 'ok');
  assert.deepEqual([(await app.inject('/')).statusCode, (await app.inject('/')).statusCode], [200, 429]);
  assert.deepEqual(warned.map((text) => /`(\w+)` has no effect/.exec(text)?.[1]), ['continueExceeding', 'exponentialBackoff']);
});

test('requests that reach three nodes at once stay within the limit\'s bound', async (t) => {
  const limiters = (await cluster(t, 3)).map((url) => new RateLimiterSpillgate({ url, timeout: 20_000, unavailable: 'error', points: 30, duration: 3600 }));
  const results = await Promise.allSettled(Array.from({ length: 150 }, (_, i) => limiters[i % 3].consume('ann')));
  const allowed = results.filter(({ status }) => status === 'fulfilled').length;
  assert.ok(allowed >= 10 && allowed <= 30 + 3, String(allowed));

  // If its peers respond too late, a node denies a request without counting it. The store then names a wait of one second.
  const uncounted = results.filter(({ reason }) => reason?.msBeforeNext === 1000).length;
  await until('all others are counted', async () => (await limiters[0].get('ann')).consumedPoints === 150 - uncounted);
});

test('a count of the sliding window goes on in the counter', async (t) => {
  const { url } = await daemon(t);
  await new Client({ url, timeout }).check({ name: 'express:3:60000', rate: '3/60000ms', algorithm: 'sliding-window' }, 'ann', { cost: 2 });
  assert.deepEqual(await statuses(await apps.express(t, url), 'ann', 2), [200, 429]);
});

test('a block or ban that one node has seen holds at all nodes', async (t) => {
  const options = (await cluster(t, 3)).map((url) => ({ url, timeout: 20_000, unavailable: 'error' }));
  const limiters = options.map((each) => new RateLimiterSpillgate({ ...each, points: 6, duration: 3600, blockDuration: 86_400 }));
  await until('a flood is blocked', async () => {
    await Promise.allSettled(Array.from({ length: 30 }, (_, i) => limiters[i % 3].consume('ann')));
    return (await limiters[0].get('ann')).msBeforeNext > 3_600_000;
  });
  await limiters[0].block('bob', 86_400);
  for (const [limiter, key] of limiters.flatMap((limiter) => [[limiter, 'ann'], [limiter, 'bob']])) {
    await until(`${key} is blocked`, async () => (await limiter.get(key))?.msBeforeNext > 3_600_000);
    await assert.rejects(limiter.consume(key), (denial) => denial.msBeforeNext > 3_600_000);
  }

  const storages = options.map((each) => new SpillgateStorage(each));
  const increment = (storage, limit) => storage.increment('ann', 60_000, limit, 86_400_000, 'default');
  await until('NestJS blocks', async () => (await increment(storages[0], 1)).timeToBlockExpire > 60);
  // with this limit, only the first node's block can deny
  for (const storage of storages) await until('the block has arrived', async () => (await increment(storage, 1e6)).timeToBlockExpire > 60);

  const gateways = await Promise.all(options.map(async (each) => {
    const app = Fastify();
    await app.register(rateLimitOfFastify, { max: 1, ban: 2, timeWindow: '1 hour', store: spillgateStore(each) });
    return app.get('/', () => 'ok');
  }));
  await until('Fastify bans', async () => (await gateways[0].inject('/')).statusCode === 403);
  for (const [i, gateway] of gateways.entries()) {
    const rule = { name: 'fastify', rate: '1/3600000ms', algorithm: 'expiring-counter' };
    await until('the count has arrived', async () => (await new Client(options[i]).count(rule, '127.0.0.1', 0)).used > 3);
    assert.equal((await gateway.inject('/')).statusCode, 403);
  }
});

test('flexible: a denial during an outage starts no block', async (t) => {
  const spillgate = await daemon(t);
  await spillgate.die();
  const limiter = new RateLimiterSpillgate({ url: spillgate.url, points: 3, duration: 60, blockDuration: 900, unavailable: 'deny' });
  await assert.rejects(limiter.consume('ann'), (denial) => denial.msBeforeNext === 1000);
});

test('flexible: `blockOnConsumed` puts the block off', { skip: process.env.LIBRARIES === 'oldest' }, async (t) => {
  const { url } = await daemon(t);
  const limiter = new RateLimiterSpillgate({ url, timeout: 20_000, points: 1, duration: 3600, blockDuration: 86_400, blockOnConsumed: 3 });
  const seen = [];
  for (let i = 0; i < 4; i++) seen.push(await limiter.consume('ann').catch((denial) => denial));
  assert.deepEqual(seen.map((each) => [each.consumedPoints, each.msBeforeNext > 3_600_000]), [[1, false], [2, false], [3, true], [4, true]]);
});

// These stores decide by themselves: from the count, or from a block.
const deciding = {
  'express with a function': (t, url) => serve(t, rateLimit({
    windowMs: 60_000, limit: () => 3, keyGenerator: keyOf, store: new SpillgateStore({ url, timeout }),
  })),

  'flexible with a block'(t, url) {
    const limiter = new RateLimiterSpillgate({ url, timeout, points: 3, duration: 60, blockDuration: 600 });
    return serve(t, (request, response, next) => limiter.consume(keyOf(request)).then(() => next(), () => response.status(429).end()));
  },
};

for (const [name, start] of Object.entries({ ...apps, ...deciding })) {
  test(`${name} obeys an operator at another node`, async (t) => {
    const [near, far] = await cluster(t, 2);
    const app = await start(t, near, 'error');
    const command = (...args) => JSON.parse(execFileSync(process.env.SPILLGATE, [...args, '--json', '--addr', far], { stdio: 'pipe' }));
    const arrived = (path, holds) => until(path, async () => holds(await (await fetch(near + path)).json()));
    const served = async (requests) => {
      let count = 0;
      for (let i = 0; i < requests; i++) count += Number((await get(app, 'acme')).ok);
      return count;
    };

    assert.equal(await served(6), 3);
    const listed = command('denials').most_denied;
    // neither the store nor the daemon knows what a function returns
    assert.deepEqual(listed.map(({ denied }) => denied), name.endsWith('function') ? [] : [3]);
    const { limit, key } = listed[0] ?? { limit: 'express:function:60000', key: 'acme' };
    await until('the count has arrived', () => command('peek', limit, key).remaining === 0);

    command('limit', 'off', limit);
    await arrived('/v1/limits', ({ off }) => off);
    assert.equal(await served(6), 6);
    command('limit', 'on', limit);
    await arrived('/v1/limits', ({ off }) => !off);
    assert.equal(await served(1), 0);

    command('reset', limit, key);
    await until('the key is reset', () => served(1));
    command('ban', 'set', limit, key, '--for', '1h');
    await arrived('/v1/bans', ({ bans }) => bans.some((ban) => ban.limit === limit));
    assert.equal(await served(6), 0);
    command('ban', 'delete', limit, key);
    await until('the ban is lifted', () => served(1));
  });
}

test('flexible: no call of the application ends an administrator\'s ban', async (t) => {
  const { url } = await daemon(t);
  const limiter = new RateLimiterSpillgate({ url, timeout, points: 3, duration: 60, keyPrefix: 'login' });
  await limiter.reward('ann', 2);
  execFileSync(process.env.SPILLGATE, ['ban', 'set', 'flexible', 'login:ann', '--for', '1h', '--addr', url], { stdio: 'pipe' });

  for (const call of ['get', 'reward', 'delete', 'block']) {
    await limiter[call]('ann', 1);
    assert.ok((await limiter.get('ann')).consumedPoints > 3, call);
    await assert.rejects(limiter.consume('ann'), (denial) => denial.msBeforeNext > 3_000_000);
  }

  await limiter.block('bob', 600);
  assert.match((await (await fetch(`${url}/v1/keys/flexible/login:bob`)).text()), /the store has blocked this key/);
});
