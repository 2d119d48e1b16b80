// Runs the examples of the manual's page on Node, with a daemon and after its death.
import 'reflect-metadata';
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { Module, Controller, Post } from '@nestjs/common';
import { APP_GUARD, NestFactory } from '@nestjs/core';
import { ThrottlerGuard, ThrottlerModule } from '@nestjs/throttler';
import express from 'express';
import { rateLimit } from 'express-rate-limit';
import Fastify from 'fastify';
import { Hono } from 'hono';
import { Client } from 'spillgate';
import { SpillgateStore } from 'spillgate/express';
import { RateLimiterSpillgate } from 'spillgate/flexible';
import { SpillgateStorage } from 'spillgate/nestjs';
import { daemonWith, warnings } from './daemon.mjs';

const PAGE = readFileSync(join(process.env.DOCS, 'integrations/node.md'), 'utf8');
const EXAMPLES = [...PAGE.matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code);
const LIMITS = 'limit = [{ name = "api", rate = "1/d" }, { name = "login", rate = "5/d" }, { name = "tokens", rate = "9000/d" }, '
  + '{ name = "jobs", concurrency = 1 }, { name = "streams", concurrency = 9 }]';
const AsyncFunction = (async () => undefined).constructor;

function example(text) {
  return EXAMPLES.find((code) => code.includes(text)) ?? assert.fail(`no example has ${text}`);
}

/** Runs code as the body of a function, with these variables. */
function run(code, variables = {}) {
  const body = code
    .replace(/^import (\w+) from/gm, 'import { default: $1 } from')
    .replace(/^import (.*) from (.*);/gm, 'const $1 = await load($2);')
    .replaceAll('export ', '');
  return new AsyncFunction('load', ...Object.keys(variables), body)((name) => import(name), ...Object.values(variables));
}

/** Starts the daemon at which the examples find their limits. */
async function start(t) {
  warnings(t);
  const node = await daemonWith(t, LIMITS);
  process.env.SPILLGATE_URLS = node.url;
  return node;
}

/** Returns a function that sends a request to an app of Express with this code, and returns the status. */
async function expressWith(t, code, variables = { rateLimit, SpillgateStore }) {
  const app = express().use((request, _, next) => {
    request.user = { id: 'ann' };
    next();
  });
  const logIn = (request, response) => response.sendStatus(request.query.wrong ? 403 : 200);
  await run(code, { ...variables, app, logIn });

  const server = app.use(logIn).listen(0, '127.0.0.1');
  t.after(() => server.close());
  await once(server, 'listening');
  return async (path) => (await fetch(`http://127.0.0.1:${server.address().port}${path}`, { method: 'POST' })).status;
}

async function nestjsWith(t, code) {
  const throttler = await run(code.replace('ThrottlerModule.forRoot', 'return $&'), code.includes('import') ? {} : { ThrottlerModule, SpillgateStorage });
  class Root { logIn() { return 'ok'; } }
  Post('login')(Root.prototype, 'logIn', Object.getOwnPropertyDescriptor(Root.prototype, 'logIn'));
  Controller()(Root);
  class App {}
  Module({ imports: [throttler], controllers: [Root], providers: [{ provide: APP_GUARD, useClass: ThrottlerGuard }] })(App);

  const app = await NestFactory.create(App, { logger: false });
  t.after(() => app.close());
  await app.listen(0, '127.0.0.1');
  return async (path) => (await fetch(await app.getUrl() + path, { method: 'POST' })).status;
}

async function fastifyWith(code) {
  const app = Fastify();
  await run(code, { app, logIn: () => 'ok' });
  return async (url) => (await app.inject({ method: 'POST', url })).statusCode;
}

async function honoWith(code) {
  const app = new Hono();
  await run(code, { app, userOf: () => 'ann' });
  app.post('*', (c) => c.text('ok'));
  return async (path) => (await app.request(path, { method: 'POST' })).status;
}

async function flexibleWith(code) {
  const limiter = await run(code.replace(/const \w+ = new/, 'return new'), code.includes('import') ? {} : { RateLimiterSpillgate });
  return () => limiter.consume('ann').then(() => limiter.delete('ann')).then(() => 200);
}

async function statuses(app, path, times) {
  const seen = [];
  for (let i = 0; i < times; i++) seen.push(await app(path));
  return seen;
}

test('each framework serves a login, also after the death of its node', async (t) => {
  const node = await start(t);
  const apps = [
    await expressWith(t, example('new SpillgateStore()'), {}),
    await expressWith(t, example('limit: () =>')),
    await expressWith(t, example('skipSuccessfulRequests')),
    await expressWith(t, example('holdLease('), { spillgate: new Client() }),
    await fastifyWith(example('spillgateStore()') + example('config: { rateLimit')),
    await nestjsWith(t, example('new SpillgateStorage()')),
    await nestjsWith(t, example('skipIf')),
    await flexibleWith(example('points: 100')),
    await flexibleWith(example('points: 5')),
    await honoWith(example('// Hono')),
  ];

  for (const [i, app] of apps.entries()) assert.ok(await app('/login') < 300, `app ${i}`);
  await node.die();
  for (const [i, app] of apps.entries()) assert.ok(Math.max(...await statuses(app, '/login', 4)) < 300, `app ${i}`);
  assert.equal(await apps[4]('/login'), 429, 'the login that the node has counted is one of five');
  assert.deepEqual(await statuses(apps[2], '/login?wrong=1', 6), [403, 403, 403, 403, 403, 429]);
});

test('the examples with a client go on if the node dies during their work', async (t) => {
  const node = await start(t);
  const variables = { user: { id: 'ann' }, render: () => undefined };
  const spillgate = new Client();
  let death;
  const askModel = () => (death ??= node.die()).then(() => ({ tokens: 5000 }));

  const lease = () => run(example('withLease'), { ...variables, spillgate, askModel });
  await lease();
  await run(example('spillgate.check('), variables);
  await run(example('spillgate.reset('), { ...variables, spillgate });
  await assert.rejects(lease(), { name: 'Refused' }, 'no new work begins');
  await spillgate.endLeases();
});

test('a new limit of Express keeps the counts only if it is a function', async (t) => {
  await start(t);
  const code = example('limit: () =>').replace('name:', 'timeout: 20_000, $&');
  for (const [form, expected] of [['() => ', [200, 429, 429]], ['', [200, 200, 200]]]) {
    const withLimit = (limit) => expressWith(t, code.replace('() => 1000', form + limit));
    assert.deepEqual(await statuses(await withLimit(2), '/', 2), [200, 200]);
    assert.deepEqual(await statuses(await withLimit(3), '/', 3), expected);
  }
});

test('the example of a customer schedules a downgrade', async (t) => {
  const { url } = await daemonWith(t, '[[limit]]\nname = "monthly"\nrate = "9/month"\nplan = [{ name = "free" }, { name = "pro" }]');
  const code = `${example('updateCustomer')} return [plan, scheduled.plan, limits.length];`;
  assert.deepEqual(await run(code, { spillgate: new Client({ url }) }), ['pro', 'free', 1]);
});

test('the matcher for Next.js leaves out the pages, which are prefetched', async () => {
  const matcher = await run(`${example('matcher')} return config.matcher;`, { limit: undefined });
  const patterns = [matcher].flat().map((pattern) => new RegExp(`^${pattern.replace('/:path*', '(/.*)?')}$`));
  const matched = ['/', '/posts/1', '/logo.png', '/api/posts/1', '/login'].filter((path) => patterns.some((pattern) => pattern.test(path)));
  assert.deepEqual(matched, ['/api/posts/1', '/login']);
});
