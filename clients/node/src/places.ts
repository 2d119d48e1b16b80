/** The most checks that wait for peers at once. Each has a connection, so a burst would use up the file descriptors. */
const PLACES = 128;
/** A burst on one key leaves places for the others. */
const PLACES_OF_KEY = 32;

/** Runs at most `size` jobs at once, in the order of their arrival. */
class Semaphore {
  /** The jobs that run or wait. */
  jobs = 0;
  readonly #waiting: (() => void)[] = [];

  constructor(readonly size: number) {}

  async run<T>(job: () => Promise<T>): Promise<T> {
    if (++this.jobs > this.size) await new Promise<void>((resolve) => this.#waiting.push(resolve));
    try {
      return await job();
    } finally {
      this.jobs--;
      this.#waiting.shift()?.();
    }
  }
}

/** Bounds the checks that wait for peers. */
export class Places {
  readonly #all = new Semaphore(PLACES);
  readonly #byKey = new Map<string, Semaphore>();

  async run<T>(key: string, job: () => Promise<T>): Promise<T> {
    const own = this.#byKey.get(key) ?? new Semaphore(PLACES_OF_KEY);
    this.#byKey.set(key, own);
    try {
      return await own.run(() => this.#all.run(job));
    } finally {
      if (own.jobs === 0) this.#byKey.delete(key);
    }
  }
}
