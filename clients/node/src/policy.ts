// What a limit grants, as far as a client can tell from its definition or from a response.
import type { Decision, Limit, Rule } from './types.js';

export interface Policy {
  capacity: number;
  /** The milliseconds in which all tokens come back. */
  window: number;
  /** Whether they come back one by one. */
  isBucket: boolean;
}

/** The capacity of an unlimited key. */
export const UNLIMITED = 1e12;

/** Marks a limit on concurrency in the header `RateLimit-Policy`. */
export const CONCURRENCY = 'qu="concurrent-requests"';

const DAY = 86_400_000;
const UNITS: [RegExp, number][] = [
  [/^(ms|milli)/, 1], [/^s/, 1000], [/^m($|in)/, 60_000], [/^h/, 3_600_000], [/^d/, DAY], [/^w/, 7 * DAY], [/^mo/, 30 * DAY],
  [/^q/, 91 * DAY], [/^y/, 365 * DAY],
];
/** A limit with so long a window is a quota by default. A change of the clocks can take an hour. */
const SHORTEST_MONTH = 28 * DAY - 3_600_000;
const GRADUAL = new Set(['token-bucket', 'leaky-bucket', 'sliding-window']);
const FACTORS: Record<string, number> = { k: 1e3, K: 1e3, M: 1e6, G: 1e9 };

/** Reads a time like `15m`, `1h30m` or `hour`. Returns NaN for any other form. */
export function milliseconds(text: string): number {
  let sum = 0;
  for (const part of text.trim().toLowerCase().split(/(?<=[a-z]) *(?=\d)/)) {
    const [, number = '1', unit = ''] = /^([\d.]+)? *([a-z]+)$/.exec(part) ?? [];
    sum += Number(number) * (UNITS.find(([name]) => name.test(unit))?.[1] ?? NaN);
  }
  return sum;
}

/** Reads a rule with a rate like `100/s`, `5 per 15 minutes` or `1.5k rpm`. Returns undefined for any other form. */
export function defined({ rate, burst, algorithm }: Rule): Policy | undefined {
  if (/unlimited/i.test(rate)) return { capacity: UNLIMITED, window: 1, isBucket: true };

  const [, digits = '', factor = '', period = ''] = /^([\d,_.]+) *([kMG]?)[a-z ]*?(?:\/|per|[rq]p)(.+)$/i.exec(rate.trim()) ?? [];
  const tokens = Math.round(Number(digits.replace(/[,_]/g, '')) * (FACTORS[factor] ?? 1));
  const capacity = burst ?? tokens;
  const window = milliseconds(period) * (tokens === 0 ? 1 : capacity / tokens);
  return window > 0 ? { capacity, window, isBucket: algorithm?.endsWith('bucket') ?? true } : undefined;
}

/** Raises the `known` slots of a limit on concurrency to those that the key of `decision` has. Undefined for a rate. */
export function mostSlots(known: number | undefined, { limit, capacity }: Decision, head: string): number | undefined {
  const isConcurrency = head.includes(CONCURRENCY) && head.includes(`"${limit}";q=${String(capacity)};${CONCURRENCY}`);
  return isConcurrency && capacity > 0 && capacity < UNLIMITED ? Math.max(capacity, known ?? 0) : known;
}

/** The milliseconds in which the key of a decision gets all its tokens back, or 0 if the response lacks them. */
export function windowOf({ limit, capacity, window_ms }: Decision, head: string): number {
  const item = `"${limit}";q=${String(capacity)};w=`;
  const at = head.indexOf(item);
  return window_ms ?? (at < 0 ? 0 : 1000 * parseInt(head.slice(at + item.length)));
}

/**
 * The policy of a key that a node has described. A response does not name the algorithm. A sliding window counts as a
 * bucket, because its tokens come back earlier than at its reset.
 */
export function reported(limit: Limit, capacity: number, window: number): Policy {
  const algorithm = typeof limit === 'string' ? undefined : limit.algorithm;
  return { capacity, window, isBucket: algorithm ? GRADUAL.has(algorithm) : window < SHORTEST_MONTH };
}

/** Widens the `known` policy of a limit, so that it also grants that capacity in that window. */
export function widened(known: Policy | undefined, capacity: number, window: number): Policy | undefined {
  if (!(window > 0 && capacity > 0 && capacity < UNLIMITED)) return known;
  if (!known) return { capacity, window, isBucket: true };
  if (capacity <= known.capacity && window * known.capacity >= known.window * capacity) return known;

  const largest = Math.max(capacity, known.capacity);
  return { capacity: largest, window: Math.min(window * (largest / capacity), known.window * (largest / known.capacity)), isBucket: true };
}
