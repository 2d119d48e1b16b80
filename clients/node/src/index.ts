import { createHash } from 'node:crypto';
import http from 'node:http';
import https from 'node:https';

/** The name of a configured limit, or your own rule. */
export type Limit = string | { name: string; rate: string; burst?: number; algorithm?: string; accuracy?: string };

export interface Options {
  /** How many tokens the request takes; 1 by default. 0 takes none and only shows the state. */
  cost?: number;
  /** How long the request may wait for tokens, in milliseconds; 0 by default. */
  wait_ms?: number;
  priority?: string;
}

export interface Check extends Options {
  limit: Limit;
  key: string;
}

/** The daemon's answer, as docs/http-api.md describes it. */
export interface Decision {
  allowed: boolean;
  limit: string;
  key: string;
  cost: number;
  capacity: number;
  remaining: number;
  /** When to repeat a denied request; null if it can never be granted. */
  retry_after_ms: number | null;
  reset_after_ms: number;
  delay_ms: number;
  /** Why the request was denied. `unavailable`: no daemon answered, and the client decided. */
  reason: string | null;
}

/** The answer to `count`. */
export interface Counted extends Decision {
  /** The key's count after this request. It can exceed `capacity`. */
  used: number;
}

export interface Refund {
  limit: string;
  key: string;
  refunded: number;
  capacity: number;
  remaining: number;
}

export interface ClientOptions {
  /** `http://host:port`, `https://host`, or `unix:/path/to/socket`. */
  url?: string;
  /** The bearer token. Required if the daemon has a `token_file`. Of several lines, the first is sent. */
  token?: string;
  /** For `https://`: the authorities to trust instead of Node's, and a client certificate, as the contents of PEM files. */
  tls?: { ca?: string | Uint8Array; cert?: string | Uint8Array; key?: string | Uint8Array; servername?: string };
  /** How long to wait for an answer, in milliseconds; 100 by default. `wait_ms` is added to this. */
  timeout?: number;
  /** The result of a check if no daemon answers in time: allowed (default), denied, or a SpillgateError. */
  unavailable?: 'allow' | 'deny' | 'error';
}

export class SpillgateError extends Error {
  override name = 'SpillgateError';

  /**
   * `responseStatus` is the status of the daemon's answer, or undefined if there was none. It is not called `status`,
   * because web frameworks would use that for their own response.
   */
  constructor(message: string, readonly responseStatus?: number, cause?: unknown) {
    super(message, { cause });
  }

  /** Whether the daemon is gone, draining or joining. Otherwise it answered with an error that a retry does not change. */
  get unavailable(): boolean {
    return this.responseStatus === undefined || this.responseStatus >= 500;
  }
}

export class Client {
  readonly #url: string;
  readonly #http: typeof http | typeof https;
  readonly #request: http.RequestOptions;
  readonly #timeout: number;
  readonly #unavailable: 'allow' | 'deny' | 'error';

  constructor({ url = 'http://127.0.0.1:8470', token, tls, timeout = 100, unavailable = 'allow' }: ClientOptions = {}) {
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
      method: 'POST',
      agent: new this.#http.Agent({ ...tls as https.AgentOptions, keepAlive: true }),
      socketPath,
      headers: { 'content-type': 'application/json', ...(token !== undefined && { authorization: `Bearer ${token.trim().replace(/\s*\n.*/s, '')}` }) },
    };
    this.#timeout = timeout;
    this.#unavailable = unavailable;
  }

  /** Checks whether a request is allowed, and takes its tokens if it is. */
  async check(limit: Limit, key: string, options: Options = {}): Promise<Decision> {
    const check = { ...options, limit, key };
    return this.#post<Decision>('/v1/check', body(check), options.wait_ms).catch((error: unknown) => this.#decide(error, check));
  }

  /** Sends several checks in one request. With mode `all`, either all are granted or none. */
  async checks(checks: Check[], mode: 'each' | 'all' = 'each'): Promise<{ allowed: boolean; results: Decision[] }> {
    const wait = Math.max(0, ...checks.map((check) => check.wait_ms ?? 0));
    return this.#post<{ allowed: boolean; results: Decision[] }>('/v1/checks', { checks: checks.map(body), mode }, wait)
      .catch((error: unknown) => {
        const results = checks.map((check) => this.#decide(error, check));
        return { allowed: results.every((result) => result.allowed), results };
      });
  }

  /** Checks a request, and counts its cost even if it is denied. A cost of 0 only reads the count. */
  async count(limit: Limit, key: string, cost = 1): Promise<Counted> {
    const check = { limit, key, cost };
    return this.#post<Counted>('/v1/count', body(check)).catch((error: unknown) => ({ ...this.#decide(error, check), used: 0 }));
  }

  /** Takes a cost that is known only after the request. Takes all of it, even below zero. */
  async charge(limit: Limit, key: string, cost: number): Promise<Decision> {
    return this.#post('/v1/charge', body({ limit, key, cost }));
  }

  /** Gives tokens back. */
  async refund(limit: Limit, key: string, cost = 1): Promise<Refund> {
    return this.#post('/v1/refund', body({ limit, key, cost }));
  }

  /** Gives a key its whole capacity back. */
  async reset(limit: Limit, key: string): Promise<Refund> {
    return this.#post('/v1/reset', body({ limit, key }));
  }

  /** Closes the idle connections; the client can still be used. */
  close(): void {
    (this.#request.agent as http.Agent).destroy();
  }

  #decide(error: unknown, { limit, key, cost = 1 }: Check): Decision {
    if (this.#unavailable === 'error' || !(error instanceof SpillgateError && error.unavailable)) throw error;
    const allowed = this.#unavailable === 'allow';
    const name = typeof limit === 'string' ? limit : limit.name;
    const times = { retry_after_ms: allowed ? 0 : 1000, reset_after_ms: 0, delay_ms: 0 };
    return { allowed, limit: name, key, cost, capacity: 0, remaining: 0, ...times, reason: 'unavailable' };
  }

  async #post<T>(path: string, content: object, wait = 0): Promise<T> {
    let status: number | undefined;
    let text = '';
    try {
      const signal = AbortSignal.timeout(this.#timeout + wait);
      const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
        this.#http.request(this.#url + path, { ...this.#request, signal }, resolve).on('error', reject).end(JSON.stringify(content));
      });
      for await (const chunk of response.setEncoding('utf8')) text += chunk as string;
      status = response.statusCode;
      if (status === 200) return JSON.parse(text) as T;
    } catch (error) {
      throw new SpillgateError(`no answer from spillgate at ${this.#url}: ${String(error)}`, undefined, error);
    }
    throw new SpillgateError(`spillgate answered ${String(status)}: ${text}`, status);
  }
}

/** Allows any text as a key. The daemon refuses an empty one or more than 1024 bytes, so a hash replaces these. */
function body<T extends { key: string }>(content: T): T {
  const bytes = Buffer.from(content.key);
  const fits = bytes.length > 0 && bytes.length <= 1024;
  return { ...content, key: fits ? bytes.toString() : createHash('sha256').update(bytes).digest('hex') };
}
