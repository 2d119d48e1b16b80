import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

/** Starts the daemon in the environment variable SPILLGATE on a free port. It ends with the test. */
export async function daemon(t, ...args) {
  const child = spawn(process.env.SPILLGATE, ['serve', '--memory-only', ...(args.includes('--http') ? [] : ['--http', '127.0.0.1:0']), ...args], { stdio: ['ignore', 'ignore', 'pipe'] });
  t.after(() => child.kill('SIGKILL'));
  let log = '';
  for await (const chunk of child.stderr.setEncoding('utf8').iterator({ destroyOnReturn: false })) {
    log += chunk;
    if (/listening.*\n/.test(log)) break;
  }
  child.stderr.resume();
  const url = 'http://' + /http="([^"]+)"/.exec(log)[1];
  return {
    url,
    log,
    async drain(token) {
      const response = await fetch(`${url}/v1/drain`, { method: 'POST', headers: { authorization: `Bearer ${token}` } });
      assert.equal(response.status, 200);
    },
    async hang() {
      child.kill('SIGSTOP');
      const threads = `/proc/${child.pid}/task`;
      while (!readdirSync(threads).every((id) => readFileSync(`${threads}/${id}/stat`, 'utf8').includes(') T '))) await sleep(1);
    },
    wake: () => child.kill('SIGCONT'),
    async die(signal = 'SIGKILL') {
      child.kill(signal);
      await once(child, 'exit');
    },
  };
}

/** Starts a daemon with this configuration. `leases()` returns those that are held. */
export async function daemonWith(t, config, ...args) {
  const folder = mkdtempSync(join(tmpdir(), 'spillgate-'));
  t.after(() => rmSync(folder, { recursive: true }));
  writeFileSync(join(folder, 'spillgate.toml'), config);
  const started = await daemon(t, '--config', join(folder, 'spillgate.toml'), ...args);
  return { ...started, leases: async () => (await (await fetch(`${started.url}/v1/leases`)).json()).leases };
}

/**
 * Starts a daemon with TLS and the tokens `new` and `old`. Also returns a folder with the files `token`, `ca.pem`,
 * `client.pem` and `client.key`.
 */
export async function daemonWithTls(t, ...args) {
  const cwd = mkdtempSync(join(tmpdir(), 'spillgate-'));
  t.after(() => rmSync(cwd, { recursive: true }));
  const request = 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes';
  // NGINX looks only at DNS names
  const leaf = '-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:127.0.0.1';
  for (const [name, more] of [['ca', '-days 2'], ['api', leaf], ['client', leaf]]) {
    execFileSync('openssl', `${request} -subj /CN=${name} -out ${name}.pem -keyout ${name}.key ${more}`.split(' '), { cwd, stdio: 'pipe' });
  }
  writeFileSync(join(cwd, 'token'), 'new\r\nold\r\n');
  writeFileSync(join(cwd, 'a.toml'), "[http]\ntoken_file = 'token'\ntls = { cert = 'api.pem', key = 'api.key', client_ca = 'ca.pem' }");
  const { url } = await daemon(t, '--config', join(cwd, 'a.toml'), ...args);
  return { url: url.replace('http', 'https'), folder: cwd };
}

/** Starts a node with this configuration whose seed is silent. It responds to checks with 503. */
export async function daemonWithoutShare(t, config = '', ...args) {
  const seed = createSocket('udp4').bind(0, '127.0.0.1');
  t.after(() => seed.close());
  await once(seed, 'listening');
  return daemonWith(t, config, '--cluster-listen', '127.0.0.1:0', '--secret-file', secretFile(t), '--seed', `127.0.0.1:${seed.address().port}`, ...args);
}

function secretFile(t) {
  const folder = mkdtempSync(join(tmpdir(), 'spillgate-'));
  t.after(() => rmSync(folder, { recursive: true }));
  writeFileSync(join(folder, 'secret'), execFileSync(process.env.SPILLGATE, ['secret']), { mode: 0o600 });
  return join(folder, 'secret');
}

/** Starts a cluster of that many daemons, and returns their URLs. */
export async function cluster(t, size) {
  return (size === 1 ? [await daemon(t)] : await clusterWith(t, size, '')).map(({ url }) => url);
}

/** Starts a cluster with this configuration, and returns its daemons. */
export async function clusterWith(t, size, config) {
  const secret = secretFile(t);
  const daemons = [], seed = [];
  for (let i = 0; i < size; i++) {
    const started = await daemonWith(t, config, '--node-id', `n${i}`, '--cluster-listen', '127.0.0.1:0', '--secret-file', secret, ...seed);
    if (i === 0) seed.push('--seed', /cluster="([^"]+)"/.exec(started.log)[1]);
    daemons.push(started);
    for (const { url } of daemons) {
      await until('the nodes have met', async () => {
        const { state, members } = await (await fetch(`${url}/v1/cluster`)).json();
        return state === 'ready' && members.filter((member) => member.state === 'alive').length === daemons.length;
      });
    }
  }
  return daemons;
}

export async function until(what, holds, ms = 20_000) {
  for (const end = Date.now() + ms; !await holds(); await sleep(2)) assert.ok(Date.now() < end, `never: ${what}`);
}

/** Blocks the event loop, as a handler does that computes. */
export function compute(ms) {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

/** Returns a list that gets the texts of this process's warnings until the test ends. */
export function warnings(t) {
  const texts = [];
  t.mock.method(process, 'emitWarning', (text) => texts.push(String(text)));
  return texts;
}
