import { setImmediate } from 'node:timers';
import { Connection, type Owner, type Request } from './connection.js';
import type { Endpoint } from './endpoint.js';

/** The most batches that are under way at once. With more than one, a check that waits for a peer doesn't stop all later ones. */
const BATCHES_MAX = 4;
const IDLE_MAX = 64;
/** The least time for which a daemon that hangs is asked on one connection, in milliseconds. */
const PROBE_TIMEOUT = 1000;

/** A request that the daemon may hold. It has a connection to itself. */
export interface Held extends Request {
  /** The milliseconds that it may take beyond the timeout. */
  wait: number;
  /** Tells the daemon to stop waiting, and fails the request. */
  signal?: AbortSignal;
}

/**
 * Distributes requests over the connections to one daemon. It sends them once in each turn of the event loop, after the
 * sockets have been read. So they share a write, and avoid a connection that has just been closed.
 */
export class Pool implements Owner {
  readonly #endpoint: Endpoint;
  readonly #timeout: number;
  #queue: Request[] = [];
  #held: Held[] = [];
  #isScheduled = false;
  readonly #idle: Connection[] = [];
  /** The connections that carry a batch. */
  readonly #shared = new Set<Connection>();
  /** The connections that carry a held request, each with a function to call afterwards. */
  readonly #alone = new Map<Connection, (() => void) | undefined>();
  #answeredAt = -Infinity;
  /** Set while the daemon hangs. Requests then fail at once, with this cause. */
  #silence: Error | undefined;

  constructor(endpoint: Endpoint, timeout: number) {
    this.#endpoint = endpoint;
    this.#timeout = timeout;
  }

  send(request: Request): void {
    this.#queue.push(request);
    this.#schedule();
  }

  sendHeld(request: Held): void {
    this.#held.push(request);
    this.#schedule();
  }

  /** Closes the idle connections. */
  close(): void {
    for (const connection of this.#idle.splice(0)) connection.destroy();
  }

  idle(connection: Connection): void {
    this.#answeredAt = performance.now();
    this.#free(connection);
    if (this.#idle.push(connection) > IDLE_MAX) this.#idle.shift()?.destroy();
  }

  closed(connection: Connection, unhandled: Request[]): void {
    const index = this.#idle.indexOf(connection);
    if (index >= 0) this.#idle.splice(index, 1);
    this.#queue = unhandled.concat(this.#queue);
    this.#free(connection);
  }

  silent(cause: Error): void {
    // A daemon that answers on other connections only holds this request.
    if (this.#silence || performance.now() - this.#answeredAt < this.#timeout / 2) return;
    this.#silence = cause;
    this.close();
    this.#probe();
  }

  #free(connection: Connection): void {
    if (!this.#shared.delete(connection)) {
      this.#alone.get(connection)?.();
      this.#alone.delete(connection);
    }
    if (this.#queue.length > 0) this.#schedule();
  }

  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    setImmediate(this.#flush);
  }

  readonly #flush = (): void => {
    this.#isScheduled = false;
    if (this.#queue.length > 0 && (this.#silence || this.#shared.size < BATCHES_MAX)) {
      const batch = this.#queue;
      this.#queue = [];
      const connection = this.#start(batch, this.#timeout);
      if (connection) this.#shared.add(connection);
    }
    if (this.#held.length > 0) for (const request of this.#held.splice(0)) this.#startHeld(request);
  };

  #startHeld(request: Held): void {
    const { signal, wait } = request;
    if (signal?.aborted) {
      request.fail(signal.reason);
      return;
    }
    const connection = this.#start([request], this.#timeout + wait);
    if (!connection) return;
    const leave = () => { connection.leave(signal?.reason); };
    signal?.addEventListener('abort', leave);
    this.#alone.set(connection, () => signal?.removeEventListener('abort', leave));
  }

  /** Sends the requests and returns their connection, or fails them. */
  #start(requests: Request[], timeout: number): Connection | undefined {
    try {
      if (this.#silence) throw this.#silence;
      const connection = this.#idle.pop() ?? new Connection(this.#endpoint, this);
      connection.send(requests, timeout);
      return connection;
    } catch (error) {
      for (const request of requests) request.fail(error);
      return undefined;
    }
  }

  /** Ends the silence when the daemon responds. A connection that fails ends it too, because that costs requests no wait. */
  #probe(): void {
    let isSilent = false;
    const end = () => { this.#silence = undefined; };
    const owner: Owner = { idle: (connection) => { connection.destroy(); }, closed: () => undefined, silent: () => { isSilent = true; } };
    const probe = { text: this.#endpoint.request('GET', '/healthz'), answer: end, fail: () => { if (isSilent) this.#probe(); else end(); } };
    new Connection(this.#endpoint, owner).send([probe], Math.max(this.#timeout, PROBE_TIMEOUT), true);
  }
}
