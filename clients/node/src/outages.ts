import type { SpillgateError } from './errors.js';
import type { ClientOptions } from './types.js';

/** The least time between two warnings of one kind, in milliseconds. */
const WARNING_PAUSE = 60_000;

/** Makes the calls without a response visible: by a counter, a callback and a warning. */
export class Outages {
  count = 0;
  readonly #callback: ClientOptions['onUnavailable'];
  readonly #warnedAt = { outage: -Infinity, callback: -Infinity };

  constructor(callback: ClientOptions['onUnavailable']) {
    if (callback !== undefined && typeof callback !== 'function') throw new TypeError('onUnavailable must be a function');
    this.#callback = callback;
  }

  record(error: SpillgateError): void {
    this.count++;
    this.#warn('outage', `${error.message}. The option \`unavailable\` decides until it answers; calls so far: ${String(this.count)}`);
    // A callback that fails must not change the decision, or end the process.
    if (this.#callback) {
      new Promise((resolve) => { resolve(this.#callback?.(error)); })
        .catch((thrown: unknown) => { this.#warn('callback', `onUnavailable has failed: ${String(thrown)}`); });
    }
  }

  #warn(kind: 'outage' | 'callback', text: string): void {
    const now = performance.now();
    if (now - this.#warnedAt[kind] < WARNING_PAUSE) return;
    this.#warnedAt[kind] = now;
    process.emitWarning(text, 'SpillgateWarning');
  }
}
