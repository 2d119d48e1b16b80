import type { Socket } from 'node:net';
import type { Endpoint } from './endpoint.js';
import { clearInterval, setInterval, turn } from './timers.js';
import { Reader, type Response } from './wire.js';

/** How long a request that nobody waits for may take, in milliseconds. */
export const BACKGROUND_TIMEOUT = 10_000;
/**
 * A timeout passes in this many ticks of a timer. While the application computes, at most one of them passes. So the
 * application's own delay can't use up the timeout.
 */
const TICKS = 4;
/** How long a daemon that responds to probes may hold a request, in milliseconds. A node does that while it asks its peers. */
const HOLD_MAX = 1000;
/** The longest delay that a timer accepts, in milliseconds. */
export const DELAY_MAX = 2 ** 31 - 1;

export interface Request {
  text: string;
  /** Gets the response. If `awaitsLate` is set, it can be called after `fail`. */
  receive(response: Response): void;
  /** `isUnsent` is true if no byte of the request has left the process. */
  fail(cause: unknown, isUnsent?: boolean): void;
  /** Whether the response is still read after the timeout. */
  awaitsLate?: boolean;
}

export interface Owner {
  /** The connection has responses to all its requests, and can take more. */
  idle(connection: Connection): void;
  /** The connection takes no more requests. The server has said that it won't handle those in `unhandled`. */
  closed(connection: Connection, unhandled: Request[]): void;
  /** The server closes the connection. */
  hungUp?(): void;
  /** Half of the timeout has passed without a byte from the server. Finds out whether it responds to a probe. */
  probe?(): Promise<boolean>;
  /** The timeout has passed without a byte from the server. */
  silent?(cause: Error): void;
}

/** A connection that sends a batch of requests with one write, and takes the next batch when all have a response. */
export class Connection {
  readonly #socket: Socket;
  readonly #reader = new Reader();
  #owner: Owner | undefined;
  #requests: Request[] = [];
  #received = 0;
  /** Until the connection is open, the socket keeps what is written. */
  #isOpen = false;
  #timer: NodeJS.Timeout | undefined;
  #timeout = 0;
  #ticks = 0;
  /** How many timeouts have passed since the last byte, and whether the server has responded to a probe during the latest. */
  #timeouts = 0;
  #isAlive: Promise<boolean> | undefined;

  constructor(endpoint: Endpoint, owner: Owner) {
    this.#owner = owner;
    // Only the timer of a batch keeps the process alive. A socket forgets that when it tries another address of its host.
    const progress = () => {
      this.#socket.unref();
      this.#progress();
    };
    this.#socket = endpoint.connect((bytes) => { this.#receive(bytes, false); }).unref()
      .on('connect', progress).on('secureConnect', progress)
      .prependListener(endpoint.openEvent, () => { this.#isOpen = true; })
      .on('end', () => {
        this.#owner?.hungUp?.();
        this.#receive('', true);
        this.destroy(new Error('the connection was closed'));
      })
      .on('error', (error) => {
        if (this.#isOpen) this.#owner?.hungUp?.();
        this.destroy(error);
      });
  }

  /** The requests fail if the server is silent for `timeout` milliseconds. In the background, they let the process exit. */
  send(requests: Request[], timeout: number, isBackground = false): void {
    this.#requests = requests;
    this.#received = 0;
    let text = '';
    for (const request of requests) text += request.text;
    this.#socket.write(text);
    this.#watch(timeout, isBackground);
  }

  /** Fails the requests, and tells the daemon to stop waiting for tokens. Late responses are still read. */
  leave(cause: unknown): void {
    // A request is not sent before the connection is open, and need not be now.
    if (!this.#isOpen || !this.#requests[this.#received]?.awaitsLate || !this.#owner) {
      this.destroy(cause);
      return;
    }
    this.#retire([]);
    for (const request of this.#requests) request.fail(cause);
    this.#socket.end();
    this.#watch(BACKGROUND_TIMEOUT, false);
  }

  /** Closes the connection. Its open requests fail. */
  destroy(cause?: unknown): void {
    const open = this.#takeOpen();
    this.#stopTimer();
    this.#socket.destroy();
    this.#retire([]);
    for (const request of open) request.fail(cause, !this.#isOpen);
  }

  #receive(bytes: string, isClosed: boolean): void {
    this.#reader.push(bytes);
    try {
      for (let response; (response = this.#reader.next(isClosed));) {
        const request = this.#requests[this.#received++];
        if (!request) throw new Error('a response has come without a request');
        if (response.isLast) this.#owner?.hungUp?.();
        request.receive(response);
        if (response.isLast) {
          this.#retire(this.#takeOpen());
          this.destroy();
          return;
        }
      }
    } catch (error) {
      this.destroy(error);
      return;
    }
    if (this.#received < this.#requests.length) this.#progress();
    else if (!this.#owner || isClosed || !this.#reader.isEmpty) this.destroy();
    else if (this.#received > 0) {
      this.#takeOpen();
      this.#owner.idle(this);
    }
  }

  /** Ends the batch, and returns its requests that have no response. */
  #takeOpen(): Request[] {
    const open = this.#requests.slice(this.#received);
    this.#requests = [];
    this.#received = 0;
    this.#timer?.unref();
    return open;
  }

  #retire(unhandled: Request[]): void {
    const owner = this.#owner;
    this.#owner = undefined;
    owner?.closed(this, unhandled);
  }

  /** Starts the timeout. The last batch's timer is used again, because a new one would add a tenth to the cost of a check. */
  #watch(timeout: number, isBackground: boolean): void {
    if (timeout !== this.#timeout) this.#stopTimer();
    this.#timeout = timeout;
    this.#progress();
    this.#timer ??= setInterval(this.#tick, Math.min(Math.ceil(timeout / TICKS), DELAY_MAX));
    if (isBackground) this.#timer?.unref();
    else this.#timer?.ref();
  }

  #stopTimer(): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  #progress(): void {
    this.#ticks = this.#timeouts = 0;
    this.#timer?.refresh();
  }

  readonly #tick = (): void => {
    if (this.#requests.length === 0) this.#stopTimer();
    else if (++this.#ticks === TICKS / 2) this.#isAlive = this.#timeout < HOLD_MAX ? this.#owner?.probe?.() : undefined;
    else if (this.#ticks === TICKS) void this.#expire();
  };

  /** Fails the requests, unless the server responds to probes and may be holding one of them. */
  async #expire(): Promise<void> {
    const probe = this.#isAlive;
    const isAlive = await probe;
    // The event loop reads its sockets before this turn ends.
    await turn();
    if (this.#ticks < TICKS || this.#requests.length === 0 || probe !== this.#isAlive) return;
    const waited = ++this.#timeouts * Math.max(this.#timeout, 1);
    if (isAlive && waited < HOLD_MAX) {
      this.#ticks = 0;
      return;
    }
    const cause = new Error(`it was silent for ${String(waited)} ms`);
    if (!isAlive) this.#owner?.silent?.(cause);
    this.leave(cause);
  }
}
