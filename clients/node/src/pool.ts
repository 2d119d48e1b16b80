import { Connection, type Owner, type Request } from './connection.js';
import type { Endpoint } from './endpoint.js';
import { HangWatch } from './hang-watch.js';
import { turn } from './timers.js';

/** The most batches that are under way at once. With more than one, a check that waits for a store doesn't stop all later ones. */
const BATCHES_MAX = 4;
/** The most requests of one lane that are under way at once. Without a bound, a burst would use up the file descriptors. */
const LANE_MAX = 32;
const IDLE_MAX = 64;
/** The least time for which a daemon that hangs is asked on one connection, in milliseconds. */
const PROBE_TIMEOUT = 1000;
/**
 * For how many milliseconds silence shows no hang, after a node has closed a connection. While systemd restarts the node,
 * new connections wait in its listening socket.
 */
const RESTART_TIME = 1000;

/** The cause for a request that is handed back, because its node has closed a connection. The node has not handled it. */
export const CLOSED = Symbol('closed');

/** Requests for leases, those that end one, and those that nobody waits for. One kind never waits for another. */
export type Lane = 'taking' | 'ending' | 'background';

/** The unsent requests of a lane, and how many more may be under way. */
interface Queue {
  requests: Held[];
  room: number;
}

/** A request that the daemon may hold. It has a connection to itself. */
export interface Held extends Request {
  /** The milliseconds that it may take beyond the timeout. */
  wait: number;
  /** Whether it fails sooner if the daemon hangs. */
  isWatched?: boolean;
  /** Tells the daemon to stop waiting, and fails the request. */
  signal?: AbortSignal;
  /** A request without a lane is sent at once. */
  lane?: Lane;
}

/**
 * Distributes requests over the connections to one daemon. It sends them once in each turn of the event loop, after the
 * sockets have been read. So they share a write, and avoid a connection that has just been closed.
 */
export class Pool implements Owner {
  readonly #endpoint: Endpoint;
  readonly #timeout: number;
  readonly #hangs: HangWatch;
  #queue: Request[] = [];
  readonly #held = new Map<Lane | undefined, Queue>();
  #isScheduled = false;
  readonly #idle: Connection[] = [];
  /** The connections that carry a batch. */
  readonly #shared = new Set<Connection>();
  /** The connections that carry a held request, each with a function to call afterwards. */
  readonly #alone = new Map<Connection, () => void>();
  readonly #onClose: () => void;
  #respondedAt = -Infinity;
  #closedAt = -Infinity;
  /** Set while the daemon hangs. Requests then fail at once, with this cause. */
  #silence: Error | undefined;
  #runningProbe: Promise<boolean> | undefined;

  /** `onClose` hears that the node has closed a connection. */
  constructor(endpoint: Endpoint, timeout: number, onClose: () => void) {
    this.#endpoint = endpoint;
    this.#timeout = timeout;
    this.#onClose = onClose;
    this.#hangs = new HangWatch(timeout, async (ms) => await this.#probe(ms) === 'silent' && !this.mayBeRestarting);
  }

  get mayBeRestarting(): boolean {
    return performance.now() - this.#closedAt < RESTART_TIME;
  }

  send(request: Request): void {
    this.#queue.push(request);
    this.#schedule();
  }

  sendHeld(request: Held): void {
    const { lane } = request;
    const queue = this.#held.get(lane) ?? { requests: [], room: lane ? LANE_MAX : Infinity };
    this.#held.set(lane, queue);
    queue.requests.push(request);
    this.#schedule();
  }

  /** Closes the idle connections. */
  close(): void {
    for (const connection of this.#idle.splice(0)) connection.destroy();
  }

  idle(connection: Connection): void {
    this.#respondedAt = performance.now();
    this.#hangs.heard();
    this.#free(connection);
    if (this.#idle.push(connection) > IDLE_MAX) this.#idle.shift()?.destroy();
  }

  closed(connection: Connection, unhandled: Request[]): void {
    const index = this.#idle.indexOf(connection);
    if (index >= 0) this.#idle.splice(index, 1);
    this.#free(connection);

    const unsent = this.mayBeRestarting ? this.#queue.splice(0) : [];
    for (const request of unhandled.concat(unsent)) request.fail(CLOSED, true);
  }

  hungUp(): void {
    this.#closedAt = performance.now();
    this.#onClose();
    // The node may close the others at any moment, and a request that crosses that is lost.
    this.close();
  }

  probe(): Promise<boolean> {
    if (this.mayBeRestarting) return Promise.resolve(true);
    return this.#runningProbe ??= this.#probe(this.#timeout / 2).then((outcome) => {
      this.#runningProbe = undefined;
      return typeof outcome === 'number';
    });
  }

  /** Asks whether the daemon should get requests. Returns the status of its response, or the cause of the failure. */
  async readiness(): Promise<unknown> {
    return this.#probe(Math.max(this.#timeout, PROBE_TIMEOUT), '/readyz').catch((error: unknown) => error);
  }

  silent(cause: Error): void {
    // A daemon that responds on other connections only holds this request.
    if (this.#silence || performance.now() - this.#respondedAt < this.#timeout / 2) return;
    this.#silence = cause;
    this.close();
    void this.#endSilence();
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
    void turn().then(this.#flush);
  }

  readonly #flush = (): void => {
    this.#isScheduled = false;
    if (this.#queue.length > 0 && (this.#silence || this.#shared.size < BATCHES_MAX)) {
      const batch = this.#queue;
      this.#queue = [];
      const connection = this.#start(batch, this.#timeout);
      if (connection) this.#shared.add(connection);
    }
    for (const queue of this.#held.values()) {
      for (let request; (queue.room > 0 || this.#silence) && (request = queue.requests.shift());) this.#startHeld(request, queue);
    }
  };

  #startHeld(request: Held, queue: Queue): void {
    const { signal, wait, isWatched } = request;
    if (signal?.aborted) {
      request.fail(signal.reason);
      return;
    }
    const connection = this.#start([request], this.#timeout + wait);
    if (!connection) return;

    const leave = () => { connection.leave(signal?.reason); };
    signal?.addEventListener('abort', leave);
    const stopWatching = isWatched ? this.#hangs.start((cause) => {
      this.silent(cause);
      connection.leave(cause);
    }) : undefined;

    queue.room--;
    this.#alone.set(connection, () => {
      stopWatching?.();
      signal?.removeEventListener('abort', leave);
      queue.room++;
      if (queue.requests.length > 0) this.#schedule();
    });
  }

  /** Sends the requests and returns their connection, or fails them. */
  #start(requests: Request[], timeout: number): Connection | undefined {
    try {
      if (this.#silence) throw this.#silence;
      const connection = this.#idle.pop() ?? new Connection(this.#endpoint, this);
      connection.send(requests, timeout);
      return connection;
    } catch (error) {
      for (const request of requests) request.fail(error, true);
      return undefined;
    }
  }

  /** Ends the silence when the daemon responds. A connection that fails ends it too, because that costs requests no wait. */
  async #endSilence(): Promise<void> {
    while (await this.#probe(Math.max(this.#timeout, PROBE_TIMEOUT)) === 'silent');
    this.#silence = undefined;
  }

  /** Sends a request that charges nothing, on a new connection. A number is the status of its response, and an object the error. */
  #probe(timeout: number, path = '/healthz'): Promise<number | 'silent' | Error> {
    return new Promise((resolve) => {
      const owner: Owner = { idle: (connection) => { connection.destroy(); }, closed: () => undefined, silent: () => { resolve('silent'); } };
      const probe: Request = { text: this.#endpoint.request('GET', path), receive: ({ status }) => { resolve(status); }, fail: (cause) => { resolve(cause as Error); } };
      new Connection(this.#endpoint, owner).send([probe], timeout, true);
    });
  }
}
