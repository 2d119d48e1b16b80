import { RateLimiterRedis, RateLimiterRes, type RateLimiterStoreAbstract } from 'rate-limiter-flexible';
import { Counters, WINDOW_MAX, type Count, type Counter } from './counters.js';
import type { ClientOptions } from './index.js';

// the package declares this class, but exports only its subclasses
const Store = Object.getPrototypeOf(RateLimiterRedis) as typeof RateLimiterStoreAbstract;
type StoreOptions = Omit<ConstructorParameters<typeof Store>[0], 'storeClient' | 'blockDuration' | 'blockOnConsumed'>;
type Result = Count & { isFirst?: boolean };

/** A limiter for rate-limiter-flexible. Replaces `new RateLimiterRedis({ storeClient, points, duration })`. */
export class RateLimiterSpillgate extends Store {
  readonly #counters: Counters;
  readonly #name: string;

  constructor(options: StoreOptions & ClientOptions) {
    if ((options as { blockDuration?: number }).blockDuration) throw new TypeError('spillgate can\'t block a key: leave out `blockDuration`');
    super({ ...options, storeClient: undefined });
    // the insurance limiter takes over only after an error
    this.#counters = new Counters(options.insuranceLimiter ? { ...options, unavailable: 'error' } : options);
    // limiters in memory need no prefix to count apart
    this.#name = options.keyPrefix ? 'flexible' : `flexible:${String(this.points)}:${String(this.duration)}`;
  }

  override block(): Promise<RateLimiterRes> {
    return Promise.reject(new TypeError('spillgate can\'t block a key'));
  }

  async _upsert(key: string | number, points: number, ms: number, replace: boolean): Promise<Result> {
    const [counter, change] = [this.#counter(key, ms), Math.trunc(points)];
    if (Number.isNaN(change)) throw new TypeError(`the points are ${String(points)}, they must be a number`);
    return this.#counters.decide(counter, Math.max(change, 0), this.#change(counter, change, replace));
  }

  async _get(key: string | number): Promise<Result | null> {
    const counter = this.#counter(key);
    const count = await this.#counters.decide(counter, 0, this.#lessCredit(counter, this.#counters.get(counter)));
    return count.ms > 0 ? { ...count, isFirst: false } : null;
  }

  async _delete(key: string | number): Promise<boolean> {
    const counter = this.#counter(key);
    let existed = false;
    await this.#counters.decide(counter, 0, this.#counters.get(counter).then(({ ms }) => {
      existed = ms > 0;
      return this.#clear(counter);
    }));
    return existed;
  }

  _getRateLimiterRes(_key: string, changed: number, { hits, ms, isFirst = hits === changed }: Result): RateLimiterRes {
    return new RateLimiterRes(Math.max(this.points - hits, 0), ms > WINDOW_MAX / 2 ? -1 : ms, hits, isFirst);
  }

  async #change(counter: Counter, change: number, replace: boolean): Promise<Result> {
    if (replace) await this.#clear(counter);
    if (change > 0) return this.#lessCredit(counter, this.#counters.add(counter, change));
    const before = await this.#counters.get(counter);
    // a window begins only with a point, which is given back with the reward
    const opening = before.ms > 0 ? 0 : 1;
    const { ms } = opening ? await this.#counters.add(counter, opening) : before;
    const reward = opening - change;
    const surplus = reward - await this.#counters.subtract(counter, Math.min(reward, before.hits + opening));
    if (reward >= before.hits + opening) {
      const rewards = { ...credit(counter), window: ms };
      await this.#counters.add(rewards, surplus + 1);
      await this.#counters.subtract(rewards, 1);
    }
    return { ...await this.#lessCredit(counter, this.#counters.get(counter)), isFirst: before.ms === 0 };
  }

  async #lessCredit(counter: Counter, count: Promise<Count>): Promise<Result> {
    const [{ hits, ms }, rewarded] = await Promise.all([count, this.#counters.get(credit(counter))]);
    return rewarded.ms > 0 ? { hits: hits - rewarded.hits, ms, isFirst: false } : { hits, ms };
  }

  async #clear(counter: Counter): Promise<Count> {
    await this.#counters.clear(credit(counter));
    return this.#counters.clear(counter);
  }

  /** A duration of 0 means that points never expire. */
  #counter(key: string | number, ms = this.duration * 1000): Counter {
    return { name: this.#name, key: String(key), limit: this.points, window: ms > 0 ? ms : WINDOW_MAX };
  }
}

/**
 * A count can't be negative. So rewards beyond what was consumed have a counter of their own. It begins when the count
 * falls to 0, so that the next point does not look like the first, and it ends with the window.
 */
function credit(counter: Counter): Counter {
  return { ...counter, name: `${counter.name}:rewards`, limit: undefined };
}
