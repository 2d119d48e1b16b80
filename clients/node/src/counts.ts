// The count of one key in the process.
import type { Policy } from './policy.js';
import type { Counted } from './types.js';

export interface Count {
  used: number;
  /** When a bucket was last refilled, or when a window has begun. */
  since: number;
}

/** A count that goes on from what a node last said of the key. */
export interface Report extends Count {
  policy: Policy;
  /** The plan that the request has named, or an empty text. */
  plan: string;
  /** When all tokens that the node has counted are back. */
  resetAt: number;
  /** The tokens that the process has taken since. */
  own: number;
}

export function reportOf(used: number, resetAfter: number, policy: Policy, plan: string): Report {
  const now = performance.now();
  const resetAt = now + resetAfter;
  return { used, since: policy.isBucket ? now : resetAt - policy.window, policy, plan, resetAt, own: 0 };
}

/** The count without the tokens that have come back. */
export function refilled(count: Count | Report | undefined, { capacity, window, isBucket }: Policy): Count {
  const now = performance.now();
  if (!count) return { used: 0, since: now };

  const { used, since } = count;
  if (!isBucket) return used > 0 && now < since + window ? { used, since } : { used: 0, since: now };

  const most = 'own' in count && now >= count.resetAt ? count.own : Infinity;
  return { used: Math.min(Math.max(used - (now - since) * capacity / window, 0), most), since: now };
}

/** The fields of a decision that has left this count. */
export function described({ used, since }: Count, { capacity, window, isBucket }: Policy, cost: number, allowed: boolean): Partial<Counted> {
  const timeFor = (tokens: number) => {
    if (tokens <= 0 || capacity === 0) return 0;
    return Math.ceil(isBucket ? tokens * window / capacity : since + window - performance.now());
  };
  const wait = cost > capacity ? null : timeFor(allowed ? 0 : used + cost - capacity);
  return { allowed, capacity, remaining: Math.max(Math.floor(capacity - used), 0), retry_after_ms: wait, reset_after_ms: timeFor(used) };
}
