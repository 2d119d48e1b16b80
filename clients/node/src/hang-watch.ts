import { DELAY_MAX } from './connection.js';
import { clearInterval, setInterval } from './timers.js';

/** The least silence that ends a request in the daemon's queue, in milliseconds. A short pause must not start all queued work at once. */
const QUEUE_SILENCE = 2000;

/** Tells a daemon that hangs from one that lets a request wait. */
export class HangWatch {
  readonly #timeout: number;
  readonly #probe: (timeout: number) => Promise<boolean>;
  /** The probes that are under way, by their timeout. */
  readonly #probes = new Map<number, Promise<boolean>>();
  #heardAt = -Infinity;

  /** `probe` resolves to true if the daemon is silent for that time. A connection that fails shows no hang. */
  constructor(timeout: number, probe: (timeout: number) => Promise<boolean>) {
    this.#timeout = timeout;
    this.#probe = probe;
  }

  /** Notes a response. */
  heard(): void {
    this.#heardAt = performance.now();
  }

  /** Watches a request that is sent now, until the returned function is called. */
  start(onHang: (cause: Error) => void): () => void {
    let timer: NodeJS.Timeout | undefined;
    let isOver = false;

    const watch = (silence: number) => {
      const since = performance.now();
      timer = setInterval(() => {
        clearInterval(timer);
        void this.#staysSilent(since, silence / 2).then((isSilent) => {
          if (isOver) return;
          if (isSilent) onHang(new Error(`it was silent for ${String(silence)} ms`));
          else watch(Math.max(this.#timeout, QUEUE_SILENCE));
        });
      }, Math.min(silence / 2, DELAY_MAX))?.unref();
    };

    watch(this.#timeout);
    return () => {
      isOver = true;
      clearInterval(timer);
    };
  }

  /** Whether the daemon has responded to nothing `since` that time, and then not to a probe. */
  async #staysSilent(since: number, timeout: number): Promise<boolean> {
    if (this.#heardAt > since) return false;

    const probe = this.#probes.get(timeout) ?? this.#probe(timeout).catch(() => false).finally(() => this.#probes.delete(timeout));
    this.#probes.set(timeout, probe);
    if (!await probe) this.heard();
    return this.#heardAt <= since;
  }
}
