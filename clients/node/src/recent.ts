/** A map keeps between this many entries and twice as many. */
const GENERATION = 25_000;

/** A map of bounded size. It forgets the entries that have not been used for the longest time. */
export class Recent<T> {
  #young = new Map<string, T>();
  #old = new Map<string, T>();

  get isEmpty(): boolean {
    return this.#young.size + this.#old.size === 0;
  }

  get(key: string): T | undefined {
    const old = this.#old.get(key);
    if (old !== undefined) this.set(key, old);
    return this.#young.get(key);
  }

  set(key: string, value: T): void {
    if (this.#young.size >= GENERATION) {
      this.#old = this.#young;
      this.#young = new Map();
    }
    this.#old.delete(key);
    this.#young.set(key, value);
  }

  delete(key: string): void {
    this.#young.delete(key);
    this.#old.delete(key);
  }
}
