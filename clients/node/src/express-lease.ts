import type { IncomingMessage, ServerResponse } from 'node:http';
import { Refused, type Client, type Lease, type LeaseOptions, type Limit } from './index.js';

/** As in the stores, a key can be anything, such as a number or a header that is missing. */
type Wanted = (Omit<LeaseOptions, 'signal'> & { limit: Limit; key: unknown }) | undefined;
type Response = ServerResponse & { locals?: { lease?: Lease } };

/**
 * Middleware that holds a lease until the response is sent or the client has gone. `choose` returns the lease for a
 * request, or undefined for none. The handler finds the lease in `response.locals.lease`.
 */
export function holdLease<Request extends IncomingMessage>(client: Client, choose: (request: Request) => Wanted | Promise<Wanted>) {
  /** Returns whether to go on with the request. */
  async function hold(request: Request, response: Response): Promise<boolean> {
    const wanted = await choose(request);
    if (!wanted) return true;
    const signal = closing(request, response);
    try {
      const { limit, key, ...options } = wanted;
      const lease = await client.lease(limit, String(key), { ...options, signal });
      if (signal.aborted) await lease.end();
      signal.addEventListener('abort', () => void lease.end());
      (response.locals ??= {}).lease = lease;
      return !signal.aborted;
    } catch (error) {
      if (signal.aborted) return false;
      if (!(error instanceof Refused)) throw error;
      response.writeHead(error.status, { ...error.headers, 'content-type': 'text/plain' }).end('Too Many Requests');
      return false;
    }
  }

  return (request: Request, response: Response, next: (error?: unknown) => void): void => {
    hold(request, response).then((goesOn) => { if (goesOn) next(); }, next);
  };
}

/** Aborts when the response is over. A response that waits behind another on its connection has no event of its own. */
function closing({ socket }: IncomingMessage, response: ServerResponse): AbortSignal {
  if (response.closed || socket.destroyed) return AbortSignal.abort();
  const closed = new AbortController();
  const close = () => {
    socket.off('close', close);
    closed.abort();
  };
  socket.once('close', close);
  response.once('close', close);
  return closed.signal;
}
