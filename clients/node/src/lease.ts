import { setTimeout as sleep } from 'node:timers/promises';
import { BACKGROUND_TIMEOUT } from './connection.js';
import { hasStatus, isUnavailable, LeaseLost, Refused, SpillgateError } from './errors.js';
import { body, idempotencyText } from './keys.js';
import type { Ended } from './local.js';
import { CONCURRENCY } from './policy.js';
import { Settlement } from './settlement.js';
import type { Reply, Transport } from './transport.js';
import type { Check, Decision, LeaseOptions } from './types.js';

// in milliseconds
/** How long a node may ask its peers for a free slot. */
const CONFIRM_WAIT = 500;
const RETRY_PAUSE = 250;

/** An option of the middleware. Its leases limit the load, and are no locks, so the process may count them by itself. */
export const COUNTED = Symbol('counted');

type Request = Check & LeaseOptions & { [COUNTED]?: true };
type Grant = Reply<Decision & { lease?: string; expires_in_ms?: number }>;

/** Requests a lease. One that is granted after the caller has stopped waiting is given back, unless a retry can get it. */
export async function take(transport: Transport, { signal, idempotency_key, ...request }: Request): Promise<Lease> {
  signal?.throwIfAborted();
  const asked = performance.now();
  const giveBack = (grant: Grant) => { new Lease(transport, request, grant, asked).release().catch(() => undefined); };
  const idempotencyKey = idempotencyText(idempotency_key);
  const late = idempotencyKey === undefined ? giveBack : undefined;
  const wait = Number(request.wait_ms) || 0;
  const local = request[COUNTED] && transport.local;
  let grant: Grant;
  try {
    grant = await transport.sendWaiting('/v1/leases', body(request), wait + CONFIRM_WAIT, { signal, late, idempotencyKey, lane: wait > 0 ? undefined : 'taking' });
  } catch (error) {
    signal?.throwIfAborted();
    transport.record(error);
    grant = { content: decideAlone(transport, request, error), headers: {} };
  }
  if (grant.content.allowed) return new Lease(transport, { ...request, signal }, grant, asked, local?.hold(request, grant.node === undefined));

  const headers = Object.entries(grant.headers).filter(([name]) => name.startsWith('ratelimit'));
  throw new Refused(grant.content, Object.fromEntries(headers));
}

/** Decides on a lease for which no node has responded. */
function decideAlone(transport: Transport, request: Request, error: unknown): Decision {
  const decision = transport.decide(error, request);
  if (!transport.local) return decision;
  if (request[COUNTED]) return { ...decision, ...transport.local.decideLease(request) };

  // The lease may be a lock, which another process holds.
  return { ...decision, allowed: false, retry_after_ms: 1000 };
}

/** A slot under a limit on concurrency, or an estimate under a rate. It renews itself until it ends. */
export class Lease implements AsyncDisposable {
  /** Undefined if no daemon responded, and the client has allowed the work by itself. */
  readonly id: string | undefined;
  /** @internal The life without a renewal, in milliseconds. */
  readonly ttl: number;
  readonly #decision: Decision;
  readonly #transport: Transport;
  readonly #request: Request;
  readonly #isSlot: boolean;
  /** The node that has granted the lease. Without a cluster, no other knows it. */
  readonly #node: Grant['node'];
  readonly #count: Ended | undefined;
  readonly #interrupted = new AbortController();
  readonly #ended = new AbortController();
  #expires = 0;
  #expiry: NodeJS.Timeout | undefined;
  #isRenewing = false;
  /** Why the last renewal has failed. */
  #failure: unknown;
  #isLost = false;
  #isSettled = false;
  /** Whether one of several nodes may have booked an attempt to end the lease, without a response. */
  #mayBeBooked = false;
  #ending: Promise<unknown> = Promise.resolve();

  /** Use `Client.lease`. */
  constructor(transport: Transport, request: Request, { content, headers, node }: Grant, asked: number, count?: Ended) {
    const { lease, expires_in_ms: ttl = 0, ...decision } = content;
    [this.id, this.#decision, this.#transport, this.#request] = [lease, decision, transport, request];
    this.#isSlot = String(headers['ratelimit-policy']).includes(CONCURRENCY);
    this.ttl = ttl;
    this.#node = node;
    this.#count = count;
    const { signal } = request;
    if (signal?.aborted) this.#interrupted.abort(signal.reason);
    signal?.addEventListener('abort', () => { this.#interrupted.abort(signal.reason); }, { signal: this.#ended.signal });
    if (lease === undefined) return;

    transport.leases.add(this);
    this.#live(performance.now() + ttl);
    // The grant may be as old as the request, if the application has read it late.
    void this.#renew(asked + ttl / 3 - performance.now());
  }

  /** A getter, so that a lease in a log has no key. */
  get decision(): Decision {
    return this.#decision;
  }

  /** Aborts when the work should stop: with a `LeaseLost`, or as the `signal` in the lease's options does. */
  get signal(): AbortSignal {
    this.#notice();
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

  /** Renews the lease until it ends or is lost. The first renewal is after `pause` milliseconds. */
  async #renew(pause: number): Promise<void> {
    const { signal } = this.#ended;
    // a node that hangs must leave time for the next
    const wait = Math.min(BACKGROUND_TIMEOUT, this.#transport.hasSeveralNodes ? this.ttl / 4 : Infinity);
    while (await sleep(Math.max(pause, 0), true, { signal, ref: false }).catch(() => false)) {
      this.#notice();
      if (this.#isLost) return;
      const sent = performance.now();
      this.#isRenewing = true;
      try {
        await this.#change('POST', '/renew', undefined, wait);
        this.#live(sent + this.ttl);
        [this.#failure, pause] = [undefined, sent + this.ttl / 3 - performance.now()];
      } catch (error) {
        [this.#failure, pause] = [error, Math.min(RETRY_PAUSE, this.ttl / 10)];
        if (hasStatus(error, 410)) this.#lose('has ended', error);
      }
      this.#isRenewing = false;
    }
  }

  /** Sets when the lease is lost unless it is renewed. */
  #live(until: number): void {
    this.#expires = until;
    clearTimeout(this.#expiry);
    // The event loop reads its sockets before an immediate runs, so a renewal that has arrived counts.
    const expire = () => setImmediate(() => { if (this.#expires === until) this.#lose('was not renewed in time', this.#failure); });
    if (!this.#ended.signal.aborted) this.#expiry = setTimeout(expire, Math.max(this.#left, 0)).unref();
  }

  /** Notices an expiry while a blocked event loop keeps the timer from running. */
  #notice(): void {
    if (this.id !== undefined && !this.#isRenewing && this.#left <= 0) this.#lose('was not renewed in time', this.#failure);
  }

  #lose(what: string, cause: unknown): void {
    if (this.#ended.signal.aborted) return;
    this.#isLost = true;
    this.#transport.leases.delete(this);
    this.#tell(what, cause);
  }

  #tell(what: string, cause: unknown): void {
    this.#interrupted.abort(new LeaseLost(`the lease of the limit ${this.decision.limit} ${what}`, { cause }));
  }

  /** Ends the lease with that cost. Without a response, goes on trying in the background until the lease expires. */
  async #finish(cost: number, isAsked: boolean): Promise<void> {
    const wasOpen = !this.#ended.signal.aborted;
    this.#notice();
    this.#ended.abort();
    clearTimeout(this.#expiry);
    this.#count?.(isAsked || this.#request.on_expiry === 'refund' ? cost : this.decision.cost);

    const attempt = this.#report(new Settlement(this.#transport, this.decision, cost, this.#kept), wasOpen);
    this.#ending = Promise.all([this.#ending, attempt.catch(() => undefined)]).then(() => this.#transport.leases.delete(this));
    try {
      await attempt;
    } catch (error) {
      if (isAsked && (!isUnavailable(error) || this.#transport.unavailable === 'error')) throw error;
    }
  }

  async #report(settlement: Settlement, isOpen: boolean): Promise<void> {
    if (this.id === undefined || !isOpen) return this.#chargeRest(settlement);

    let wasHeld: boolean;
    try {
      wasHeld = await this.#close(settlement.cost, 0).catch((error: unknown) => {
        if (!this.#mayBeBooked) throw error;
        // the next node gets it at once, because the process may be about to exit
        return this.#close(settlement.cost, 0);
      });
    } catch (error) {
      if (isUnavailable(error)) this.#retry(settlement).catch(() => undefined);
      else settlement.giveUp(error);
      throw error;
    }

    if (!wasHeld) this.#tell('has ended', undefined);
    await this.#conclude(settlement, wasHeld);
  }

  async #retry(settlement: Settlement): Promise<void> {
    // a node that hangs must leave time for the next
    const wait = this.#transport.hasSeveralNodes ? CONFIRM_WAIT : BACKGROUND_TIMEOUT;
    await sleep(RETRY_PAUSE, undefined, { ref: false });
    while (settlement.isOpen) {
      const wasHeld = await this.#close(settlement.cost, wait).catch((error: unknown) => {
        if (this.#left <= 0) settlement.giveUp(error);
      });
      if (typeof wasHeld === 'boolean') return this.#conclude(settlement, wasHeld);
      await sleep(RETRY_PAUSE, undefined, { ref: false });
    }
  }

  /** Acts on a node's response, which says whether it still had the lease. */
  async #conclude(settlement: Settlement, wasHeld: boolean): Promise<void> {
    if (wasHeld) settlement.complete();
    else if (this.#mayBeBooked) settlement.giveUp('the node of the lease has not responded, and no other knows it');
    else if (settlement.isOpen) await this.#chargeRest(settlement);
  }

  async #close(cost: number, wait: number): Promise<boolean> {
    try {
      await (cost > 0 ? this.#change('POST', '/settle', { cost }, wait) : this.#change('DELETE', '', undefined, wait));
      return true;
    } catch (error) {
      if (hasStatus(error, 410)) return false;
      // a slot whose grant did not say what it is
      if (hasStatus(error, 422) && cost === this.#kept) return this.#close(0, wait);

      const isUnanswered = error instanceof SpillgateError && error.unavailable && !error.isUntaken;
      this.#mayBeBooked ||= isUnanswered && this.#transport.hasSeveralNodes;
      throw error;
    }
  }

  /** A charge is not safe to repeat, so it has one attempt. */
  async #chargeRest(settlement: Settlement): Promise<void> {
    const { limit, key, plan } = this.#request;
    const cost = settlement.cost - settlement.kept;
    if (cost <= 0) {
      settlement.giveUp('the lease has ended');
      return;
    }

    try {
      await this.#transport.post('/v1/charge', body({ limit, key, plan, cost }));
      settlement.complete();
    } catch (error) {
      settlement.giveUp(error);
      throw error;
    }
  }

  #change(method: string, action: string, content: object | undefined, wait: number): Promise<unknown> {
    const lane = wait > 0 ? 'background' : 'ending';
    return this.#transport.send(method, `/v1/leases/${encodeURIComponent(String(this.id))}${action}`, content, wait, { lane, preferred: this.#node });
  }
}
