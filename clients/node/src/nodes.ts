// Chooses among the addresses of a client, and passes a request on if a node has not taken it.
import type { Request } from './connection.js';
import type { Endpoint } from './endpoint.js';
import { Pool } from './pool.js';
import type { Response } from './wire.js';

/** The time between two probes of a node, in milliseconds. */
const PROBE_PAUSE = 1000;
/** A daemon of version 0.6.0 sets no mark, but it never takes a request that it rejects as draining. */
const UNTAKEN = /"taken":false|"urn:spillgate:problem:draining"/;

/** Whether a response says that its request has changed nothing. */
export function isUntaken({ status, body }: Response): boolean {
  return status === 503 && UNTAKEN.test(body);
}

export class Node {
  readonly pool: Pool;
  /** Set from a failure until the node is ready again. */
  isDown = false;
  /** Whether it responds to nothing. A node that is only drained still serves its leases. */
  isSilent = false;
  #probeAt = 0;

  constructor(readonly endpoint: Endpoint, timeout: number) {
    this.pool = new Pool(endpoint, timeout);
  }

  /** Requests start the probes, so a client that is no longer used leaves no timer behind. */
  probeIfDue(): void {
    if (performance.now() < this.#probeAt) return;

    this.#probeAt = Infinity;
    void this.pool.isReady().then((isReady) => {
      this.isDown = !isReady;
      this.isSilent &&= !isReady;
      this.#probeAt = performance.now() + PROBE_PAUSE;
    });
  }
}

/** A request that any node can get. */
export interface Call {
  send(node: Node, receive: Request['receive'], fail: Request['fail']): void;
  receive(node: Node, response: Response): void;
  fail(node: Node, cause: unknown, isUnsent: boolean): void;
  /** The node to ask first, unless it is silent. */
  preferred?: Node;
  /** A failure after this has aborted is not the node's. */
  signal?: AbortSignal;
}

export class Nodes {
  readonly #all: Node[];
  readonly #onDown: (name: string, cause: unknown) => void;

  constructor(endpoints: Endpoint[], timeout: number, onDown: (name: string, cause: unknown) => void = () => undefined) {
    this.#all = endpoints.map((endpoint) => new Node(endpoint, timeout));
    this.#onDown = onDown;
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
      this.#setDown(node, cause, isSilent);

      if (!isSafe || untried.length === 1) return false;
      this.send(call, untried.filter((other) => other !== node));
      return true;
    };

    call.send(node, (response) => {
      // a node that is about to stop still decides, but closes its connections
      if (response.isLast && this.areSeveral) node.probeIfDue();

      const isSafe = isUntaken(response);
      if (response.status < 500 || !passOn(`status ${String(response.status)}`, isSafe, !isSafe)) call.receive(node, response);
    }, (cause, isUnsent = false) => {
      if (!passOn(cause, isUnsent, true)) call.fail(node, cause, isUnsent);
      hasFailed = true;
    });
  }

  /** Takes note that a node stops, and returns the others. One that has stopped earlier may be back. */
  leave(node: Node): Node[] {
    this.#setDown(node, 'it stops', false);
    return this.#all.filter((other) => other !== node);
  }

  /** Closes the idle connections. */
  close(): void {
    for (const { pool } of this.#all) pool.close();
  }

  #setDown(node: Node, cause: unknown, isSilent: boolean): void {
    if (!node.isDown) this.#onDown(node.endpoint.name, cause);
    node.isDown = true;
    node.isSilent = isSilent;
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
