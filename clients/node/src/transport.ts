import type { Request } from './connection.js';
import { merged, rest, withShorterWaits, type Decided } from './cut-short.js';
import { idempotency } from './endpoint.js';
import { causeText, isUnavailable, SpillgateError } from './errors.js';
import { body, keyText, prefixed, prefixText, removePrefix, withoutKey, withPrefix } from './keys.js';
import { Local } from './local.js';
import { isUntaken, Nodes, type Call, type Node } from './nodes.js';
import { checked, DEFAULT_UNAVAILABLE, endpoints } from './options.js';
import { Outages } from './outages.js';
import { Places } from './places.js';
import type { Lane } from './pool.js';
import type { Check, ClientOptions, Decision, Key, Unavailable } from './types.js';
import { headers, type Response } from './wire.js';

export interface Reply<T> {
  content: T;
  headers: Record<string, string>;
  /** The node that has responded. */
  node?: Node;
}

interface Waiting<T> {
  /** Tells the daemon to stop waiting for tokens, and fails the request. */
  signal?: AbortSignal;
  /** Gets a reply that comes after the request has failed. */
  late?: (reply: Reply<T>) => void;
  lane?: Lane;
  isWatched?: boolean;
  idempotencyKey?: string;
  preferred?: Node;
  /** The nodes that may get the request. The default is all. */
  among?: Node[];
}

/** Where requests go, and the text before their keys. */
interface Route {
  nodes: Nodes;
  prefix: string;
}

/** During a test, all clients take this route. Their own prefix follows its prefix. */
export const testing: { route?: Route } = {};

/** An option of the stores. Their checks throw under `allow` and `deny` too, because one decision can take several calls. */
export const THROWS = Symbol('throws');
/** An option of a store whose library takes over after an error. `unavailable` then only permits provisional decisions. */
export const INSURED = Symbol('insured');

/** A request before it is addressed to a node. */
interface Message {
  method: string;
  path: string;
  content: object | undefined;
  prefix: string;
  query?: string;
  /** The response of a node that has rejected the token, and was skipped. */
  skipped?: Response;
}

/** The requests to the nodes, and the decisions while none responds. */
export class Transport {
  readonly unavailable: Unavailable;
  readonly local: Local | undefined;
  /** The leases that are held, or whose end is under way. */
  readonly leases = new Set<{ end(): Promise<void> }>();
  readonly outages: Outages;
  readonly #acceptsProvisional: boolean;
  readonly #own: Route;
  readonly #places = new Places();

  constructor(options: ClientOptions & { [THROWS]?: true; [INSURED]?: boolean }) {
    const unavailable = options.unavailable ?? DEFAULT_UNAVAILABLE;
    if (!['allow', 'deny', 'error', 'local'].includes(unavailable)) {
      throw new TypeError(`unavailable is ${unavailable}, it must be allow, deny, error or local`);
    }
    // A timeout from an environment variable is text.
    const timeout: unknown = options.timeout ?? 100;
    const ms = Number(timeout);
    if (!(ms >= 0)) throw new TypeError(`the timeout is ${String(timeout)}, it must be a number of milliseconds`);

    const choice = options[INSURED] ? 'error' : unavailable;
    this.local = choice === 'local' ? new Local() : undefined;
    this.unavailable = options[THROWS] && !this.local ? 'error' : choice;
    this.#acceptsProvisional = unavailable === 'local' || unavailable === 'allow';
    this.outages = new Outages(choice, options.onUnavailable);
    this.#own = { nodes: new Nodes(endpoints(options), ms, this.outages), prefix: prefixText(options.prefix ?? '') };
  }

  get hasSeveralNodes(): boolean {
    return this.#route.nodes.areSeveral;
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
      const { nodes, prefix } = this.#route;
      const message: Message = { method: 'POST', path, content, prefix };
      const called = performance.now();
      const isCheck = DECIDING.has(path);
      const more = isCheck ? 'spillgate-hold: never\r\n' : idempotency(prefix, idempotencyKey);

      const sender = (sent: Message): Call['send'] => (node, receive, fail) => {
        const repeat = (response: Response) => {
          if (response.status === 409) this.#repeat(node, sent, called, { receive, fail });
          else receive(response);
        };
        node.pool.send({ text: text(node, sent, more), receive: isCheck ? repeat : receive, fail });
      };

      nodes.send({
        send: sender(message),
        sendProvisional: this.#provisionalSender(message, called, sender),
        receive: (node, response) => { this.#read(node, message, response, resolve as (content: unknown) => void, reject); },
        fail: (node, cause, isUnsent) => { reject(silence(node, message, cause, isUnsent)); },
        skip: (response) => { message.skipped = response; },
      });
    });
  }

  /** Sends a check again, and lets the daemon hold it. The wait counts from the time at which it was `called`. */
  #repeat(node: Node, message: Message, called: number, caller: Pick<Request, 'receive' | 'fail'>): void {
    const keys = checksOf(message).map(({ key }) => key).join();
    this.#places.run(keys, () => new Promise<void>((done) => {
      node.pool.sendHeld({
        text: text(node, message, `spillgate-hold: waited=${(performance.now() - called).toFixed()}\r\n`),
        wait: 0,
        receive: (response) => {
          done();
          caller.receive(response);
        },
        fail: (cause, isUnsent) => {
          done();
          caller.fail(cause, isUnsent);
        },
      });
    })).catch(caller.fail);
  }

  /** Sends a request that may take `wait` milliseconds longer than the timeout. It holds up no other. */
  send<T>(method: string, path: string, content: object | undefined, wait: number, waiting: Waiting<T> = {}): Promise<Reply<T>> {
    return new Promise((resolve, reject) => {
      const { signal, late, lane, isWatched, idempotencyKey, preferred, among } = waiting;
      const { nodes, prefix } = this.#route;
      const message: Message = { method, path, content, prefix };
      const more = idempotency(prefix, idempotencyKey);
      let deliver: Waiting<T>['late'] = resolve;
      const sender = (sent: Message): Call['send'] => (node, receive, fail) => {
        node.pool.sendHeld({ text: text(node, sent, more), wait, isWatched, signal, lane, awaitsLate: late !== undefined, receive, fail });
      };

      nodes.send({
        preferred,
        signal,
        send: sender(message),
        // what is left of a check whose node has stopped has its denial already
        sendProvisional: among ? undefined : this.#provisionalSender(message, performance.now(), sender),
        receive: (node, response) => {
          this.#read(node, message, response, (read) => deliver?.({ content: read as T, headers: headers(response), node }), reject);
        },
        fail: (node, cause, isUnsent) => {
          deliver = late;
          reject(silence(node, message, cause, isUnsent));
        },
        skip: (response) => { message.skipped = response; },
      }, among);
    });
  }

  /** Like `send`, for a request that may wait for tokens. If its node stops meanwhile, the request goes on at another. */
  async sendWaiting<T extends Decided>(path: string, content: object, wait: number, waiting: Waiting<T> = {}): Promise<Reply<T>> {
    const called = performance.now();
    let reply = await this.send('POST', path, content, wait, { ...waiting, isWatched: true });
    while (reply.node && this.hasSeveralNodes) {
      const waited = performance.now() - called;
      const left = rest(content, reply.content, waited);
      if (!left) break;

      const among = this.#route.nodes.leave(reply.node);
      try {
        const later = await this.send('POST', path, left, Math.max(wait - waited, 0), { ...waiting, isWatched: true, among });
        reply = { ...later, content: merged(reply.content, later.content) as T };
      } catch {
        // The denial stands, because an outage would start all queued work at once.
        waiting.signal?.throwIfAborted();
        break;
      }
    }
    return reply;
  }

  /** Records a call that got no response. */
  record(error: unknown): void {
    if (isUnavailable(error)) this.outages.record(error as SpillgateError);
  }

  /** Applies `unavailable` to a check that has failed. Throws the error unless it allows a decision. The caller adds the verdict of `local`. */
  decide(error: unknown, check: Check): Decision {
    if (this.unavailable === 'error' || !isUnavailable(error)) throw error;
    // A node would reject an unknown field, but only one that JSON keeps.
    checked(JSON.parse(JSON.stringify(body(check))) as object, ...FIELDS);

    const { limit, key } = check;
    const allowed = this.unavailable !== 'deny';
    const name = typeof limit === 'string' ? limit : limit.name;
    const times = { retry_after_ms: allowed ? 0 : 1000, reset_after_ms: 0, delay_ms: 0 };
    return { allowed, limit: name, key: String(key), cost: check.cost ?? 1, capacity: 0, remaining: 0, ...times, reason: 'unavailable' };
  }

  close(): void {
    this.#own.nodes.close();
  }

  /** Returns what sends a check to a node without a share, with the rest of its wait. Undefined unless the caller accepts that. */
  #provisionalSender(message: Message, called: number, sender: (sent: Message) => Call['send']): Call['send'] | undefined {
    if (!this.#acceptsProvisional || !CHECKS.has(message.path)) return undefined;

    return (node, receive, fail) => {
      const content = withShorterWaits(message.content ?? {}, performance.now() - called);
      sender({ ...message, content, query: '?gateway' })(node, receive, fail);
    };
  }

  #read(node: Node, message: Message, response: Response, resolve: (content: unknown) => void, reject: (error: Error) => void): void {
    const { method, path, prefix } = message;
    const { status, body } = response;
    if (status !== 200) {
      if (status === 204 && method === 'DELETE') resolve(undefined);
      else reject(rejection(message, status >= 500 ? message.skipped ?? response : response));
      return;
    }

    const content = parse(body);
    const isDecision = DECIDING.has(path);
    if (!content || (isDecision && typeof content.allowed !== 'boolean')) {
      reject(new SpillgateError(`the response from ${node.endpoint.name} is not spillgate's; the url must name a node's HTTP address`, status));
      return;
    }

    if (prefix) removePrefix(prefix, content);
    resolve(content);
    if (isDecision) this.#observe(message, content as Decision, response);
    else if (path === '/v1/charge') this.local?.observeCharge(message.content as Check, content as Decision, response.head);
  }

  #observe(message: Message, content: Decision & { results?: Decision[] }, { head }: Response): void {
    this.outages.decided();
    if (!this.local) return;

    if (message.path === '/v1/leases') this.local.observeLease(message.content as Check, content, head);
    else for (const [i, check] of checksOf(message).entries()) this.local.observe(check, content.results?.[i] ?? content, head);
  }
}

function text({ endpoint }: Node, { method, path, query = '', content, prefix }: Message, headers: string): string {
  return endpoint.request(method, path + query, content && prefix ? withPrefix(prefix, content) : content, headers);
}

function checksOf({ content }: Message): Check[] {
  return (content as { checks?: Check[] }).checks ?? [content as Check];
}

function rejection({ path }: Message, response: Response): SpillgateError {
  const { status, body } = response;
  const problem = /"urn:spillgate:problem:([\w-]+)"/.exec(body)?.[1];
  const error = new SpillgateError(`spillgate answered ${String(status)}: ${withoutKey(body, path)}`, status, undefined, problem);
  error.isUntaken = isUntaken(response);
  return error;
}

/** The error of a request without a response. A rejected token comes first, so that `unavailable` never hides it. */
function silence({ endpoint }: Node, message: Message, cause: unknown, isUnsent: boolean): SpillgateError {
  if (message.skipped) return rejection(message, message.skipped);

  const error = new SpillgateError(`no answer from spillgate at ${endpoint.name}: ${causeText(cause)}`, undefined, cause);
  error.isUntaken = isUnsent;
  return error;
}

/** The fields of a check or a lease. */
const FIELDS = ['limit', 'key', 'cost', 'wait_ms', 'priority', 'plan', 'ttl_ms', 'holder', 'on_expiry'];

const CHECKS = new Set(['/v1/check', '/v1/checks', '/v1/count']);
/** The paths whose responses are decisions. */
const DECIDING = new Set([...CHECKS, '/v1/leases']);

/** Returns the JSON object in a text, if there is one. */
function parse(json: string): { allowed?: unknown; key?: string } | undefined {
  try {
    const content: unknown = JSON.parse(json);
    return typeof content === 'object' && content !== null ? content : undefined;
  } catch {
    return undefined;
  }
}
