import { createHash } from 'node:crypto';
import http from 'node:http';
import https from 'node:https';
import { isUnavailable, SpillgateError } from './errors.js';
import type { Check, ClientOptions, Decision } from './types.js';

export interface Reply<T> {
  content: T;
  headers: http.IncomingHttpHeaders;
}

interface Sending {
  /** The whole time for the request, in milliseconds. */
  timeout?: number;
  /** Tells the daemon to stop waiting for tokens. Its answer is still read. */
  leave?: AbortSignal;
}

/** The connections to a daemon, and the decisions while it does not answer. */
export class Transport {
  readonly timeout: number;
  readonly unavailable: 'allow' | 'deny' | 'error';
  readonly #url: string;
  readonly #http: typeof http | typeof https;
  readonly #request: http.RequestOptions;

  constructor({ url = 'http://127.0.0.1:8470', token, tls, timeout = 100, unavailable = 'allow' }: ClientOptions) {
    if (!/^(https?:\/\/|unix:\/)./.test(url)) {
      throw new TypeError(`the url is ${url}, it must be like http://host:port, https://host or unix:/path/to/socket`);
    }
    if (!['allow', 'deny', 'error'].includes(unavailable)) {
      throw new TypeError(`unavailable is ${unavailable}, it must be allow, deny or error`);
    }
    if (tls && !url.startsWith('https:')) {
      throw new TypeError(`the url is ${url}, but tls needs one like https://host:port`);
    }
    const socketPath = url.startsWith('unix:') ? url.slice('unix:'.length) : undefined;
    this.#url = socketPath === undefined ? url.replace(/\/$/, '') : 'http://localhost';
    this.#http = this.#url.startsWith('https:') ? https : http;
    this.#request = {
      agent: new this.#http.Agent({ ...tls as https.AgentOptions, keepAlive: true }),
      socketPath,
      headers: { 'content-type': 'application/json', ...(token !== undefined && { authorization: `Bearer ${token.trim().replace(/\s*\n.*/s, '')}` }) },
    };
    this.timeout = timeout;
    this.unavailable = unavailable;
  }

  async send<T>(method: string, path: string, content?: object, { timeout = this.timeout, leave }: Sending = {}): Promise<Reply<T>> {
    let status: number | undefined;
    let text = '';
    try {
      const url = new URL(this.#url);
      // the path is no part of the URL, which would drop a key like `..`
      const options = { ...this.#request, method, path: url.pathname.replace(/\/$/, '') + path, signal: AbortSignal.timeout(timeout) };
      const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
        const request = this.#http.request(url, options, resolve).on('error', reject).end(JSON.stringify(content));
        leave?.addEventListener('abort', () => request.destroyed || request.socket?.end());
      });
      for await (const chunk of response.setEncoding('utf8')) text += chunk as string;
      status = response.statusCode;
      if (status === 200 || status === 204 && method === 'DELETE') {
        return { content: (status === 200 ? JSON.parse(text) : undefined) as T, headers: response.headers };
      }
    } catch (error) {
      throw this.silence(error);
    }
    throw new SpillgateError(`spillgate answered ${String(status)}: ${text}`, status, undefined, /"urn:spillgate:problem:([\w-]+)"/.exec(text)?.[1]);
  }

  silence(cause: unknown): SpillgateError {
    return new SpillgateError(`no answer from spillgate at ${this.#url}: ${String(cause)}`, undefined, cause);
  }

  /** Applies `unavailable` to a check that has failed. Throws the error unless it allows a decision. */
  decide(error: unknown, { limit, key, cost = 1 }: Check): Decision {
    if (this.unavailable === 'error' || !isUnavailable(error)) throw error;
    const allowed = this.unavailable === 'allow';
    const name = typeof limit === 'string' ? limit : limit.name;
    const times = { retry_after_ms: allowed ? 0 : 1000, reset_after_ms: 0, delay_ms: 0 };
    return { allowed, limit: name, key, cost, capacity: 0, remaining: 0, ...times, reason: 'unavailable' };
  }

  close(): void {
    (this.#request.agent as http.Agent).destroy();
  }
}

/** Allows any text as a key. The daemon refuses an empty one or more than 1024 bytes, so a hash replaces these. */
export function body<T extends { key: string }>(content: T): T {
  const bytes = Buffer.from(content.key);
  const fits = bytes.length > 0 && bytes.length <= 1024;
  return { ...content, key: fits ? bytes.toString() : createHash('sha256').update(bytes).digest('hex') };
}
