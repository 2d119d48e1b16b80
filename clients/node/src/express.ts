import type { ClientRateLimitInfo, Options, Store } from 'express-rate-limit';
import { Counters, period, type Count, type Counter } from './counters.js';
import { isUnavailable } from './errors.js';
import type { ClientOptions } from './index.js';

export { holdLease } from './express-lease.js';

/** A store for express-rate-limit: `rateLimit({ windowMs: 60_000, limit: 100, store: new SpillgateStore() })`. */
export class SpillgateStore implements Store {
  /** Tells the library which limiters count together: those with the same prefix, name, limit and window. */
  prefix: string;
  /** The limit's name in spillgate. */
  #name: string;
  readonly #counters: Counters;
  #limit: number | undefined;
  #window = NaN;

  constructor({ name = 'express', ...options }: ClientOptions & { name?: string } = {}) {
    this.#name = name;
    this.prefix = (options.prefix ?? '') + name;
    this.#counters = new Counters(options);
  }

  /** How many calls got no response. */
  get unavailableCount(): number {
    return this.#counters.unavailableCount;
  }

  init({ limit, windowMs }: { limit: Options['limit'] | string; windowMs: number }): void {
    // a limit from an environment variable is text, which the library compares as a number
    this.#limit = typeof limit === 'function' ? undefined : Number(limit);
    this.#window = period(windowMs);
    const terms = `:${String(this.#limit ?? 'function')}:${String(windowMs)}`;
    this.#name += terms;
    this.prefix += terms;
  }

  async increment(key: string): Promise<ClientRateLimitInfo> {
    const counter = this.#counter(key);
    return info(await this.#counters.decide(counter, 1, this.#counters.add(counter, 1)));
  }

  async get(key: string): Promise<ClientRateLimitInfo | undefined> {
    const counter = this.#counter(key);
    const count = await this.#counters.decide(counter, 0, this.#counters.get(counter));
    return count.ms > 0 ? info(count) : undefined;
  }

  /** Never rejects. The library calls it after the response, and before version 8.6 an error would end the process. */
  async decrement(key: string): Promise<void> {
    try {
      await this.#counters.subtract(this.#counter(key), 1);
    } catch (error) {
      if (!isUnavailable(error)) process.emitWarning(error as Error);
    }
  }

  async resetKey(key: string): Promise<void> {
    const counter = this.#counter(key);
    await this.#counters.decide(counter, 0, this.#counters.clear(counter));
  }

  /** A key generator can return anything, such as a number or a header that is missing. */
  #counter(key: unknown): Counter {
    return { name: this.#name, key: String(key), limit: this.#limit, window: this.#window };
  }
}

function info({ hits, ms }: Count): ClientRateLimitInfo {
  return { totalHits: hits, resetTime: new Date(Date.now() + ms) };
}
