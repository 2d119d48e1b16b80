// Continues a request whose node has stopped while it waited. That node marks its denials with `taken: false`.
import type { Check, Decision } from './types.js';

type Asked = Pick<Check, 'wait_ms'> & { checks?: Check[]; mode?: string; idempotency_key?: string };
export type Decided = Pick<Decision, 'allowed' | 'taken'> & { results?: Decision[] };

/** What is left of a request after `waited` milliseconds. Undefined unless `decided` has the mark, and some time is left. */
export function rest(asked: Asked, decided: Decided, waited: number): Asked | undefined {
  const results = decided.results ?? [decided];
  if (!results.some(isMarked)) return undefined;
  // The nodes know the checks of an idempotency key by their positions, so such a batch moves only as a whole.
  if (asked.idempotency_key !== undefined && asked.mode !== 'all' && !results.every(isMarked)) return undefined;

  const checks = (asked.checks ?? [asked])
    .filter((_, i) => asked.mode === 'all' || isMarked(results[i]))
    .map((check) => shortened(check, waited));
  if (!checks.some((check) => check.wait_ms > 0)) return undefined;
  return asked.checks ? { ...asked, checks: checks as Check[] } : checks[0];
}

/** A request with what is left of its waits after `waited` milliseconds. */
export function withShorterWaits(asked: Asked, waited: number): Asked {
  const shorten = <T extends Asked>(check: T) => (check.wait_ms ? shortened(check, waited) : check);
  return asked.checks ? { ...asked, checks: asked.checks.map(shorten) } : shorten(asked);
}

/** The response to the whole request, from the `earlier` one and that to its `rest`. */
export function merged(earlier: Decided, later: Decided): Decided {
  if (!earlier.results || !later.results || earlier.results.length === later.results.length) return later;

  const others = later.results.values();
  const results = earlier.results.map((result) => (isMarked(result) ? others.next().value ?? result : result));
  return { allowed: results.every((result) => result.allowed), results };
}

function shortened<T extends Asked>(check: T, waited: number): T & { wait_ms: number } {
  return { ...check, wait_ms: Math.max((check.wait_ms ?? 0) - Math.floor(waited), 0) };
}

function isMarked(decision: Decided | undefined): boolean {
  return decision?.taken === false;
}
