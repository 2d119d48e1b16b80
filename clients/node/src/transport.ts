import { Endpoint, idempotency } from './endpoint.js';
import { isUnavailable, SpillgateError } from './errors.js';
import { keyText, prefixed, prefixText, removePrefix, withPrefix } from './keys.js';
import { Outages } from './outages.js';
import { Places } from './places.js';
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
  idempotencyKey?: string;
}

/** Where requests go, and the text before their keys. */
interface Route {
  endpoint: Endpoint;
  pool: Pool;
  prefix: string;
}

/** During a test, all clients take this route. Their own prefix follows its prefix. */
export const testing: { route?: Route } = {};

/** The requests to a daemon, and the decisions while it does not respond. */
export class Transport {
  readonly unavailable: 'allow' | 'deny' | 'error';
  readonly outages: Outages;
  readonly #own: Route;
  readonly #places = new Places();

  constructor(options: ClientOptions) {
    const { unavailable = 'allow', onUnavailable } = options;
    const endpoint = new Endpoint(options);
    if (!['allow', 'deny', 'error'].includes(unavailable)) {
      throw new TypeError(`unavailable is ${unavailable}, it must be allow, deny or error`);
    }
    // A timeout from an environment variable is text.
    const timeout: unknown = options.timeout ?? 100;
    const ms = Number(timeout);
    if (!(ms >= 0)) throw new TypeError(`the timeout is ${String(timeout)}, it must be a number of milliseconds`);
    this.#own = { endpoint, pool: new Pool(endpoint, ms), prefix: prefixText(options.prefix ?? '') };
    this.unavailable = unavailable;
    this.outages = new Outages(onUnavailable);
  }

  get #route(): Route {
    return testing.route ? { ...testing.route, prefix: testing.route.prefix + this.#own.prefix } : this.#own;
  }

  /** A key as a part of a path. */
  segment(key: Key): string {
    return encodeURIComponent(prefixed(this.#route.prefix, keyText(key)));
  }

  /** Sends a request together with others. A check that must wait for peers is repeated alone, so that it delays no other key. */
  post<T>(path: string, content: object, idempotencyKey?: string): Promise<T> {
    return new Promise((resolve, reject) => {
      const route = this.#route;
      const called = performance.now();
      const isCheck = DECIDING.has(path);
      const receive = (response: Response) => { this.#read(route, 'POST', path, response, resolve as (content: unknown) => void, reject); };
      const fail = (cause: unknown) => { reject(this.#silence(cause)); };

      route.pool.send({
        text: text(route, 'POST', path, content, isCheck ? 'spillgate-hold: never\r\n' : idempotency(route.prefix, idempotencyKey)),
        receive: (response) => {
          if (isCheck && response.status === 409) this.#repeat(route, path, content, called).then(receive, fail);
          else receive(response);
        },
        fail,
      });
    });
  }

  /** Sends a check again, and lets the daemon hold it. The wait counts from the time at which it was `called`. */
  #repeat(route: Route, path: string, content: { key?: Key; checks?: Check[] }, called: number): Promise<Response> {
    const keys = (content.checks ?? [content]).map(({ key }) => key).join();
    return this.#places.run(keys, () => new Promise((receive, fail) => {
      const hold = `spillgate-hold: waited=${(performance.now() - called).toFixed()}\r\n`;
      route.pool.sendHeld({ text: text(route, 'POST', path, content, hold), wait: 0, receive, fail });
    }));
  }

  /** Sends a request that may take `wait` milliseconds longer than the timeout. It holds up no other. */
  send<T>(method: string, path: string, content: object | undefined, wait: number, { signal, late, lane, idempotencyKey }: Waiting<T> = {}): Promise<Reply<T>> {
    return new Promise((resolve, reject) => {
      let deliver: Waiting<T>['late'] = resolve;
      const route = this.#route;
      route.pool.sendHeld({
        text: text(route, method, path, content, idempotency(route.prefix, idempotencyKey)),
        wait,
        signal,
        lane,
        awaitsLate: late !== undefined,
        receive: (response) => {
          this.#read(route, method, path, response, (read) => deliver?.({ content: read as T, headers: headers(response) }), reject);
        },
        fail: (cause) => {
          deliver = late;
          reject(this.#silence(cause));
        },
      });
    });
  }

  /** Records a call that got no response. */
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
    this.#own.pool.close();
  }

  #read({ prefix }: Route, method: string, path: string, { status, body }: Response, resolve: (content: unknown) => void, reject: (error: Error) => void): void {
    if (status === 204 && method === 'DELETE') {
      resolve(undefined);
    } else if (status !== 200) {
      const problem = /"urn:spillgate:problem:([\w-]+)"/.exec(body)?.[1];
      reject(new SpillgateError(`spillgate answered ${String(status)}: ${body}`, status, undefined, problem));
    } else {
      const content = parse(body);
      if (content && prefix) removePrefix(prefix, content);
      if (content && (typeof content.allowed === 'boolean' || !DECIDING.has(path))) resolve(content);
      else reject(this.#silence(new Error(`the response to ${path} is not spillgate's, it begins with ${JSON.stringify(body.slice(0, 40))}`)));
    }
  }

  #silence(cause: unknown): SpillgateError {
    // A host with several addresses fails with an error for each.
    const reason = cause instanceof AggregateError ? cause.errors.join(', ') : String(cause);
    return new SpillgateError(`no answer from spillgate at ${this.#route.endpoint.name}: ${reason}`, undefined, cause);
  }
}

function text({ endpoint, prefix }: Route, method: string, path: string, content: object | undefined, headers: string): string {
  return endpoint.request(method, path, content && prefix ? withPrefix(prefix, content) : content, headers);
}

/** The paths whose responses are decisions. */
const DECIDING = new Set(['/v1/check', '/v1/checks', '/v1/count', '/v1/leases']);

/** Returns the JSON object in a text, if there is one. */
function parse(json: string): { allowed?: unknown; key?: string } | undefined {
  try {
    const content: unknown = JSON.parse(json);
    return typeof content === 'object' && content !== null ? content : undefined;
  } catch {
    return undefined;
  }
}
