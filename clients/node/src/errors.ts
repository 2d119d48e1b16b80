import type { Decision } from './types.js';

export class SpillgateError extends Error {
  override name = 'SpillgateError';
  /** @internal Whether the request has certainly changed nothing. */
  isUntaken = false;

  /**
   * `responseStatus` is the status of the daemon's response, or undefined if there was none. It is not called `status`,
   * because web frameworks would use that for their own response. `problem` is the kind of the error, like `unknown-limit`.
   */
  constructor(message: string, readonly responseStatus?: number, cause?: unknown, readonly problem?: string) {
    super(message, { cause });
  }

  /** Whether the daemon is gone, or can't decide at present. Otherwise it responded with an error that a retry does not change. */
  get unavailable(): boolean {
    return this.responseStatus === undefined || this.responseStatus >= 500;
  }
}

/** A lease was not granted. Express and Fastify turn `status` and `headers` into their response. */
export class Refused extends Error {
  override name = 'Refused';
  readonly status = 429;
  readonly headers: Record<string, string>;
  readonly #decision: Decision;

  constructor(decision: Decision, headers: Record<string, string> = {}) {
    super(`the limit ${decision.limit} refused the request: ${String(decision.reason)}`);
    this.#decision = decision;

    const wait = decision.retry_after_ms;
    this.headers = { ...headers, ...(wait !== null && { 'retry-after': String(Math.max(Math.ceil(wait / 1000), 1)) }) };
  }

  /** A getter, because loggers write out an error's properties, and the key may be a credential. */
  get decision(): Decision {
    return this.#decision;
  }
}

/** A lease was ended elsewhere, or could not be renewed in time. Others may have its tokens now. */
export class LeaseLost extends Error {
  override name = 'LeaseLost';
}

export function isUnavailable(error: unknown): boolean {
  return error instanceof SpillgateError && error.unavailable;
}

/** The text of a cause. A host with several addresses fails with an error for each. */
export function causeText(cause: unknown): string {
  return cause instanceof AggregateError ? cause.errors.join(', ') : String(cause);
}

export function hasStatus(error: unknown, status: number): boolean {
  return error instanceof SpillgateError && error.responseStatus === status;
}
