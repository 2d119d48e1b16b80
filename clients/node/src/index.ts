import { setTimeout as sleep } from 'node:timers/promises';
import { isUnavailable, SpillgateError } from './errors.js';
import { body, idempotencyText, keyText } from './keys.js';
import { take, type Lease } from './lease.js';
import { checked, optionsOf } from './options.js';
import { waitForSettlements } from './settlement.js';
import { turn } from './timers.js';
import { Transport } from './transport.js';
import type {
  Address, Ban, BatchOptions, ChangeOptions, Check, CheckOptions, ClientOptions, Counted, Customer, CustomerChanges, Decision, Key, KeySettings,
  KeysSet, LeaseOptions, Limit, NewUsage, Options, Refund, SettingChanges, Settings, Usage, UsageQuery, UsageRaised, UsageRow, Warning,
} from './types.js';

export { addressKey } from './address.js';
export { LeaseLost, Refused, SpillgateError } from './errors.js';
export type { Lease } from './lease.js';
export type * from './types.js';

/** How much longer than a check the management of keys and bans may take, in milliseconds. It can wait for a disk, and 2 s for a new period. */
const MANAGEMENT_WAIT = 10_000;

/** The most rows that the daemon puts on a page. */
const USAGE_PAGE = 10_000;

/** For how many milliseconds a pending page of usage is requested again, and how often. */
const FINAL_WITHIN = 5000;
const ASK_EVERY = 200;

interface UsagePage {
  usage: UsageRow[];
  next: string | null;
  unnamed_keys: number;
  forgotten_tokens: number;
  pending: boolean;
}

type Work<T> = (lease: Lease) => T | Promise<T>;

export class Client {
  readonly #transport: Transport;

  constructor(options: ClientOptions | Address = {}) {
    this.#transport = new Transport(optionsOf(options));
  }

  /** How many calls got no response. Calls that manage keys and bans are not counted. */
  get unavailableCount(): number {
    return this.#transport.outages.count;
  }

  /** Checks whether a request is allowed, and takes its tokens if it is. */
  async check(limit: Limit, key: Key, options: CheckOptions = {}): Promise<Decision> {
    const check = { ...options, limit, key };
    if (check.idempotency_key !== undefined) check.idempotency_key = idempotencyText(check.idempotency_key);

    return this.#post<Decision>('/v1/check', body(check), options.wait_ms, (error) => {
      const { idempotency_key, ...asked } = check;
      return { ...this.#transport.decide(error, asked), ...this.#transport.local?.decideBatch([asked], 'each', idempotency_key)[0] };
    });
  }

  /** Sends several checks in one request. With mode `all`, either all are granted or none. */
  async checks(checks: Check[], mode: 'each' | 'all' = 'each', options?: BatchOptions): Promise<{ allowed: boolean; results: Decision[] }> {
    const idempotency_key = options && idempotencyText(checked(options, 'idempotency_key').idempotency_key);
    const wait = Math.max(0, ...checks.map((check) => check.wait_ms ?? 0));
    return this.#post('/v1/checks', { checks: checks.map(body), mode, idempotency_key }, wait, (error) => {
      const defaults = checks.map((check) => this.#transport.decide(error, check));
      const verdicts = this.#transport.local?.decideBatch(checks, mode, idempotency_key);
      const results = defaults.map((decision, i) => ({ ...decision, ...verdicts?.[i] }));
      return { allowed: results.every((result) => result.allowed), results };
    });
  }

  /** Checks a request, and counts its cost even if it is denied. A cost of 0 only reads the count. */
  async count(limit: Limit, key: Key, cost = 1, options?: Pick<Options, 'plan'>): Promise<Counted> {
    const check = { limit, key, cost, plan: planOf(options) };
    return this.#post<Counted>('/v1/count', body(check), 0, (error) => (
      { ...this.#transport.decide(error, check), used: 0, ...this.#transport.local?.decide(check, true) }
    ));
  }

  /** Takes a cost that is known only after the request. Takes all of it, even below zero. */
  async charge(limit: Limit, key: Key, cost: number, options: ChangeOptions = {}): Promise<Decision> {
    const { plan, idempotency_key } = changeOptions(options);
    const check = { limit, key, cost, plan };
    return this.#change<Decision>('/v1/charge', body(check), idempotency_key).catch((error: unknown) => {
      if (isUnavailable(error)) this.#transport.local?.charge(check, idempotency_key);
      throw error;
    });
  }

  /** Gives tokens back. */
  async refund(limit: Limit, key: Key, cost = 1, options: ChangeOptions = {}): Promise<Refund> {
    const { plan, idempotency_key } = changeOptions(options);
    this.#transport.local?.refund({ limit, key, cost }, idempotency_key);
    return this.#change('/v1/refund', body({ limit, key, cost, plan }), idempotency_key);
  }

  /** Gives a key its whole capacity back, and lifts its ban. */
  async reset(limit: Limit, key: Key): Promise<Refund> {
    this.#transport.local?.refund({ limit, key, cost: Infinity });
    return this.#post('/v1/reset', body({ limit, key }));
  }

  /** Takes a lease, or throws `Refused`. End it with `await using`, or call its `end`. */
  lease(limit: Limit, key: Key, options: LeaseOptions = {}): Promise<Lease> {
    return take(this.#transport, { ...options, limit, key });
  }

  /** Holds a lease while `work` runs, and returns its result. Throws `Refused` if there is no lease. */
  async withLease<T>(limit: Limit, key: Key, ...rest: [work: Work<T>] | [options: LeaseOptions, work: Work<T>]): Promise<T> {
    const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    const lease = await this.lease(limit, key, options);
    try {
      return await work(lease);
    } finally {
      await lease.end();
    }
  }

  /**
   * Ends all leases that this client holds, and waits for the ends that are under way. Await it before `process.exit`.
   * If no node responds, it waits for two more seconds, and then warns of each settlement that is still open. The retries go on.
   */
  async endLeases(): Promise<void> {
    // a handler may settle right after its response
    await turn();
    await Promise.all([...this.#transport.leases].map((lease) => lease.end()));
    await waitForSettlements(this.#transport);
  }

  /** What a key has used of a configured limit, with its plan, its next reset and its ban. */
  async usage(limit: string, key: Key): Promise<Usage> {
    return this.#manage('GET', `/v1/keys/${encodeURIComponent(limit)}/${this.#transport.segment(key)}`);
  }

  /** The usage of all keys under a metered limit. Throws if some is missing, or if that of ended periods is not final within 5 s. */
  async *listUsage(limit: string, { allow_incomplete, ...query }: UsageQuery = {}): AsyncGenerator<UsageRow> {
    const parameters = new URLSearchParams({ n: String(USAGE_PAGE) });
    for (const [name, value] of Object.entries(query) as [string, UsageQuery[keyof UsageQuery] | null][]) {
      if (value !== undefined && value !== null) parameters.set(name, value instanceof Date ? value.toISOString() : String(value));
    }
    for (;;) {
      const path = `${usageOf(limit)}?${String(parameters)}`;
      const page = await (allow_incomplete ? this.#manage<UsagePage>('GET', path) : this.#wholePage(limit, path));
      yield* page.usage;
      if (page.next === null) return;
      parameters.set('after', page.next);
    }
  }

  /** The periods of one key under a metered limit, the newest first. */
  async usagePeriods(limit: string, key: Key): Promise<UsageRow[]> {
    return (await this.#manage<UsagePage>('GET', `${usageOf(limit)}/${this.#transport.segment(key)}`)).usage;
  }

  /** Raises the usage of a key's running period to at least `used`. This is safe to repeat. */
  async raiseUsage(limit: string, key: Key, used: number, options?: Pick<Options, 'plan'>): Promise<UsageRow> {
    return this.#manage('PUT', `${usageOf(limit)}/${this.#transport.segment(key)}`, { used, plan: planOf(options) });
  }

  /** Does the same for up to 10,000 keys. The rows of `listUsage` fit; those of ended periods are left out. */
  async raiseUsages(limit: string, usage: NewUsage[]): Promise<UsageRaised> {
    const running = usage.filter((row) => !('ends_at' in row) || Date.parse(String(row.ends_at)) > Date.now());
    return this.#manage('POST', usageOf(limit), { usage: running.map(({ key, used, plan }) => ({ key: keyText(key), used, plan })) });
  }

  /** Gives a key more tokens until its running period ends, in place of an earlier top-up. */
  async setExtra(limit: string, key: Key, tokens: number, options?: Pick<Options, 'plan'>): Promise<UsageRow> {
    return this.#manage('PUT', `${usageOf(limit)}/${this.#transport.segment(key)}/extra`, { tokens, plan: planOf(options) });
  }

  /** A customer's plan, and what it has left under each limit that has plans. */
  async getCustomer(key: Key): Promise<Customer> {
    return this.#manage('GET', `/v1/customers/${this.#transport.segment(key)}`);
  }

  /** Changes a customer under all limits that have plans, all or none. Each call with `starts: 'now'` ends a period. */
  async updateCustomer(key: Key, changes: CustomerChanges): Promise<Customer & { persistent: boolean; warnings?: Warning[] }> {
    return this.#manage('PATCH', `/v1/customers/${this.#transport.segment(key)}`, changes);
  }

  /** Replaces the settings of a key on all nodes. */
  async setKey(limit: string, key: Key, settings: Settings): Promise<KeySettings & { persistent: boolean; warnings?: Warning[] }> {
    return this.#manage('PUT', `${keysOf(limit)}/${this.#transport.segment(key)}`, settings);
  }

  /** Changes some settings of a key on all nodes, and keeps the others. `null` removes a setting. */
  async updateKey(limit: string, key: Key, changes: SettingChanges): Promise<KeySettings & { persistent: boolean; warnings?: Warning[] }> {
    return this.#manage('PATCH', `${keysOf(limit)}/${this.#transport.segment(key)}`, changes);
  }

  /** Replaces the settings of up to 10,000 keys, all or none. A dry run only checks them. */
  async setKeys(limit: string, keys: (Settings & { key: Key })[], options: { dry_run?: boolean } = {}): Promise<KeysSet> {
    const { dry_run } = checked(options, 'dry_run');
    return this.#manage('POST', keysOf(limit), { keys: keys.map(body), dry_run });
  }

  /** The settings of a key, or null if it has none. */
  async getKey(limit: string, key: Key): Promise<KeySettings | null> {
    return this.#manage<KeySettings>('GET', `${keysOf(limit)}/${this.#transport.segment(key)}`).catch((error: unknown) => {
      if (error instanceof SpillgateError && error.problem === 'no-settings') return null;
      throw error;
    });
  }

  /** Removes the settings of a key. What it has used stays used. */
  async deleteKey(limit: string, key: Key): Promise<void> {
    await this.#manage('DELETE', `${keysOf(limit)}/${this.#transport.segment(key)}`);
  }

  /** All keys of a limit that have settings, in order. */
  listKeys(limit: string): AsyncGenerator<KeySettings> {
    return this.#list(keysOf(limit), 'keys', {});
  }

  /** Bans a key on all nodes for a time like `15m`, in place of any earlier ban. */
  async ban(limit: Limit, key: Key, duration: string): Promise<Ban> {
    const { local } = this.#transport;
    if (typeof limit === 'string') {
      const ban = await this.#manage<Ban>('PUT', `/v1/bans/${encodeURIComponent(limit)}/${this.#transport.segment(key)}`, { for: duration });
      local?.ban({ limit, key }, duration);
      return ban;
    }

    // applications ban while they handle a request, so it has the timeout of a check
    local?.ban({ limit, key }, duration);
    return this.#post('/v1/ban', body({ limit, key, for: duration }));
  }

  /** Lifts the ban of a key, and keeps its count. */
  async unban(limit: Limit, key: Key): Promise<void> {
    this.#transport.local?.forget({ limit, key });
    await this.#manage('DELETE', `/v1/bans/${encodeURIComponent(typeof limit === 'string' ? limit : limit.name)}/${this.#transport.segment(key)}`);
  }

  /** The bans of the limit with that name, or of all limits. */
  listBans(limit?: string): AsyncGenerator<Ban> {
    return this.#list('/v1/bans', 'bans', { limit: limit ?? '' });
  }

  /** Closes the idle connections; the client can still be used. Warns of each settlement that is still open two seconds later. */
  close(): void {
    void waitForSettlements(this.#transport);
    this.#transport.close();
  }

  /** Sends a request for which the application's own request waits. `otherwise` replaces an error by a result. */
  async #post<T>(path: string, content: object, wait = 0, otherwise?: (error: unknown) => T): Promise<T> {
    try {
      return wait > 0 ? (await this.#transport.sendWaiting(path, content, wait)).content as T : await this.#transport.post<T>(path, content);
    } catch (error) {
      this.#transport.record(error);
      if (otherwise) return otherwise(error);
      throw error;
    }
  }

  async #change<T>(path: string, content: object, idempotencyKey: string | undefined): Promise<T> {
    return this.#transport.post<T>(path, content, idempotencyKey).catch((error: unknown) => {
      this.#transport.record(error);
      throw error;
    });
  }

  async #manage<T>(method: string, path: string, content?: object): Promise<T> {
    return (await this.#transport.send<T>(method, path, content, MANAGEMENT_WAIT)).content;
  }

  /** Reads a page of usage that is fit for a bill, or throws. */
  async #wholePage(limit: string, path: string): Promise<UsagePage> {
    const deadline = performance.now() + FINAL_WITHIN;
    for (;;) {
      const page = await this.#manage<UsagePage>('GET', path);
      if (!page.pending || performance.now() >= deadline) return withoutGaps(limit, page);
      await sleep(ASK_EVERY);
    }
  }

  async *#list<T>(path: string, field: 'keys' | 'bans', query: Record<string, string>): AsyncGenerator<T> {
    for (let after: string | null = ''; after !== null;) {
      const page: Record<typeof field, T[]> & { next: string | null } = await this.#manage('GET', `${path}?${String(new URLSearchParams({ ...query, after }))}`);
      yield* page[field];
      after = page.next;
    }
  }
}

function withoutGaps(limit: string, page: UsagePage): UsagePage {
  const isMissing = page.unnamed_keys + page.forgotten_tokens > 0;
  if (!isMissing && !page.pending) return page;

  const gap = isMissing
    ? `lacks ${String(page.unnamed_keys)} or more keys without text, and ${String(page.forgotten_tokens)} forgotten tokens`
    : 'is not final: a node has not sent its counts, or a lease is still held';
  throw new SpillgateError(`the usage of ${limit} ${gap}; pass allow_incomplete: true for the rows that the node has`, 200);
}

function changeOptions(options: ChangeOptions): ChangeOptions {
  const { plan, idempotency_key } = checked(options, 'plan', 'idempotency_key');
  return { plan, idempotency_key: idempotencyText(idempotency_key) };
}

function planOf(options: Pick<Options, 'plan'> | undefined): string | undefined {
  return options && checked(options, 'plan').plan;
}

function keysOf(limit: string): string {
  return `/v1/limits/${encodeURIComponent(limit)}/keys`;
}

function usageOf(limit: string): string {
  return `/v1/usage/${encodeURIComponent(limit)}`;
}
