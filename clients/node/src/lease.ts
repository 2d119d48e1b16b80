import { setTimeout as sleep } from 'node:timers/promises';
import { hasStatus, isUnavailable, LeaseLost, Refused } from './errors.js';
import { body, type Reply, type Transport } from './transport.js';
import type { Check, Decision, LeaseOptions } from './types.js';

// in milliseconds
/** How long a node may ask its peers for a free slot. */
const CONFIRM_WAIT = 500;
/** How long a request that nobody waits for may take. */
const PATIENCE = 10_000;
const RETRY_PAUSE = 250;

type Request = Check & LeaseOptions;
type Grant = Reply<Decision & { lease?: string; expires_in_ms?: number }>;

/** Requests a lease. One that is granted after the caller has stopped waiting is given back. */
export async function take(transport: Transport, { signal, ...request }: Request): Promise<Lease> {
  signal?.throwIfAborted();
  const timeout = transport.timeout + (request.wait_ms ?? 0) + CONFIRM_WAIT;
  const leave = new AbortController();
  const sent: Promise<Grant> = transport.send('POST', '/v1/leases', body(request), { timeout: timeout + PATIENCE, leave: leave.signal });
  let stop!: () => void;
  const stopped = new Promise<never>((_, reject) => { stop = () => { reject(transport.silence('the timeout has passed')); }; });
  const timer = setTimeout(stop, timeout);
  signal?.addEventListener('abort', stop);
  let grant: Grant;
  try {
    grant = await Promise.race([sent, stopped]);
  } catch (error) {
    leave.abort();
    sent.then((late) => new Lease(transport, request, late).release()).catch(() => undefined);
    signal?.throwIfAborted();
    grant = { content: transport.decide(error, request), headers: {} };
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener('abort', stop);
  }
  if (grant.content.allowed) return new Lease(transport, { ...request, signal }, grant);
  const headers = Object.entries(grant.headers).filter(([name]) => name.startsWith('ratelimit'));
  throw new Refused(grant.content, Object.fromEntries(headers) as Record<string, string>);
}

/** A slot under a limit on concurrency, or an estimate under a rate. It renews itself until it ends. */
export class Lease implements AsyncDisposable {
  /** Undefined if no daemon answered, and `unavailable` allowed the work. */
  readonly id: string | undefined;
  readonly decision: Decision;
  readonly #transport: Transport;
  readonly #request: Request;
  readonly #isSlot: boolean;
  readonly #interrupted = new AbortController();
  readonly #ended = new AbortController();
  #expires: number;
  #isSettled = false;
  #ending: Promise<unknown> = Promise.resolve();

  /** Use `Client.lease`. */
  constructor(transport: Transport, request: Request, { content, headers }: Grant) {
    const { lease, expires_in_ms: ttl = 0, ...decision } = content;
    [this.id, this.decision, this.#transport, this.#request] = [lease, decision, transport, request];
    this.#isSlot = String(headers['ratelimit-policy']).includes('qu="concurrent-requests"');
    this.#expires = performance.now() + ttl;
    const { signal } = request;
    if (signal?.aborted) this.#interrupted.abort(signal.reason);
    signal?.addEventListener('abort', () => { this.#interrupted.abort(signal.reason); }, { signal: this.#ended.signal });
    if (lease !== undefined) void this.#renew(ttl);
  }

  /** Aborts when the work should stop: with a `LeaseLost`, or as the `signal` in the lease's options does. */
  get signal(): AbortSignal {
    return this.#interrupted.signal;
  }

  /**
   * Under a rate: replaces the estimate by the real cost. Only the first `settle` or `release` counts. If the lease has
   * already expired or ended, what the cost exceeds the estimate by is charged.
   */
  async settle(cost: number): Promise<void> {
    if (!Number.isSafeInteger(cost) || cost < 0) throw new TypeError(`the cost is ${String(cost)}, it must be a whole number`);
    if (this.#isSlot) throw new TypeError(`the limit ${this.decision.limit} is one on concurrency, its leases have no cost to settle`);
    if (this.#isSettled) return;
    this.#isSettled = true;
    await this.#finish(cost, true);
  }

  /** Gives all tokens back: the slot, or the whole estimate. */
  async release(): Promise<void> {
    if (this.#isSettled) return;
    this.#isSettled = true;
    await this.#finish(0, true);
  }

  /** Frees the slot, or keeps the estimate as used unless `on_expiry` is `refund`. Never rejects. */
  async end(): Promise<void> {
    await (this.#ended.signal.aborted ? this.#ending : this.#finish(this.#kept, false).catch(() => undefined));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.end();
  }

  /** What the daemon counts for this lease unless it is settled. */
  get #kept(): number {
    return this.id === undefined || this.#isSlot || this.#request.on_expiry === 'refund' ? 0 : this.decision.cost;
  }

  get #left(): number {
    return Math.ceil(this.#expires - performance.now());
  }

  async #renew(ttl: number): Promise<void> {
    const { signal } = this.#ended;
    let cause: unknown;
    for (let pause = ttl / 3; await sleep(Math.max(Math.min(pause, this.#left), 0), true, { signal, ref: false }).catch(() => false);) {
      const [sent, left] = [performance.now(), this.#left];
      if (left <= 0) break;
      try {
        await this.#change('POST', '/renew', undefined, Math.min(PATIENCE, left));
        [this.#expires, pause] = [sent + ttl, ttl / 3];
      } catch (error) {
        [cause, pause] = [error, Math.min(RETRY_PAUSE, ttl / 10)];
        if (hasStatus(error, 410)) break;
      }
    }
    const what = hasStatus(cause, 410) ? 'has ended' : 'was not renewed in time';
    if (!signal.aborted) this.#interrupted.abort(new LeaseLost(`the lease of the limit ${this.decision.limit} ${what}`, { cause }));
  }

  /** Ends the lease with that cost. Without an answer, goes on trying in the background until the lease expires. */
  async #finish(cost: number, isAsked: boolean): Promise<void> {
    const wasOpen = !this.#ended.signal.aborted;
    this.#ended.abort();
    const attempt = this.#report(cost, wasOpen);
    this.#ending = Promise.all([this.#ending, attempt.catch(() => undefined)]);
    try {
      if (!await attempt) await this.#chargeRest(cost);
    } catch (error) {
      if (isAsked && (!isUnavailable(error) || this.#transport.unavailable === 'error')) throw error;
    }
  }

  /** Returns whether the daemon still had the lease. */
  async #report(cost: number, isOpen: boolean): Promise<boolean> {
    if (this.id === undefined || !isOpen) return false;
    try {
      return await this.#close(cost, this.#transport.timeout);
    } catch (error) {
      if (isUnavailable(error)) this.#retry(cost).catch(() => undefined);
      throw error;
    }
  }

  async #retry(cost: number): Promise<void> {
    do {
      await sleep(RETRY_PAUSE, undefined, { ref: false });
      const wasHeld = await this.#close(cost, PATIENCE).catch(() => undefined);
      if (wasHeld === false) await this.#chargeRest(cost);
      if (wasHeld !== undefined) return;
    } while (this.#left > 0);
  }

  async #close(cost: number, timeout: number): Promise<boolean> {
    try {
      await (cost > 0 ? this.#change('POST', '/settle', { cost }, timeout) : this.#change('DELETE', '', undefined, timeout));
      return true;
    } catch (error) {
      if (hasStatus(error, 410)) return false;
      // a slot whose grant did not say what it is
      if (hasStatus(error, 422) && cost === this.#kept) return this.#close(0, timeout);
      throw error;
    }
  }

  /** A charge is not safe to repeat, so it has one attempt. */
  async #chargeRest(cost: number): Promise<void> {
    const { limit, key, plan } = this.#request;
    if (cost > this.#kept) await this.#transport.send('POST', '/v1/charge', body({ limit, key, plan, cost: cost - this.#kept }));
  }

  #change(method: string, action: string, content: object | undefined, timeout: number): Promise<unknown> {
    return this.#transport.send(method, `/v1/leases/${String(this.id)}${action}`, content, { timeout });
  }
}
