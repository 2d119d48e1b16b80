// Keeps track of the leases whose end no node has confirmed yet, so that no cost is dropped in silence.
import { causeText } from './errors.js';
import type { Decision } from './types.js';

/** How long a client that closes, or a process that has nothing else to do, waits for its settlements. In milliseconds. */
const CLOSING_WAIT = 2000;

/** The settlements of all clients that are neither completed nor given up. */
const open = new Set<Settlement>();

/** The end of a lease. `cost` is what it should count, and `kept` what it counts if no node hears of this. */
export class Settlement {
  readonly closed: Promise<void>;
  readonly #decision: Decision;
  #resolve: (() => void) | undefined;

  constructor(readonly owner: object, decision: Decision, readonly cost: number, readonly kept: number) {
    this.#decision = decision;
    this.closed = new Promise((resolve) => { this.#resolve = resolve; });
    if (open.size === 0) process.on('beforeExit', finishAll).on('exit', giveUpAll);
    open.add(this);
  }

  get isOpen(): boolean {
    return open.has(this);
  }

  close(): void {
    if (open.delete(this) && open.size === 0) process.off('beforeExit', finishAll).off('exit', giveUpAll);
    this.#resolve?.();
  }

  giveUp(cause: unknown): void {
    const isLoss = this.isOpen && this.cost !== this.kept;
    this.close();
    if (!isLoss) return;

    const { limit, key } = this.#decision;
    const what = `limit ${JSON.stringify(limit)}, key ${JSON.stringify(key)}, cost ${String(this.cost)} in place of ${String(this.kept)}`;
    const warning = new Error(`a settlement is given up: ${what}; ${causeText(cause)}`);
    warning.name = 'SpillgateWarning';
    // `emitWarning` waits for the next tick, and the process may exit before that
    process.emit('warning', warning);
  }
}

/** Waits briefly for the settlements of `owner`, or for all. Gives up those that are left. */
export async function finishSettlements(owner?: object): Promise<void> {
  const awaited = [...open].filter((settlement) => owner === undefined || settlement.owner === owner);
  if (awaited.length === 0) return;

  // this timer keeps the process alive, which the retries don't
  const timer = setTimeout(() => {
    for (const settlement of awaited) settlement.giveUp('no node has responded before the client closed');
  }, CLOSING_WAIT);
  await Promise.all(awaited.map(({ closed }) => closed));
  clearTimeout(timer);
}

function finishAll(): void {
  void finishSettlements();
}

function giveUpAll(): void {
  for (const settlement of open) settlement.giveUp('no node has responded before the process exited');
}
