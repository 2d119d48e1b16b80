// Chooses among the addresses of a client, and passes a request on if a node has not taken it.
import type { Request } from './connection.js';
import type { Endpoint } from './endpoint.js';
import { Pool } from './pool.js';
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

  constructor(readonly endpoint: Endpoint, timeout: number, log: NodeLog | undefined) {
    this.pool = new Pool(endpoint, timeout);
    this.#log = log;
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
    void this.pool.isReady().then((isReady) => {
      if (isReady) this.#setReady();
      else this.setDown('it is not ready', this.isSilent);
      this.#probeAt = performance.now() + PROBE_PAUSE;
    });
  }

  #setReady(): void {
    if (this.isDown) this.#log?.nodeIsBack(this.endpoint.name);
    this.isDown = false;
    this.isSilent = false;
  }
}

/** A request that any node can get. */
export interface Call {
  send(node: Node, receive: Request['receive'], fail: Request['fail']): void;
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

  /** Sends the call to the first of the `untried` nodes that is not down, or else to the first of all. */
  send(call: Call, untried = this.#all): void {
    const node = choose(untried, call.preferred);
    let hasFailed = false;
    const passOn = (cause: unknown, isSafe: boolean, isSilent: boolean) => {
      if (hasFailed || !this.areSeveral || call.signal?.aborted) return false;
      node.setDown(cause, isSilent);
      return isSafe && this.#sendToAnother(call, node, untried);
    };

    call.send(node, (response) => {
      // a node that is about to stop still decides, but closes its connections
      if (response.isLast && this.areSeveral) node.probeIfDue();

      // The node does not count as down, because each call must learn of the rejection.
      if (response.status === 401 && node !== this.#all[0] && !hasFailed) {
        this.#log?.tokenRejected(node.endpoint.name);
        call.skip(response);
        if (this.#sendToAnother(call, node, untried)) return;
      }

      const isSafe = isUntaken(response);
      if (response.status < 500 || !passOn(`status ${String(response.status)}`, isSafe, !isSafe)) call.receive(node, response);
    }, (cause, isUnsent = false) => {
      if (!passOn(cause, isUnsent, true)) call.fail(node, cause, isUnsent);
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

  /** Returns whether there is another. */
  #sendToAnother(call: Call, node: Node, untried: Node[]): boolean {
    const others = untried.filter((other) => other !== node);
    if (others.length > 0) this.send(call, others);
    return others.length > 0;
  }
}

function choose(nodes: Node[], preferred: Node | undefined): Node {
  if (preferred && !preferred.isSilent && nodes.includes(preferred)) return preferred;

  for (const node of nodes) {
    if (!node.isDown) return node;
    node.probeIfDue();
  }
  return nodes[0] as Node;
}
