import { setTimeout as sleep } from 'node:timers/promises';

import { Refused, type CheckOptions, type Client, type Limit } from './index.js';

/** As in the stores, a key can be anything, such as a number or a header that is missing. */
type Wanted = (CheckOptions & { limit: Limit; key: unknown }) | undefined;

/**
 * Returns a function for Hono, Next.js and other frameworks with web-standard requests. It resolves to a response with
 * status 429, or to undefined if the request may pass. `choose` returns the check for a request, or undefined for none.
 */
export function rateLimit<R extends Request = Request>(client: Client, choose: (request: R) => Wanted | Promise<Wanted>) {
  return async (request: R): Promise<Response | undefined> => {
    const wanted = await choose(request);
    if (!wanted) return undefined;

    const { limit, key, ...options } = wanted;
    const decision = await client.check(limit, String(key), options);
    if (decision.allowed) return decision.delay_ms > 0 ? sleep(decision.delay_ms, undefined) : undefined;

    const { status, headers } = new Refused(decision);
    return new Response('Too Many Requests', { status, headers });
  };
}
