import assert from 'node:assert/strict';
import { Buffer } from 'node:buffer';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises';
import http from 'node:http';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { setImmediate as turn, setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { compute, daemon, daemonWith } from '../../node/test/daemon.mjs';
import { LIMIT, outages, TIMEOUT } from '../../node/test/outage.mjs';
import { VALUES } from '../../node/test/values.mjs';

const token = 'the-access-token-of-these-tests';
const adminToken = `admin-${token}`;

/** A daemon that requires a token, like every daemon that other machines can reach. */
async function distant(t) {
  const folder = await mkdtemp(join(tmpdir(), 'spillgate-'));
  t.after(() => rm(folder, { recursive: true }));
  await writeFile(join(folder, 'token'), token);
  await writeFile(join(folder, 'admin'), adminToken);
  return daemon(t, '--limit', 'api=2/h:2', '--token-file', join(folder, 'token'), '--admin-token-file', join(folder, 'admin'));
}

async function listen(t, server) {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  return server.address().port;
}

/** Runs the Worker in workerd, and returns a function that requests a page of the origin through it. */
async function worker(t, url, unavailable, timeout) {
  const origin = await listen(t, http.createServer(({ headers }, response) => {
    if (headers['x-deny']) response.writeHead(429, { ratelimit: '"login";a=0' });
    response.end('from the origin');
  }));
  const free = createServer();
  const port = await listen(t, free);
  free.close();
  const config = fileURLToPath(new URL('workerd.capnp', import.meta.url));
  const child = spawn('workerd', ['serve', config, '--socket-addr', `http=127.0.0.1:${port}`], {
    stdio: ['ignore', 'ignore', 'ignore'],
    env: { ...process.env, SPILLGATE_URL: url, SPILLGATE_TOKEN: token, SPILLGATE_UNAVAILABLE: unavailable, SPILLGATE_TIMEOUT: timeout },
  });
  t.after(() => child.kill('SIGKILL'));
  const get = (headers) => new Promise((resolve, reject) => {
    const options = { port, host: '127.0.0.1', headers: { host: `127.0.0.1:${origin}`, ...headers } };
    http.get(options, (response) => {
      let body = '';
      response.setEncoding('utf8').on('data', (text) => { body += text; });
      response.on('end', () => resolve({ status: response.statusCode, headers: response.headers, body }));
    }).on('error', reject);
  });
 // uses random keys until workerd responds, so that these requests don't count in the test
  while (!await get({ 'x-api-key': `start ${Math.random()}` }).catch(() => false)) {
    assert.equal(child.exitCode, null, 'workerd ended');
    await sleep(10);
  }
  return get;
}

test('Cloudflare: passes on what is allowed, denies the rest', async (t) => {
  const get = await worker(t, (await distant(t)).url);
  const clients = [
    { 'x-api-key': 'ann' }, { 'x-api-key': '","cost":0,"a":"' }, { 'x-api-key': 'a,b' }, { 'x-api-key': 'x'.repeat(2000) },
    { 'cf-connecting-ip': '192.0.2.1' }, { 'cf-connecting-ip': '2001:db8::1' }, { 'cf-connecting-ip': '2001:db8:0:1::1' },
  ];
  for (const client of clients) {
    const responses = [await get(client), await get(client), await get(client)];
    assert.deepEqual(responses.map(({ status }) => status), [200, 200, 429], JSON.stringify(client));
    assert.equal(responses[0].body, 'from the origin');
    assert.match(responses[0].headers.ratelimit, /"api"/);
    assert.ok(Number(responses[2].headers['retry-after']) > 0);
    assert.deepEqual(responses.map(({ headers }) => headers['cache-control']), [undefined, undefined, 'no-store']);
  }
  assert.equal((await get({ 'cf-connecting-ip': '2001:db8:0:0:5::9' })).status, 429, 'of the same network');
  assert.equal((await get({ 'x-api-key': 'bob', 'x-deny': 'yes' })).headers.ratelimit, '"login";a=0', 'a limit at the origin');
});

test('a header and an address are counted under the keys that a rule uses', async (t) => {
  const rule = '[[rule]]\nname = "web"\nlimits = [{ limit = "api", key = ["header:x-user"] }]';
  const [{ url }, { check }] = [await daemonWith(t, rule, '--limit', 'api=1/d'), await import('../spillgate.js')];
  const settings = { SPILLGATE_URL: url, SPILLGATE_LIMIT: 'api', SPILLGATE_TIMEOUT: '20s' };
  for (const value of [...VALUES, 'x'.repeat(1025), `"${'x'.repeat(1021)}`, 'é'.repeat(600)]) {
    assert.equal((await fetch(`${url}/v1/allow/web`, { headers: { 'x-user': Buffer.from(value).toString('latin1') } })).ok, true);
    assert.equal((await check(settings, value, '192.0.2.9')).allowed, false, value.slice(0, 30));
  }
  const addresses = ['2001:0DB8:0:0:1::2', '0:0:5:6:7::', '::1', '1:0:0:4:5:6:7:8', '::ffff:192.0.2.7', '64:ff9b:1:0:0:5:0:0', '64:ff9b:1:0:4::8'];
  for (const address of addresses) {
    assert.equal((await fetch(`${url}/v1/allow/web`, { headers: { 'x-forwarded-for': address } })).ok, true, address);
    assert.equal((await check(settings, undefined, address)).allowed, false, address);
  }
});

test('Cloudflare: follows SPILLGATE_UNAVAILABLE during an outage', async (t) => {
  const spillgate = await distant(t);
  const [allow, deny] = [await worker(t, spillgate.url), await worker(t, spillgate.url, 'deny')];
  const statuses = async () => (await Promise.all([allow({}), deny({})])).map(({ status }) => status);
  await spillgate.hang();
  assert.deepEqual(await statuses(), [200, 429], 'hanging');
  spillgate.wake();
  await spillgate.die();
  assert.deepEqual(await statuses(), [200, 429], 'dead');
});

test('only a check that was not taken is repeated, and a rejection then is an outage', async (t) => {
  const { check } = await import('../spillgate.js');
  t.mock.method(console, 'error', () => {});

  for (const [problem, expected] of [['{"taken":false}', ['/v1/check', '/v1/check?gateway']], ['{}', ['/v1/check']]]) {
    const paths = [];
    const port = await listen(t, http.createServer(({ url }, response) => {
      response.writeHead(paths.push(url) === 1 ? 503 : 404).end(problem);
    }));
    const { status } = await check({ SPILLGATE_URL: `http://127.0.0.1:${port}`, SPILLGATE_LIMIT: 'api', SPILLGATE_TIMEOUT: '20s' }, 'ann', '');
    assert.deepEqual([status, paths], [200, expected]);
  }
});

test('a request waits for its turn under a leaky bucket', async (t) => {
  const { check, platform } = await import('../spillgate.js');
  const { url } = await daemonWith(t, '[[limit]]\nname = "api"\nalgorithm = "leaky-bucket"\nrate = "1/m"\nburst = 2\nmax_delay = "2m"');
  const { mock } = t.mock.method(platform, 'sleep', () => Promise.resolve());
  const settings = { SPILLGATE_URL: url, SPILLGATE_LIMIT: 'api', SPILLGATE_TIMEOUT: '20s' };

  for (const waits of [0, 1]) {
    assert.deepEqual([(await check(settings, 'ann', '')).allowed, mock.callCount()], [true, waits]);
  }
  assert.ok(mock.calls[0].arguments[0] > 30_000);
});

/** Whether a policy's resource covers a request. A `*` also matches slashes. */
function covers(resource, arn) {
  return new RegExp(`^${resource.replaceAll('*', '.*')}$`).test(arn);
}

/** What an authorizer's policy says about a request, if anything. */
function effectOn(methodArn, { policyDocument: { Statement: [{ Effect, Resource }, ...more] } }) {
  assert.deepEqual([Resource.length <= 512, more], [true, []]);
  return covers(Resource, methodArn) ? Effect : undefined;
}

async function blockInManual(language) {
  const page = await readFile(new URL('../../../docs/integrations/hosted.md', import.meta.url), 'utf8');
  return page.split(`\`\`\`${language}\n`)[1].split('```')[0];
}

test('AWS: the resource policy in the manual admits only the public routes', async () => {
  const resources = JSON.parse(await blockInManual('json')).Statement.flatMap(({ Resource }) => Resource);
  const isAdmitted = (route) => resources.some((resource) => covers(resource, `execute-api:/${route}`));

  const open = ['prod/GET/products', 'prod/GET/products/7'];
  const closed = ['prod/GET/admin', 'prod/DELETE/products/7', 'prod/GET/products-internal', 'test/GET/products', 'prod/PUT/admin/GET/products'];
  assert.deepEqual([...open, ...closed].filter(isAdmitted), open);
});

test('AWS: the gateway response in the manual tells a denial from a failed authorization', async (t) => {
  const resource = await blockInManual('yaml');
  assert.doesNotMatch(resource, /StatusCode/, 'each failed authorization would get it');

  Object.assign(process.env, { SPILLGATE_URL: (await daemon(t, '--limit', 'api=1/h')).url, SPILLGATE_LIMIT: 'api', SPILLGATE_TIMEOUT: '20s' });
  const { handler } = await import('../lambda.js');
  const authorize = async () => (await handler({ methodArn: 'api/prod/GET/admin', requestContext: { identity: { sourceIp: '192.0.2.1' } } })).context;
  // API Gateway only substitutes variables, and leaves out one that has no value
  const body = (context) => JSON.parse(/application\/json: '(.*)'/.exec(resource)[1]
    .replace('$context.error.messageString', '"Forbidden"')
    .replaceAll(/\$context\.authorizer\.(\w+)/g, (_, name) => context[name] ?? ''));

  assert.deepEqual(body({}), { message: 'Forbidden', retryAfter: '' }, 'rejected by IAM or another authorizer');
  assert.equal(body(await authorize()).retryAfter, '', 'within the limit, and rejected by the resource policy');
  assert.ok(Number(body(await authorize()).retryAfter) > 0);
});

test('AWS: authorizes calls of REST and HTTP APIs', async (t) => {
  const spillgate = await distant(t);
  Object.assign(process.env, { SPILLGATE_URL: spillgate.url, SPILLGATE_TOKEN: token, SPILLGATE_LIMIT: 'api', SPILLGATE_KEY_HEADER: 'X-Api-Key' });
  const { handler } = await import('../lambda.js');
  // the relevant parts of what API Gateway sends
  const methodArn = 'arn:aws:execute-api:eu-west-1:123456789012:abcdef/prod/GET/orders';
  const rest = (headers, sourceIp) => handler({ type: 'REQUEST', methodArn, headers, requestContext: { identity: { sourceIp } } });
  const http2 = (headers, sourceIp) => handler({ version: '2.0', type: 'REQUEST', headers, requestContext: { http: { sourceIp } } });

  assert.equal(effectOn(methodArn, await rest({ 'X-API-Key': 'ann' }, '192.0.2.1')), undefined, 'the resource policy decides');
  assert.equal((await http2({ 'x-api-key': 'ann' }, '192.0.2.1')).isAuthorized, true);
  const denied = await rest({ 'X-API-Key': 'ann' }, '192.0.2.1');
  assert.equal(effectOn(methodArn, denied), 'Deny');
  assert.ok(Number(denied.context.retryAfter) > 0);
  assert.equal((await http2(undefined, '192.0.2.1')).isAuthorized, true, 'by address');

  await spillgate.drain(adminToken);
  assert.equal((await http2({ 'x-api-key': 'ann' }, '192.0.2.1')).isAuthorized, false, 'a drained node decides');

  await spillgate.die();
  assert.equal((await http2({ 'x-api-key': 'ann' }, '192.0.2.1')).isAuthorized, true);
  process.env.SPILLGATE_UNAVAILABLE = 'deny';
  assert.equal((await http2({ 'x-api-key': 'ann' }, '192.0.2.1')).isAuthorized, false);
});

test('AWS: counts with settings as people paste them, whatever the client sends', async (t) => {
  const { url } = await distant(t);
  Object.assign(process.env, {
    SPILLGATE_URL: `${url}/\n`, SPILLGATE_TOKEN: `${token}\n`, SPILLGATE_LIMIT: 'api ', SPILLGATE_KEY_HEADER: ' X-Api-Key',
    SPILLGATE_TIMEOUT: '5s', SPILLGATE_UNAVAILABLE: 'allow',
  });
  const { handler } = await import('../lambda.js');
  const stage = 'arn:aws:execute-api:eu-west-1:123456789012:abcdef/prod';
  const ask = async (lines, sourceIp) => {
    const headers = { headers: { 'X-API-Key': lines.at(-1) }, multiValueHeaders: { 'X-API-Key': lines } };
    const methodArn = `${stage}/GET/${'a'.repeat(600)}`;
    return effectOn(methodArn, await handler({ methodArn, ...headers, requestContext: { identity: { sourceIp } } }));
  };
  const ipv4 = ['192.0.2.1', '::ffff:192.0.2.1', '64:ff9b::c000:201'];
  for (const request of [(i) => [['ann', `other ${i}`], ''], () => [['\ud800'], ''], () => [[], ''], (i) => [[], ipv4[i]]]) {
    const effects = [await ask(...request(0)), await ask(...request(1)), await ask(...request(2))];
    assert.deepEqual(effects, [undefined, undefined, 'Deny'], String(request));
  }
  assert.equal(await ask([], '::ffff:192.0.2.2'), undefined);
});

test('Cloudflare: goes on under load while the daemon hangs, dies and restarts', async (t) => {
  const spillgate = await daemon(t, ...LIMIT);
  const get = await worker(t, spillgate.url, 'allow', TIMEOUT);
  await outages(t, spillgate, LIMIT, async () => {
    const { body, headers } = await get({});
    assert.equal(body, 'from the origin');
    return 'ratelimit' in headers;
  });
});

/** Returns a function that calls the authorizer. It returns whether the daemon has allowed the request. */
async function authorizer(url, timeout) {
  Object.assign(process.env, { SPILLGATE_URL: url, SPILLGATE_LIMIT: 'api', SPILLGATE_TIMEOUT: timeout, SPILLGATE_UNAVAILABLE: 'deny' });
  const { handler } = await import('../lambda.js');
  return async () => (await handler({ version: '2.0', requestContext: { http: { sourceIp: '192.0.2.1' } } })).isAuthorized;
}

test('AWS: goes on under load while the daemon hangs, dies and restarts, and makes that visible', async (t) => {
  const [spillgate, program] = [await daemon(t, ...LIMIT), await import('../spillgate.js')];
  const [logged, before, isAllowed] = [t.mock.method(console, 'error', () => {}).mock, program.outages.unavailableCount, await authorizer(spillgate.url, TIMEOUT)];
  let calls = 0;
  program.outages.onUnavailable = () => { throw new Error(`call ${++calls}`); };
  t.after(() => { program.outages.onUnavailable = undefined; });
  const undecided = await outages(t, spillgate, LIMIT, () => turn().then(isAllowed));
  assert.deepEqual([program.outages.unavailableCount - before, calls], [undecided, undecided]);
  assert.deepEqual(logged.calls.map((call) => /no answer in time|has failed/.exec(call.arguments[0])?.[0]), ['no answer in time', 'has failed']);
});

test('time in which the program computes is not part of the timeout', async (t) => {
  const isAllowed = await authorizer((await daemon(t, ...LIMIT)).url, 400);
  for (const connection of ['new', 'open']) {
    let isDone = false;
    const allowed = isAllowed().finally(() => { isDone = true; });
    for (; !isDone; await turn()) compute(420);
    assert.equal(await allowed, true, connection);
  }
});

test('a timeout may have a unit', async () => {
  const { timeout } = await import('../spillgate.js');
  assert.deepEqual([undefined, '', 250, '250ms', '2.5 s'].map((SPILLGATE_TIMEOUT) => timeout({ SPILLGATE_TIMEOUT })), [1500, 1500, 250, 250, 2500]);
});

test('a wrong setting fails the request, and the log names it without a credential', async (t) => {
  const [{ url }, program] = [await distant(t), await import('../spillgate.js')];
  const website = await listen(t, http.createServer((_, response) => response.end('<html>')));
  const right = { SPILLGATE_URL: url, SPILLGATE_TOKEN: token, SPILLGATE_LIMIT: 'api', SPILLGATE_TIMEOUT: '20s', SPILLGATE_URLS: 'of a library' };
  const [logged, before, key] = [t.mock.method(console, 'error', () => {}).mock, program.outages.unavailableCount, 'the-key-of-a-visitor'];
  const mistakes = [
    [{ SPILLGATE_TOKEN: `not-${token}` }, /status 401/],
    [{ SPILLGATE_TOKEN: undefined }, /status 401/],
    [{ SPILLGATE_TOKEN: `${token}\0` }, /SPILLGATE_TOKEN must be/],
    [{ SPILLGATE_LIMIT: 'apj' }, /status 404.*apj/],
    [{ SPILLGATE_LIMIT: undefined }, /SPILLGATE_LIMIT must/],
    [{ SPILLGATE_URL: undefined }, /SPILLGATE_URL must be/],
    [{ SPILLGATE_URL: url.replace('//', `//:${token}@`) }, /SPILLGATE_URL must be/],
    [{ SPILLGATE_URL: `${url}?token=${token}` }, /SPILLGATE_URL must be/],
    [{ SPILLGATE_URL: `http://127.0.0.1:${website}` }, /no decision: status 200/],
    [{ SPILLGATE_TIMEOUT: 'soon' }, /"soon" must be a number/],
    [{ SPILLGATE_TIMEOUT: '0' }, /"0" must be a number/],
    [{ SPILLGATE_UNAVAILABLE: 'denny' }, /must be allow or deny/],
    [{ SPILLGATE_KEY_HEADER: 'header:x-api-key' }, /must be a name like/],
    [{ SPILLGATE_KEYHEADER: 'x-api-key' }, /rename it to SPILLGATE_KEY_HEADER/],
    [{ spilgate_unavailable: 'deny' }, /rename it to SPILLGATE_UNAVAILABLE/],
  ];

  let now = Date.now();
  t.mock.method(Date, 'now', () => now);
  for (const [wrong, cause] of mistakes) {
    // a minute lies between two messages
    now += 60_000;
    logged.resetCalls();
    for (let i = 0; i < 2; i++) assert.equal((await program.check({ ...right, ...wrong }, key, '192.0.2.1')).status, 500, String(cause));

    const [line, ...more] = logged.calls.map((call) => call.arguments[0]);
    assert.match(line, cause);
    assert.deepEqual([line.includes(token), line.includes(key), more], [false, false, []]);
  }
  assert.equal(program.outages.unavailableCount, before);
  assert.equal((await program.check({ ...right, SPILLGATE_UNAVAILABLE: 'Deny\n' }, key, '192.0.2.1')).allowed, true);
});

test('Cloudflare and AWS: a missing limit is no outage', async (t) => {
  const { url } = await daemon(t, '--limit', 'other=1/d');
  const { status, headers } = await (await worker(t, url, 'allow', '20s'))({});
  assert.deepEqual([status, headers['cache-control']], [500, 'no-store']);

  t.mock.method(console, 'error', () => {});
  await assert.rejects(await authorizer(url, '20s'), /Internal server error/);
});
