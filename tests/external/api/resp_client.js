// Tests a daemon with both Redis clients for Node: node resp_client.js PORT [TOKEN]. Prints "ok", or fails.

const assert = require('node:assert');
const { createClient } = require('redis');
const { Redis } = require('ioredis');

const [port, token] = [Number(process.argv[2]), process.argv[3]];

async function nodeRedis(protocol) {
  const client = createClient({ RESP: protocol, password: token, name: 'js', socket: { port } });
  client.on('error', (error) => { throw error; });
  await client.connect();
  assert.equal(await client.ping(), 'PONG');
  const key = `js${protocol}`;
  const check = () => client.sendCommand(['CL.THROTTLE', key, '2', '1', '3600']);
  assert.deepEqual(await check(), [0, 3, 2, -1, 3600]);
  // sent at once, so they are one pipeline
  const replies = await Promise.all([check(), check(), check()]);
  assert.deepEqual(replies.map((a) => a[0]), [0, 0, 1]);
  const transaction = client.multi().addCommand(['CL.THROTTLE', `multi${key}`, '2', '1', '3600']);
  assert.deepEqual(await transaction.exec(), [[0, 3, 2, -1, 3600]]);
  await assert.rejects(client.sendCommand(['SPILLGATE.CHECK', 'nowhere', key]), /known are api/);
  await client.close();
}

async function ioredis() {
  const client = new Redis({ port, password: token });
  assert.equal(await client.echo('hello'), 'hello');
  const pipeline = client.pipeline();
  for (let i = 0; i < 4; i += 1) pipeline.call('THROTTLE', 'io', 3, 1, 3600);
  const replies = await pipeline.exec();
  assert.deepEqual(replies.map(([error, reply]) => (error ? error.message : reply[0])), [1, 1, 1, 0]);
  const reply = await client.call('SPILLGATE.CHECK', 'api', 'io', 'WAIT', 10);
  assert.deepEqual(reply.slice(0, 4), ['allowed', 1, 'limit', 'api']);
  await client.quit();
}

nodeRedis(2)
  .then(() => nodeRedis(3))
  .then(ioredis)
  .then(() => console.log('ok'))
  .catch((error) => { console.error(error); process.exit(1); });
