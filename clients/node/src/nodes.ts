// Chooses among the addresses of a client, and passes a request on if a node has not taken it.
import type { Request } from './connection.js';
import type { Endpoint } from './endpoint.js';
import { CLOSED, Pool } from './pool.js';
import type { Response } from './wire.js';

/** The time between two probes of a node, in milliseconds. */
const PROBE_PAUSE = 1000;

/** Whether a response says that its request has changed nothing. */
export function isUntaken({ status, body }: Response): boolean {
  return status === 503 && body.includes('"taken":false');
}

/** Hears what happens to the nodes of a client with several addresses. */
export interface NodeLog {
  nodeLeft(name: string, cause: unknown): void;
  nodeIsBack(name: string): void;
  tokenRejected(name: string): void;
}

export class Node {
  readonly pool: Pool;
  /** Set from a failure until the node is ready again. */
  isDown = false;
  /** Whether it responds to nothing. A node that is only drained still serves its leases. */
  isSilent = false;
  readonly #log: NodeLog | undefined;
  #probeAt = 0;
  /** Set from the close of a connection until a probe has shown whether the node is ready. */
  #hasClosed = false;

  constructor(readonly endpoint: Endpoint, timeout: number, log: NodeLog | undefined) {
    this.pool = new Pool(endpoint, timeout, () => { this.#noteClose(); });
    this.#log = log;
  }

  /** Whether it may drain or stop. A node also closes connections that are idle. */
  get isClosing(): boolean {
    return this.#hasClosed && this.pool.mayBeRestarting;
  }

  setDown(cause: unknown, isSilent: boolean): void {
    if (!this.isDown) this.#log?.nodeLeft(this.endpoint.name, cause);
    this.isDown = true;
    this.isSilent = isSilent;
  }

  /** Requests start the probes, so a client that is no longer used leaves no timer behind. */
  probeIfDue(): void {
    if (performance.now() < this.#probeAt) return;

    this.#probeAt = Infinity;
    void this.pool.readiness().then((outcome) => {
      if (typeof outcome !== 'number') this.setDown(outcome, true);
      else if (outcome >= 500) this.setDown('it is not ready', this.isSilent);
      // a proxy that hides the route can't tell, so that counts as ready
      else this.#setReady();

      this.#probeAt = performance.now() + PROBE_PAUSE;
      this.#hasClosed = false;
    });
  }

  #noteClose(): void {
    if (this.isDown) return;

    this.#hasClosed = true;
    if (this.#probeAt < Infinity) this.#probeAt = 0;
  }

  #setReady(): void {
    if (this.isDown) this.#log?.nodeIsBack(this.endpoint.name);
    this.isDown = false;
    this.isSilent = false;
  }
}

type Send = (node: Node, receive: Request['receive'], fail: Request['fail']) => void;

/** A request that any node can get. */
export interface Call {
  send: Send;
  /** Asks a node without a share for a provisional decision. Undefined if the caller takes none. */
  sendProvisional?: Send;
  receive(node: Node, response: Response): void;
  fail(node: Node, cause: unknown, isUnsent: boolean): void;
  /** Gets the response of a node that has rejected the token, before the call goes to another. */
  skip(response: Response): void;
  /** The node to ask first, unless it is silent. */
  preferred?: Node;
  /** A failure after this has aborted is not the node's. */
  signal?: AbortSignal;
}

export class Nodes {
  readonly #all: Node[];
  readonly #log: NodeLog | undefined;

  constructor(endpoints: Endpoint[], timeout: number, log?: NodeLog) {
    this.#all = endpoints.map((endpoint) => new Node(endpoint, timeout, log));
    this.#log = log;
  }

  get areSeveral(): boolean {
    return this.#all.length > 1;
  }

  /**
   * Sends the call to the best of the `untried` nodes. `withoutShare` is the first address that has responded with 503,
   * and has taken nothing.
   */
  send(call: Call, untried = this.#all, withoutShare?: Node): void {
    const node = choose(untried, call.preferred);
    let hasFailed = false;

    // Goes on with a call that no node has taken. `end` gives the caller the last failure.
    const passOn = (end: () => void) => {
      const others = untried.filter((other) => other !== node);
      if (hasFailed || call.signal?.aborted) end();
      else if (others.length > 0) this.send(call, others, withoutShare);
      else if (withoutShare && call.sendProvisional) askProvisionally(call, withoutShare, end);
      else end();
    };
    const leave = (cause: unknown, isSilent: boolean) => {
      if (!hasFailed && this.areSeveral && !call.signal?.aborted) node.setDown(cause, isSilent);
    };

    call.send(node, (response) => {
      const { status } = response;
      const end = () => { call.receive(node, response); };
      // a node that drains or stops still decides, but closes its connections
      if (response.isLast && this.areSeveral) node.probeIfDue();

      if (status === 401 && node !== this.#all[0] && !hasFailed) {
        // The node does not count as down, because each call must learn of the rejection.
        this.#log?.tokenRejected(node.endpoint.name);
        call.skip(response);
        passOn(end);
      } else if (isUntaken(response)) {
        leave('status 503', false);
        withoutShare = this.#all.find((one) => one === node || one === withoutShare);
        passOn(end);
      } else {
        if (status >= 500) leave(`status ${String(status)}`, true);
        end();
      }
    }, (cause, isUnsent = false) => {
      const end = () => { call.fail(node, cause, isUnsent); };
      if (cause === CLOSED) {
        this.send(call, untried, withoutShare);
        return;
      }

      leave(cause, true);
      if (isUnsent) passOn(end);
      else end();
      hasFailed = true;
    });
  }

  /** Takes note that a node stops, and returns the others. One that has stopped earlier may be back. */
  leave(node: Node): Node[] {
    node.setDown('it stops', false);
    return this.#all.filter((other) => other !== node);
  }

  /** Closes the idle connections. */
  close(): void {
    for (const { pool } of this.#all) pool.close();
  }
}

/** Unless the node decides, the call ends as it would have without this. */
function askProvisionally(call: Call, node: Node, end: () => void): void {
  call.sendProvisional?.(node, (response) => {
    if (response.status === 200) call.receive(node, response);
    else end();
  }, (cause) => {
    if (cause === CLOSED) askProvisionally(call, node, end);
    else end();
  });
}

/** The first node that is neither closing nor down, or else the first that is not down, or else the first of all. */
function choose(nodes: Node[], preferred: Node | undefined): Node {
  if (preferred && !preferred.isSilent && nodes.includes(preferred)) return preferred;

  for (const node of nodes) {
    if (!node.isDown && (!node.isClosing || nodes.length === 1)) return node;
    node.probeIfDue();
  }
  return nodes.find((node) => !node.isDown) ?? nodes[0] as Node;
}
