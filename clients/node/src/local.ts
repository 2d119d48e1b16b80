// Counts in the process while no node responds. Nothing of that is sent afterwards.
import { described, refilled, reportOf, type Count, type Report } from './counts.js';
import { hashed, keyText } from './keys.js';
import { defined, milliseconds, mostSlots, reported, UNLIMITED, widened, windowOf, type Policy } from './policy.js';
import { Recent } from './recent.js';
import type { Check, Counted, Decision, Limit } from './types.js';

/** How many denials of one key are remembered, for different costs, plans and priorities. */
const DENIALS_MAX = 4;
/** A longer text is remembered by its hash, so that long keys take no more room. */
const ID_LENGTH_MAX = 128;
/** For how many milliseconds a check with an idempotency key counts once, as at a node. */
const REPEAT_TIME = 600_000;

interface Denial {
  /** See `termsOf`. A ban holds under any terms. */
  terms: string | undefined;
  /** The lowest cost that is denied. */
  cost: number;
  until: number;
  result: Pick<Counted, 'reason' | 'capacity' | 'used'>;
}

interface KnownLimit {
  policy: Policy | undefined;
  /** The largest capacity, if it is a limit on concurrency. */
  slots: number | undefined;
  isDryRun: boolean;
}

/** Tells the process that a lease has ended, and at what cost. A later call corrects that cost. */
export type Ended = (cost: number) => void;

/** What the process adds to a decision that allows the request. */
export type Verdict = Partial<Counted>;

export class Local {
  readonly #limits = new Recent<KnownLimit>();
  readonly #denials = new Recent<Denial[]>();
  readonly #reports = new Recent<Report>();
  /** The counts of the keys without a report. */
  readonly #counts = new Recent<Count>();
  /** The slots that the requests of each key hold in a middleware, whoever has granted them. */
  readonly #held = new Map<string, number>();
  readonly #idempotencyKeys = new Recent<true>();
  /** The allowed checks with an idempotency key, and until when they count once. */
  readonly #grants = new Recent<number>();

  /** Learns from a node's decision. `head` has the headers of its response. */
  observe(check: Check, decision: Decision & Verdict, head: string): void {
    const { allowed, reason, capacity, retry_after_ms: wait } = decision;
    const name = nameOf(check.limit);

    const isDryRun = decision.dry_run ?? false;
    const known = this.#limits.get(name);
    const slots = mostSlots(known?.slots, decision, head);
    const window = windowOf(decision, head);
    const policy = widened(known?.policy, capacity, window);
    if (known?.isDryRun !== isDryRun || known.slots !== slots || known.policy !== policy) this.#limits.set(name, { policy, slots, isDryRun });
    // the headers of a batch don't describe each of its keys
    this.#noteReport(check, decision, window || (policy?.window ?? 0));

    const isEmptyPeek = allowed && !isDryRun && wait !== 0;
    if (isEmptyPeek || (!allowed && (reason === 'over_limit' || reason === 'banned'))) {
      const result = { reason: reason ?? 'over_limit', capacity, used: decision.used ?? capacity };
      const until = performance.now() + (wait ?? Infinity);
      if (reason === 'banned') this.#remember(check, { terms: undefined, cost: allowed ? 1 : 0, until, result });
      // a slot can become free at any moment
      else if (slots === undefined || wait === null) this.#remember(check, { terms: termsOf(check), cost: allowed ? 1 : decision.cost, until, result });
    } else if (allowed && this.#denial(check)) {
      this.forget(check);
    }
  }

  /** Like `observe`, for a request for a lease. Its estimate does not count, because it may be refunded. */
  observeLease(check: Check, decision: Decision, head: string): void {
    this.observe(check, decision, head);

    const report = this.#report(check);
    if (report && decision.allowed) report.used = Math.max(report.used - decision.cost, 0);
  }

  observeCharge(check: Check, decision: Decision, head: string): void {
    this.#noteReport(check, decision, windowOf(decision, head));
  }

  /** Decides a check. With `countsDenial`, its cost is taken in any case. */
  decide(check: Check, countsDenial = false): Verdict {
    const cost = check.cost ?? 1;
    const isDryRun = this.#limits.get(nameOf(check.limit))?.isDryRun;
    const denial = this.#denial(check);
    if (denial && (!isDryRun || denial.result.reason === 'banned')) return repeated(denial, cost, countsDenial);

    const report = this.#report(check);
    const policy = this.#policy(check.limit, report);
    if (!policy || isDryRun || policy.capacity >= UNLIMITED) return countsDenial ? { used: cost } : {};

    const count = refilled(report ?? this.#counts.get(idOf(check)), policy);
    const allowed = count.used + cost <= policy.capacity;
    if (cost > 0 && (allowed || countsDenial)) {
      count.used += cost;
      if (report) Object.assign(report, count, { own: report.own + cost });
      else this.#counts.set(idOf(check), count);
    }
    return { ...described(count, policy, cost, allowed), ...(countsDenial && { used: Math.ceil(count.used) }) };
  }

  /** Decides checks. One that the process has allowed under the same idempotency key is allowed again, and takes nothing. */
  decideBatch(checks: Check[], mode: string, idempotencyKey: string | undefined): Verdict[] {
    if (!idempotencyKey) return this.#decideAll(checks, mode);

    const now = performance.now();
    const turns = checks.map((check, i) => {
      const id = hashed(JSON.stringify([idempotencyKey, i, idOf(check), check.cost ?? 1]));
      return { check, id, isRepeat: now < (this.#grants.get(id) ?? 0) };
    });
    const verdicts = this.#decideAll(turns.map(({ check, isRepeat }) => isRepeat ? { ...check, cost: 0 } : check), mode);

    return turns.map(({ id, isRepeat }, i) => {
      const verdict = verdicts[i] ?? {};
      if (isRepeat) return { ...verdict, allowed: true, reason: 'unavailable', retry_after_ms: 0 };
      if (verdict.allowed) this.#grants.set(id, now + REPEAT_TIME);
      return verdict;
    });
  }

  /** Decides a middleware's request for a lease. Call `hold` if it is allowed. */
  decideLease(check: Check): Verdict {
    const { slots, isDryRun } = this.#limits.get(nameOf(check.limit)) ?? {};
    if (slots === undefined || isDryRun || this.#denial(check)) return this.decide(check);

    const cost = check.cost ?? 1;
    const free = Math.max(slots - (this.#held.get(idOf(check)) ?? 0), 0);
    if (cost > free) return { allowed: false, capacity: slots, remaining: free, retry_after_ms: cost > slots ? null : 1000 };
    return { capacity: slots, remaining: free - cost };
  }

  /** Counts a middleware's lease until it ends. `isOwn` says that the process has granted it. */
  hold(check: Check, isOwn: boolean): Ended | undefined {
    let counted = check.cost ?? 1;
    if (this.#limits.get(nameOf(check.limit))?.slots !== undefined) {
      this.#changeHeld(check, counted);
      return () => {
        this.#changeHeld(check, -counted);
        counted = 0;
      };
    }

    if (!isOwn) return undefined;
    return (cost) => {
      if (cost > counted) this.decide({ ...check, cost: cost - counted }, true);
      else this.#lower({ ...check, cost: counted - cost });
      counted = cost;
    };
  }

  /** Takes the cost of a charge that no node has confirmed. */
  charge(check: Check, idempotencyKey: string | undefined): void {
    if (this.#isNew(idempotencyKey)) this.decide(check, true);
  }

  /** Gives the cost back. An infinite cost resets the key, and only that lifts a ban. */
  refund(check: Check, idempotencyKey?: string): void {
    if (!this.#isNew(idempotencyKey)) return;

    const bans = check.cost === Infinity ? [] : this.#denials.get(idOf(check))?.filter(({ terms }) => terms === undefined) ?? [];
    if (bans.length > 0) this.#denials.set(idOf(check), bans);
    else this.forget(check);
    this.#lower(check);
  }

  ban(check: Check, duration: string): void {
    const result = { reason: 'banned', capacity: 0, used: 0 };
    this.#remember(check, { terms: undefined, cost: 0, until: performance.now() + milliseconds(duration), result });
  }

  /** Forgets the denials of a key. */
  forget(check: Check): void {
    this.#denials.delete(idOf(check));
  }

  /** With mode `all`, either all checks are granted or none. */
  #decideAll(checks: Check[], mode: string): Verdict[] {
    const verdicts = checks.map((check) => this.decide(check));
    if (mode !== 'all' || verdicts.every(({ allowed }) => allowed !== false)) return verdicts;

    return checks.map((check, i) => {
      if (verdicts[i]?.allowed) this.#lower(check);
      return { ...verdicts[i], allowed: false };
    });
  }

  #isNew(idempotencyKey: string | undefined): boolean {
    if (idempotencyKey === undefined) return true;
    const id = shortened(idempotencyKey);
    const isKnown = this.#idempotencyKeys.get(id);
    this.#idempotencyKeys.set(id, true);
    return !isKnown;
  }

  #changeHeld(check: Check, change: number): void {
    const id = idOf(check);
    const held = (this.#held.get(id) ?? 0) + change;
    if (held > 0) this.#held.set(id, held);
    else this.#held.delete(id);
  }

  #lower(check: Check): void {
    const id = idOf(check);
    for (const count of [this.#reports.get(id), this.#counts.get(id)]) {
      if (count) count.used = Math.max(count.used - (check.cost ?? 1), 0);
    }
  }

  #remember(check: Check, denial: Denial): void {
    const id = idOf(check);
    const others = this.#denials.get(id)?.filter(({ terms, cost }) => terms !== denial.terms || cost !== denial.cost) ?? [];
    this.#denials.set(id, [denial, ...others].slice(0, DENIALS_MAX));
  }

  /** A peek finds the denial of one token too, so that it shows the key as used up. */
  #denial(check: Check): Denial | undefined {
    if (this.#denials.isEmpty) return undefined;
    const asked = Math.max(check.cost ?? 1, 1);
    const holds = ({ terms, cost, until }: Denial) => cost <= asked && performance.now() < until && (terms === undefined || terms === termsOf(check));
    return this.#denials.get(idOf(check))?.find(holds);
  }

  #noteReport(check: Check, decision: Decision & Verdict, window: number): void {
    const { capacity, reason } = decision;
    if (!(window > 0 && capacity > 0) || reason === 'banned' || reason === 'unavailable' || decision.dry_run) return;

    const used = Math.max(decision.used ?? 0, capacity - decision.remaining);
    this.#reports.set(idOf(check), reportOf(used, decision.reset_after_ms, reported(check.limit, capacity, window), check.plan ?? ''));
  }

  /** What a node last said of the key, unless that was about another plan. */
  #report(check: Check): Report | undefined {
    const report = this.#reports.get(idOf(check));
    return report?.plan === (check.plan ?? '') ? report : undefined;
  }

  /** A definition with another capacity wins over the report. */
  #policy(limit: Limit, report: Report | undefined): Policy | undefined {
    const policy = typeof limit === 'string' ? undefined : defined(limit);
    if (report && (!policy || policy.capacity === report.policy.capacity)) return report.policy;
    return policy ?? this.#limits.get(nameOf(limit))?.policy;
  }
}

/** A rule that a request defines is separate from a configured limit of the same name. */
function nameOf(limit: Limit): string {
  return typeof limit === 'string' ? limit : `=${limit.name}`;
}

function idOf({ limit, key }: Check): string {
  return shortened(`${nameOf(limit)} ${keyText(key)}`);
}

function shortened(text: string): string {
  return text.length > ID_LENGTH_MAX ? hashed(text) : text;
}

/** What two checks of a key must have in common, so that the denial of one holds for the other. */
function termsOf({ limit, plan, priority }: Check): string {
  return `${String(typeof limit === 'string' ? plan ?? '' : defined(limit)?.capacity)} ${priority ?? 'normal'}`;
}

function repeated({ cost: lowest, until, result }: Denial, cost: number, countsDenial: boolean): Verdict {
  if (countsDenial && result.reason !== 'banned') result.used += cost;

  const { reason, capacity, used } = result;
  const wait = until < Infinity ? Math.ceil(until - performance.now()) : null;
  const state = { capacity, retry_after_ms: wait, reset_after_ms: wait ?? 0, ...(countsDenial && { used }) };
  return cost < lowest ? state : { ...state, allowed: false, reason };
}
