/** @internal Keeps publishes from overtaking an earlier one to their destination whose blob is still being uploaded. */
export class UploadOrder {
  readonly #lastTurns = new Map<string, Promise<unknown>>(); // by destination name; they never reject

  /** Calls send once the upload has succeeded, and the earlier publishes to the destinations were sent or have failed. */
  send<T>(destinations: readonly string[], upload: Promise<void> | undefined, send: () => Promise<T>): Promise<T> {
    if (!upload && !destinations.some((name) => this.#lastTurns.has(name))) return send();
    const earlier = destinations.flatMap((name) => this.#lastTurns.get(name) ?? []);
    const sent = Promise.all([upload, ...earlier]).then(() => ({ reply: send() }));
    const turn: Promise<void> = Promise.allSettled([sent, ...earlier]).then(() => {
      for (const name of destinations) if (this.#lastTurns.get(name) === turn) this.#lastTurns.delete(name);
    });
    for (const name of destinations) this.#lastTurns.set(name, turn);
    return sent.then(({ reply }) => reply);
  }

  /** Returns a promise for the end of the waits, or undefined if no publish is waiting. */
  idle(): Promise<unknown> | undefined {
    return this.#lastTurns.size > 0 ? Promise.all(this.#lastTurns.values()) : undefined;
  }
}
