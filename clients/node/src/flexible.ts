import { RateLimiterRedis, RateLimiterRes, type RateLimiterStoreAbstract } from 'rate-limiter-flexible';
import { checkedAccuracy, Counters, WINDOW_MAX, type Count, type Counter } from './counters.js';
import { isUnavailable } from './errors.js';
import type { Accuracy, ClientOptions } from './index.js';
import { optionsOf } from './options.js';
import { claim } from './unnamed.js';

type StoreOptions = ConstructorParameters<typeof RateLimiterStoreAbstract>[0];
type Result = Count & { isFirst?: boolean };
type Settle = (outcome: unknown) => void;
interface Hooks {
  _afterConsume(resolve: Settle, reject: Settle, key: string, changed: number, result: Result): void;
}

const LIBRARY_OPTIONS = [
  'points', 'duration', 'keyPrefix', 'execEvenly', 'execEvenlyMinDelayMs', 'blockDuration', 'blockOnConsumed', 'inMemoryBlockOnConsumed',
  'inMemoryBlockDuration', 'insuranceLimiter',
];
/** Matches the options of the library's other stores, which a program may still have. */
const STORE_OPTION = /^(store|reject|useRedis|custom|dbName|table|clear|schema|indexKeyPrefix|disableIndexes)/;

// the package declares this class, but exports only its subclasses
const Store = Object.getPrototypeOf(RateLimiterRedis) as typeof RateLimiterStoreAbstract;

/**
 * A limiter for rate-limiter-flexible. Replaces `new RateLimiterRedis({ storeClient, points, duration })`.
 *
 * The library blocks a key by replacing its count and expiry. That would take two steps, between which requests pass. So
 * a block is a ban. It is on the key's `credit`, which every call reads first, and which is not needed during a block.
 */
export class RateLimiterSpillgate extends Store {
  readonly #counters: Counters;
  readonly #name: string;
  readonly #accuracy: Accuracy | undefined;

  constructor({ accuracy, ...options }: Omit<StoreOptions, 'storeClient'> & ClientOptions & { accuracy?: Accuracy }) {
    super({ ...options, storeClient: undefined });
    this.#accuracy = checkedAccuracy(accuracy);

    const own = clientOptionsIn(options);
    this.#counters = new Counters(own, Boolean(options.insuranceLimiter));
    // limiters in memory need no prefix to count apart
    this.#name = options.keyPrefix ? 'flexible' : `flexible:${String(this.points)}:${String(this.duration)}`;
    if (!options.keyPrefix && !claim(this.#name, own)) {
      const remedy = "Give each its own, like keyPrefix: 'login', or the same one to share the counts";
      throw new TypeError(`two limiters without a keyPrefix have the same points and duration, so they would share their counts. ${remedy}`);
    }
  }

  /** How many calls got no response. */
  get unavailableCount(): number {
    return this.#counters.unavailableCount;
  }

  override penalty(key: string | number, points?: number, options?: object): Promise<RateLimiterRes> {
    return super.penalty(key, points, { ...options, isPenalty: true });
  }

  /**
   * The library blocks at the one request that crosses the limit. When nodes count at the same time, no request may seem
   * to. So here every request beyond the limit does, until the key is blocked.
   */
  _afterConsume(resolve: Settle, reject: Settle, key: string, changed: number, result: Result): void {
    const deny = () => { reject(this._getRateLimiterRes(key, changed, result)); };
    const base = Store.prototype as unknown as Hooks;
    if (result.isUncounted) {
      // the library could block the key in memory
      deny();
    } else if (!(this.blockDuration > 0) || result.isBanned || result.hits <= this.points) {
      base._afterConsume.call(this, resolve, reject, key, changed, result);
    } else if (result.isUncertain) {
      deny();
    } else {
      // the request is above the limit even if the block fails
      const blocked: Settle = (outcome) => { if (outcome instanceof RateLimiterRes) reject(outcome); else deny(); };
      base._afterConsume.call(this, resolve, blocked, key, result.hits, { ...result, isFirst: true });
    }
  }

  async _upsert(key: string | number, points: number, ms: number, replace: boolean, options?: { isPenalty?: boolean }): Promise<Result> {
    const [counter, change] = [this.#counter(key, ms), Math.trunc(points)];
    if (Number.isNaN(change)) throw new TypeError(`the points are ${String(points)}, they must be a number`);
    const count = replace ? this.#replace(counter, change) : this.#change(counter, change, options?.isPenalty);
    return this.#counters.decide(counter, Math.max(change, 0), count);
  }

  async _get(key: string | number): Promise<Result | null> {
    const counter = this.#counter(key);
    const count = await this.#counters.decide(counter, 0, this.#read(counter));
    return count.ms > 0 ? { ...count, isFirst: false } : null;
  }

  async _delete(key: string | number): Promise<boolean> {
    const counter = this.#counter(key);
    let existed = false;
    await this.#counters.decide(counter, 0, this.#read(counter).then(({ ms }) => {
      existed = ms > 0;
      return this.#clear(counter);
    }));
    return existed;
  }

  _getRateLimiterRes(_key: string, changed: number, { hits, ms, isFirst = hits === changed }: Result): RateLimiterRes {
    return new RateLimiterRes(Math.max(this.points - hits, 0), ms > WINDOW_MAX / 2 ? -1 : ms, hits, isFirst);
  }

  async #read(counter: Counter): Promise<Result> {
    const rewarded = await this.#counters.get(credit(counter));
    if (rewarded.isBanned) return this.#blocked(await this.#counters.get(excess(counter)), rewarded.ms);
    return lessCredit(await this.#counters.get(counter), rewarded);
  }

  async #change(counter: Counter, change: number, isPenalty = false): Promise<Result> {
    const rewarded = await this.#counters.get(credit(counter));
    if (rewarded.isBanned) return this.#changeBlocked({ ...counter, window: rewarded.ms }, change);
    if (change <= 0) return this.#reward(counter, -change);
    const added = await (isPenalty ? this.#counters.charge(counter, change) : this.#counters.add(counter, change));
    const count = lessCredit(added, rewarded);
    // after a penalty beyond the limit, the key is denied until its window ends, and no request starts a block
    const exceeds = isPenalty && this.blockDuration > 0 && count.hits > this.points && !count.isUncertain;
    if (exceeds) await this.#block({ ...counter, window: count.ms }, count.hits).catch(() => undefined);
    return count;
  }

  async #reward(counter: Counter, points: number): Promise<Result> {
    const before = await this.#counters.get(counter);
    // a window begins only with a point, which is given back with the reward
    const opening = before.ms > 0 ? 0 : 1;
    const { ms } = opening ? await this.#counters.charge(counter, opening) : before;
    const reward = opening + points;
    const surplus = reward - await this.#counters.subtract(counter, Math.min(reward, before.hits + opening));
    if (reward >= before.hits + opening) {
      const rewards = { ...credit(counter), window: ms };
      await this.#counters.add(rewards, surplus + 1);
      await this.#counters.subtract(rewards, 1);
    }
    return { ...await this.#read(counter), isFirst: before.ms === 0 };
  }

  /** The counter's window is the rest of the block. A reward that brings the count within the limit ends the block. */
  async #changeBlocked(counter: Counter, change: number): Promise<Result> {
    if (change > 0) return this.#blocked(await this.#counters.add(excess(counter), change), counter.window);
    const count = this.#blocked(await this.#counters.get(excess(counter)), counter.window);
    const hits = count.hits + change;
    await (hits > this.points ? this.#counters.subtract(excess(counter), -change) : this.#replace(counter, hits));
    return { ...count, hits };
  }

  async #replace(counter: Counter, hits: number): Promise<Result> {
    try {
      if (hits > this.points) return await this.#block(counter, hits);
    } catch (error) {
      // where the daemon takes no more bans, a count does the same, unless each request would block again
      if (isUnavailable(error) || this.blockDuration > 0) throw error;
    }
    await this.#clear(counter);
    return hits > 0 ? this.#counters.charge(counter, hits) : this.#reward(counter, -hits);
  }

  /** Blocks a key for the counter's window. Its count begins anew afterwards. */
  async #block(counter: Counter, hits: number): Promise<Result> {
    const rewarded = await this.#counters.get(credit(counter));
    if (rewarded.ms > 0 && !rewarded.isBanned) await this.#counters.clear(credit(counter));
    const ends = Date.now() + counter.window;
    await this.#counters.ban({ ...credit(counter), window: counter.window });
    await this.#counters.clear(excess(counter));
    const count = await this.#counters.add(excess(counter), hits - this.#firstDenied);
    // a count that ends sooner stays, and denies the requests that have not seen the ban yet
    const { ms } = await this.#counters.get(counter);
    if (ms > 0 && Date.now() + ms >= ends) await this.#counters.clear(counter);
    return this.#blocked(count, counter.window);
  }

  #blocked({ hits }: Count, ms: number): Result {
    return { hits: this.#firstDenied + hits, ms, isFirst: false, isBanned: true };
  }

  get #firstDenied(): number {
    return Math.floor(this.points) + 1;
  }

  async #clear(counter: Counter): Promise<Count> {
    await this.#counters.clear(credit(counter));
    return this.#counters.clear(counter);
  }

  /** A duration of 0 means that points never expire. */
  #counter(key: string | number, ms = this.duration * 1000): Counter {
    return { name: this.#name, key: String(key), limit: this.points, window: ms > 0 ? ms : WINDOW_MAX, accuracy: this.#accuracy };
  }
}

/** Leaves out the library's options. An error for an unknown one lists them too. */
function clientOptionsIn(options: object): ClientOptions {
  const own = Object.entries(options).filter(([name]) => !LIBRARY_OPTIONS.includes(name) && !STORE_OPTION.test(name));
  return optionsOf(Object.fromEntries(own), 'accuracy', ...LIBRARY_OPTIONS);
}

/**
 * A count can't be negative. So rewards beyond what was consumed have a counter of their own. It begins when the count
 * falls to 0, so that the next point does not look like the first, and it ends with the window.
 */
function credit(counter: Counter): Counter {
  return { ...counter, name: `${counter.name}:rewards`, limit: undefined };
}

function lessCredit(count: Count, rewarded: Count): Result {
  return rewarded.ms > 0 ? { ...count, hits: count.hits - rewarded.hits, isFirst: false } : count;
}

/** The library goes on counting during a block. This counter has the points after the first that was too many. */
function excess(counter: Counter): Counter {
  return { ...counter, name: `${counter.name}:excess`, limit: undefined };
}
