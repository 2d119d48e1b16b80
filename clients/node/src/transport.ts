import { createHash } from 'node:crypto';
import { Endpoint } from './endpoint.js';
import { isUnavailable, SpillgateError } from './errors.js';
import { Outages } from './outages.js';
import { Pool, type Lane } from './pool.js';
import type { Check, ClientOptions, Decision, Key } from './types.js';
import { headers, type Response } from './wire.js';

export interface Reply<T> {
  content: T;
  headers: Record<string, string>;
}

interface Waiting<T> {
  /** Tells the daemon to stop waiting for tokens, and fails the request. */
  signal?: AbortSignal;
  /** Gets a reply that comes after the request has failed. */
  late?: (reply: Reply<T>) => void;
  lane?: Lane;
}

/** The requests to a daemon, and the decisions while it does not answer. */
export class Transport {
  readonly unavailable: 'allow' | 'deny' | 'error';
  readonly outages: Outages;
  readonly #endpoint: Endpoint;
  readonly #pool: Pool;

  constructor(options: ClientOptions) {
    const { unavailable = 'allow', onUnavailable } = options;
    this.#endpoint = new Endpoint(options);
    if (!['allow', 'deny', 'error'].includes(unavailable)) {
      throw new TypeError(`unavailable is ${unavailable}, it must be allow, deny or error`);
    }
    // A timeout from an environment variable is text.
    const timeout: unknown = options.timeout ?? 100;
    const ms = Number(timeout);
    if (!(ms >= 0)) throw new TypeError(`the timeout is ${String(timeout)}, it must be a number of milliseconds`);
    this.#pool = new Pool(this.#endpoint, ms);
    this.unavailable = unavailable;
    this.outages = new Outages(onUnavailable);
  }

  /** Sends a request that the daemon answers at once, together with others. */
  post<T>(path: string, content: object, idempotencyKey?: string): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#pool.send({
        text: this.#endpoint.request('POST', path, content, idempotencyKey),
        answer: (response) => { this.#read('POST', path, response, resolve as (content: unknown) => void, reject); },
        fail: (cause) => { reject(this.#silence(cause)); },
      });
    });
  }

  /** Sends a request that may take `wait` milliseconds longer than the timeout. It holds up no other. */
  send<T>(method: string, path: string, content: object | undefined, wait: number, { signal, late, lane }: Waiting<T> = {}): Promise<Reply<T>> {
    return new Promise((resolve, reject) => {
      let deliver: Waiting<T>['late'] = resolve;
      this.#pool.sendHeld({
        text: this.#endpoint.request(method, path, content),
        wait,
        signal,
        lane,
        awaitsLate: late !== undefined,
        answer: (response) => {
          this.#read(method, path, response, (read) => deliver?.({ content: read as T, headers: headers(response) }), reject);
        },
        fail: (cause) => {
          deliver = late;
          reject(this.#silence(cause));
        },
      });
    });
  }

  /** Records a call that has failed for want of an answer. */
  record(error: unknown): void {
    if (isUnavailable(error)) this.outages.record(error as SpillgateError);
  }

  /** Applies `unavailable` to a check that has failed. Throws the error unless it allows a decision. */
  decide(error: unknown, { limit, key, cost = 1 }: Check): Decision {
    if (this.unavailable === 'error' || !isUnavailable(error)) throw error;
    const allowed = this.unavailable === 'allow';
    const name = typeof limit === 'string' ? limit : limit.name;
    const times = { retry_after_ms: allowed ? 0 : 1000, reset_after_ms: 0, delay_ms: 0 };
    return { allowed, limit: name, key: String(key), cost, capacity: 0, remaining: 0, ...times, reason: 'unavailable' };
  }

  close(): void {
    this.#pool.close();
  }

  #read(method: string, path: string, { status, body }: Response, resolve: (content: unknown) => void, reject: (error: Error) => void): void {
    if (status === 204 && method === 'DELETE') {
      resolve(undefined);
    } else if (status !== 200) {
      const problem = /"urn:spillgate:problem:([\w-]+)"/.exec(body)?.[1];
      reject(new SpillgateError(`spillgate answered ${String(status)}: ${body}`, status, undefined, problem));
    } else {
      const content = parse(body);
      if (content && (typeof content.allowed === 'boolean' || !DECIDING.has(path))) resolve(content);
      else reject(this.#silence(new Error(`the response to ${path} is not spillgate's, it begins with ${JSON.stringify(body.slice(0, 40))}`)));
    }
  }

  #silence(cause: unknown): SpillgateError {
    // A host with several addresses fails with an error for each.
    const text = cause instanceof AggregateError ? cause.errors.join(', ') : String(cause);
    return new SpillgateError(`no answer from spillgate at ${this.#endpoint.name}: ${text}`, undefined, cause);
  }
}

/** The paths whose responses are decisions. */
const DECIDING = new Set(['/v1/check', '/v1/checks', '/v1/count', '/v1/leases']);

/** Returns the JSON object in a text, if there is one. */
function parse(text: string): { allowed?: unknown } | undefined {
  try {
    const content: unknown = JSON.parse(text);
    return typeof content === 'object' && content !== null ? content : undefined;
  } catch {
    return undefined;
  }
}

/** Matches most keys that the daemon accepts as they are. */
const PLAIN_KEY = /^[^\ud800-\udfff]{1,341}$/;

/** Allows any text or number as a key. The daemon refuses an empty one or more than 1024 bytes, so a hash replaces these. */
export function keyText(key: unknown): string {
  if (typeof key === 'string' && PLAIN_KEY.test(key)) return key;
  if (typeof key === 'number' || typeof key === 'bigint') return keyText(String(key));
  let bytes: Buffer;
  try {
    bytes = Buffer.from(key as string);
  } catch {
    throw new TypeError(`the key is ${key === null ? 'null' : `of the type ${typeof key}`}, it must be text or a number`);
  }
  return bytes.length > 0 && bytes.length <= 1024 ? bytes.toString() : createHash('sha256').update(bytes).digest('hex');
}

/** The content of a request, with a key that the daemon accepts. */
export function body<T extends { key: Key }>(content: T): T {
  const key = keyText(content.key);
  return key === content.key ? content : { ...content, key };
}
