// An application with the client for Node or one of its stores: `node app.mjs NAME PORT`. Each key has two requests.
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { mock } from 'node:test';
import { addressKey, Client } from 'spillgate';

const [name, port] = process.argv.slice(2);
const { SPILLGATE_URL: url, SPILLGATE_TOKEN: token, SPILLGATE_TIMEOUT: timeout, SPILLGATE_UNAVAILABLE: unavailable } = process.env;
const tls = url.startsWith('https') ? { ca: readFileSync('ca.pem') } : undefined;
const options = { url: process.env.SPILLGATE_URLS?.split(',') ?? url, token, tls, unavailable, timeout: timeout && Number(timeout) };
const isByAddress = process.env.KEY === 'address';
const keyInQuery = ({ url }) => new URL(url, 'http://app').searchParams.get('key');
const keyOf = isByAddress ? ({ socket }) => addressKey(socket.remoteAddress) : keyInQuery;
/** By address, a framework makes its own key, as in the manual's examples. */
const keyOption = (option) => isByAddress ? {} : { [option]: keyOf };
const statusOf = ({ url }) => url.startsWith('/login') ? 401 : 200;
const DAY = 86_400_000;

/** Each function returns a handler for requests. */
const handlers = {
  async Node() {
    const client = new Client(options);
    return async (request, response) => {
      const { allowed } = await client.check('api', keyOf(request));
      response.writeHead(allowed ? statusOf(request) : 429).end();
    };
  },
  async Express() {
    const [{ default: express }, { rateLimit }] = [await import('express'), await import('express-rate-limit')];
    const store = new (await import('spillgate/express')).SpillgateStore(options);
    return express().use(rateLimit({ windowMs: DAY, limit: 2, ...keyOption('keyGenerator'), store }), (request, response) => response.status(statusOf(request)).end());
  },
  async Fastify() {
    const [app, store] = [(await import('fastify')).default(), (await import('spillgate/fastify')).spillgateStore(options)];
    await app.register(import('@fastify/rate-limit'), { max: 2, timeWindow: DAY, ...keyOption('keyGenerator'), store });
    await app.get('/*', (request, reply) => reply.code(statusOf(request)).send()).ready();
    return app.routing;
  },
  async NestJS() {
    const [{ Controller, Get, Module, UnauthorizedException }, { APP_GUARD, NestFactory }] = [await import('@nestjs/common'), await import('@nestjs/core')];
    const { ThrottlerGuard, ThrottlerModule } = await import('@nestjs/throttler');
    const storage = new (await import('spillgate/nestjs')).SpillgateStorage(options);
    class Root {
      login() { throw new UnauthorizedException(); }
      get() {}
    }
    Get('login')(Root.prototype, 'login', Object.getOwnPropertyDescriptor(Root.prototype, 'login'));
    Get('{*path}')(Root.prototype, 'get', Object.getOwnPropertyDescriptor(Root.prototype, 'get'));
    Controller()(Root);
    class App {}
    Module({
      imports: [ThrottlerModule.forRoot({ throttlers: [{ ttl: DAY, limit: 2 }], ...keyOption('getTracker'), storage })],
      controllers: [Root],
      providers: [{ provide: APP_GUARD, useClass: ThrottlerGuard }],
    })(App);
    return (await (await NestFactory.create(App, { logger: ['error'] })).init()).getHttpAdapter().getInstance();
  },
  async 'rate-limiter-flexible'() {
    const limiter = new (await import('spillgate/flexible')).RateLimiterSpillgate({ points: 2, duration: DAY / 1000, ...options });
    return async (request, response) => {
      response.writeHead(await limiter.consume(keyOf(request)).then(() => statusOf(request), (denial) => denial instanceof Error ? 500 : 429)).end();
    };
  },
};

const handle = await handlers[name]();
createServer(async (request, response) => {
  // the test stands for a proxy, and opens a connection for each request
  const { 'x-forwarded-for': client } = request.headers;
  delete request.headers['x-forwarded-for'];
  if (client) Object.defineProperty(request.socket, 'remoteAddress', { value: client });

  if (request.url.startsWith('/fake-timers')) mock.timers.enable();
  else if (request.url.startsWith('/real-timers')) mock.timers.reset();
  else return Promise.resolve(handle(request, response)).catch(() => response.writeHead(500).end());
  response.end();
}).listen(Number(port), '127.0.0.1');
