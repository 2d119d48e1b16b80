import { createHash } from 'node:crypto';
import { isUnavailable } from './errors.js';
import { Client, type Accuracy, type ClientOptions, type Limit } from './index.js';
import { DEFAULT_UNAVAILABLE } from './options.js';
import { INSURED, THROWS } from './transport.js';

// the daemon's bounds
const CAPACITY_MAX = 1e12;
const COST_MAX = 1e9;
export const WINDOW_MAX = 36_500 * 86_400_000;

/** A count that begins with a key's first request, and expires `window` milliseconds later. */
export interface Counter {
  name: string;
  key: string;
  /** The count above which the library denies requests. Undefined if the library does not tell its store. */
  limit: number | undefined;
  window: number;
  /** Has no effect without a `limit`. */
  accuracy?: Accuracy;
}

export interface Count {
  hits: number;
  /** The milliseconds until the count expires. 0 if the key has none. */
  ms: number;
  /** The request is denied although the count is within the limit: other nodes did not give their tokens, or no daemon responds. */
  isUncertain?: boolean;
  /** The daemon has not added the cost of that denied request. */
  isUncounted?: boolean;
  /** The key is banned, and `ms` is the time left. */
  isBanned?: boolean;
}

/**
 * The counters that all stores use. Their methods throw while no daemon responds, except under `local`. `decide` applies `unavailable`.
 * The daemon knows the names of the stores' further counters, so that an operator's commands reach them:
 * see `crates/daemon/src/api/framework_stores.rs`.
 */
export class Counters {
  readonly #client: Client;
  readonly #unavailable: ClientOptions['unavailable'];
  #last: { counter: Counter; rule: Limit } | undefined;

  constructor(options: ClientOptions, isInsured = false) {
    const throwing = { ...options, [THROWS]: true, [INSURED]: isInsured };
    this.#client = new Client(throwing);
    this.#unavailable = isInsured ? 'error' : options.unavailable ?? DEFAULT_UNAVAILABLE;
  }

  get unavailableCount(): number {
    return this.#client.unavailableCount;
  }

  /** Waits for the count of a request that adds `cost`. If no daemon responds, returns one that has the effect of `unavailable`. */
  async decide({ limit, window }: Counter, cost: number, count: Promise<Count>): Promise<Count> {
    try {
      return await count;
    } catch (error) {
      if (this.#unavailable === 'error' || !isUnavailable(error)) throw error;
      if (this.#unavailable !== 'deny') return { hits: cost, ms: cost > 0 ? period(window) : 0 };
      return { hits: above(limit), ms: 1000, isUncertain: true };
    }
  }

  /**
   * Adds to a count, even beyond its limit. The count lacks what other nodes have just added, but the daemon's decision
   * holds for all nodes. So the result is above the limit if and only if the daemon denies the request.
   */
  async add(counter: Counter, cost: number): Promise<Count> {
    let last = Math.min(cost, CAPACITY_MAX + 1);
    for (; last > COST_MAX; last -= COST_MAX) await this.#client.count(this.#rule(counter), counter.key, COST_MAX);
    const { allowed, reason, used, counted, reset_after_ms: ms } = await this.#client.count(this.#rule(counter), counter.key, last);
    const limit = Math.floor(counter.limit ?? 0);
    if (counted === false) return { hits: above(counter.limit), ms: 1000, isUncertain: true, isUncounted: true };
    // a ban by an administrator begins no block
    if (!allowed && reason === 'banned') return { hits: Math.max(used, above(counter.limit)), ms, isUncertain: true };
    if (!(limit >= 1 && limit <= CAPACITY_MAX)) return { hits: used, ms };
    if (allowed) return { hits: Math.min(used, limit), ms };
    return { hits: Math.max(used, limit + 1), ms, isUncertain: used <= limit };
  }

  /** Like `add`, for points that must count even if the daemon can't grant them now, such as a penalty. */
  async charge(counter: Counter, cost: number): Promise<Count> {
    const count = await this.add(counter, cost);
    if (!count.isUncounted) return count;

    await this.#client.charge(this.#rule(counter), counter.key, Math.min(cost, COST_MAX));
    return this.get(counter);
  }

  async get(counter: Counter): Promise<Count> {
    const { used, reset_after_ms, retry_after_ms, reason } = await this.#client.count(this.#rule(counter), counter.key, 0);
    return reason === 'banned' ? { hits: used, ms: Math.max(retry_after_ms ?? 0, 1), isBanned: true } : { hits: used, ms: reset_after_ms };
  }

  /** Bans the key for the length of the window. `clear` lifts the ban. */
  async ban(counter: Counter): Promise<void> {
    await this.#client.ban(this.#rule(counter), counter.key, `${String(period(counter.window))}ms`).catch(this.#throwUnlessLocal);
  }

  /** Lowers a count, but not below zero. Returns by how much. */
  async subtract(counter: Counter, cost: number): Promise<number> {
    let refunded = 0;
    for (let rest = Math.min(cost, CAPACITY_MAX + 1); rest > 0; rest -= COST_MAX) {
      const part = Math.min(rest, COST_MAX);
      const refund = await this.#client.refund(this.#rule(counter), counter.key, part).catch(this.#throwUnlessLocal);
      refunded += refund?.refunded ?? part;
    }
    return refunded;
  }

  async clear(counter: Counter): Promise<Count> {
    await this.#client.reset(this.#rule(counter), counter.key).catch(this.#throwUnlessLocal);
    return { hits: 0, ms: 0 };
  }

  /** Under `local`, the client has made a change in the process, even if no daemon responds. */
  readonly #throwUnlessLocal = (error: unknown): undefined => {
    if (this.#unavailable !== 'local' || !isUnavailable(error)) throw error;
  };

  /** Most stores ask under the same rule each time, so the last one is kept. */
  #rule(counter: Counter): Limit {
    const last = this.#last;
    if (last && hasSameRule(last.counter, counter)) return last.rule;
    return (this.#last = { counter, rule: rule(counter) }).rule;
  }
}

function hasSameRule(a: Counter, b: Counter): boolean {
  return a.name === b.name && a.limit === b.limit && a.window === b.window && a.accuracy === b.accuracy;
}

/** Throws for an accuracy that the daemon would reject at each request. */
export function checkedAccuracy(accuracy: Accuracy | undefined): Accuracy | undefined {
  if ([undefined, 'strict', 'bounded', 'gossip'].includes(accuracy)) return accuracy;
  throw new TypeError(`the accuracy is ${String(accuracy)}, it must be strict, bounded or gossip`);
}

/** The lowest count that the library denies. */
function above(limit: number | undefined): number {
  return Math.min(Math.max(Math.floor(limit ?? Infinity), 0) + 1, Number.MAX_SAFE_INTEGER);
}

/** A window as a period that the daemon accepts. Throws if it is not a number. */
export function period(window: number): number {
  const ms = Math.min(Math.max(Math.ceil(window), 1), WINDOW_MAX);
  if (Number.isNaN(ms)) throw new TypeError(`the window is ${String(window)}, it must be a number`);
  return ms;
}

/**
 * Nodes report a count at once when it has grown by a twentieth of the capacity. So the capacity for an unknown limit is
 * 1, which the nodes don't divide among them.
 */
function rule({ name, limit, window, accuracy }: Counter): Limit {
  const capacity = Number.isNaN(limit) ? CAPACITY_MAX : Math.min(Math.max(Math.floor(limit ?? 1), 1), CAPACITY_MAX);
  const rate = `${String(capacity)}/${String(period(window))}ms`;
  return { name: fitting(name), rate, algorithm: 'expiring-counter', accuracy: limit === undefined ? 'gossip' : accuracy };
}

/** Allows any text as a name. Other characters than the daemon accepts are replaced, and a hash keeps such names apart. */
function fitting(name: string): string {
  if (/^[\w.:-]{1,128}$/.test(name)) return name;
  return `${name.replace(/[^\w.:-]/g, '_').slice(0, 100)}:${createHash('sha256').update(name).digest('hex').slice(0, 16)}`;
}
