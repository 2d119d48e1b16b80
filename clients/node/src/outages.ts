import { causeText, type SpillgateError } from './errors.js';
import type { NodeLog } from './nodes.js';
import type { ClientOptions, Unavailable } from './types.js';

/** The least time between two warnings of one kind, in milliseconds. */
const WARNING_PAUSE = 60_000;
/** Failures that are closer than this belong to one outage, even if other calls succeed between them. */
const RECOVERY_TIME = 1000;

/** What happens to requests during an outage, and what has happened to them afterwards. */
const CONSEQUENCES: Record<Unavailable, [string, string]> = {
  allow: ['pass uncounted', 'passed uncounted'],
  deny: ['are denied', 'were denied'],
  error: ['fail', 'failed'],
  local: ['are counted only in this process, or pass if it does not know their limit,', 'were decided in this process'],
};

type Kind = 'outage' | 'callback' | 'end' | `token ${string}`;

/** Makes the calls without a response visible: by a counter, a callback and a warning. */
export class Outages implements NodeLog {
  count = 0;
  readonly #callback: ClientOptions['onUnavailable'];
  readonly #warnedAt: Partial<Record<Kind, number>> = {};
  readonly #consequence: [string, string];
  /** The count when the end of an outage was last reported. */
  #reported = 0;
  #failedAt = -Infinity;
  /** Whether a node has decided a request since then. */
  #hasDecided = false;

  constructor(unavailable: Unavailable, callback: ClientOptions['onUnavailable'] | null) {
    if (callback !== undefined && callback !== null && typeof callback !== 'function') throw new TypeError('onUnavailable must be a function');
    this.#callback = callback ?? undefined;
    this.#consequence = CONSEQUENCES[unavailable];
  }

  record(error: SpillgateError): void {
    if (this.#hasRecovered) this.#warnedAt.outage = -Infinity;
    this.#failedAt = performance.now();
    this.#hasDecided = false;
    this.count++;

    const text = `${error.message}. Requests ${this.#consequence[0]} until it answers, as the option \`unavailable\` decides`;
    if (this.#warn('outage', `${text}; calls so far: ${String(this.count)}`)) this.#warnedAt.end = -Infinity;

    // A callback that fails must not change the decision, or end the process.
    if (this.#callback) {
      Promise.try(() => this.#callback?.(error))
        .catch((thrown: unknown) => { this.#warn('callback', `onUnavailable has failed: ${String(thrown)}`); });
    }
  }

  /** Notes that a node has decided a request, which ends an outage. */
  decided(): void {
    this.#hasDecided = true;
    const missed = this.count - this.#reported;
    if (missed === 0) return;

    if (this.#hasRecovered) this.#warnedAt.end = -Infinity;
    if (this.#warn('end', `spillgate answers again; calls that ${this.#consequence[1]}: ${String(missed)}`)) this.#reported = this.count;
  }

  nodeLeft(name: string, cause: unknown): void {
    warn(`spillgate at ${name} has failed, so the other addresses are asked until it is ready: ${causeText(cause)}`);
  }

  nodeIsBack(name: string): void {
    warn(`spillgate at ${name} is ready again`);
  }

  tokenRejected(name: string): void {
    this.#warn(`token ${name}`, `spillgate at ${name} rejects the access token with status 401, so it is skipped. Calls that no other address decides fail`);
  }

  get #hasRecovered(): boolean {
    return this.#hasDecided && performance.now() - this.#failedAt >= RECOVERY_TIME;
  }

  /** Returns whether the warning was due. */
  #warn(kind: Kind, text: string): boolean {
    const now = performance.now();
    if (now - (this.#warnedAt[kind] ?? -Infinity) < WARNING_PAUSE) return false;

    this.#warnedAt[kind] = now;
    warn(text);
    return true;
  }
}

function warn(text: string): void {
  process.emitWarning(text, 'SpillgateWarning');
}
