// What cannot be watched is asked for again and again, one request at a time.

/** @template Value */
export class Polled {
  /** Null until it has come, and after an error. @type {Value | null} */
  value = null;
  /** @type {Error | null} */
  error = null;
  #key = "";
  #answeredAt = -Infinity;
  #request = new AbortController();

  /**
   * Asks if the last response is older than `every` milliseconds. A new key makes it ask at once, and forget what it had.
   * @param {string} key
   * @param {number} every
   * @param {(signal: AbortSignal) => Promise<Value>} load
   * @param {() => void} [done]
   */
  async poll(key, every, load, done) {
    if (key === this.#key && Date.now() - this.#answeredAt < every) return;
    if (key !== this.#key) this.value = this.error = null;
    this.#request.abort();
    [this.#key, this.#answeredAt, this.#request] = [key, Infinity, new AbortController()];
    const { signal } = this.#request;
    const outcome = await load(signal).then(
      (value) => ({ value, error: null }),
      (error) => ({ value: null, error }),
    );
    if (signal.aborted) return;
    Object.assign(this, outcome);
    this.#answeredAt = Date.now();
    done?.();
  }
}
