/** The key of the global function that the watchdog thread calls on the main thread while a deadline has passed. */
export const interruptKey = "waybill.interrupt";

/** The deadlines of the running handlers, in memory that the main thread writes and the watchdog thread reads. */
export class Deadlines {
  readonly #count: Int32Array;
  readonly #slots: BigInt64Array; // values of process.hrtime, or 0
  readonly #free: number[];

  static allocate(concurrency: number): Deadlines {
    return new Deadlines(new SharedArrayBuffer(8 * (1 + concurrency)));
  }

  constructor(readonly memory: SharedArrayBuffer) {
    this.#count = new Int32Array(memory, 0, 1);
    this.#slots = new BigInt64Array(memory, 8);
    this.#free = [...this.#slots.keys()];
  }

  /** Adds a deadline and returns its slot, or undefined if all are in use. */
  add(timeoutMs: number): number | undefined {
    const slot = this.#free.pop();
    if (slot === undefined) return undefined;
    this.#slots[slot] = process.hrtime.bigint() + BigInt(timeoutMs) * 1_000_000n;
    if (Atomics.add(this.#count, 0, 1) === 0) Atomics.notify(this.#count, 0);
    return slot;
  }

  delete(slot: number): void {
    this.#slots[slot] = 0n;
    Atomics.sub(this.#count, 0, 1);
    this.#free.push(slot);
  }

  /** Returns the slots whose deadlines passed more than marginMs ago. */
  expired(marginMs: number): number[] {
    const limit = process.hrtime.bigint() - BigInt(marginMs) * 1_000_000n;
    const slots: number[] = [];
    this.#slots.forEach((deadline, slot) => {
      if (deadline > 0n && deadline < limit) slots.push(slot);
    });
    return slots;
  }

  /** Resolves once there is a deadline. */
  async untilUsed(): Promise<void> {
    await Atomics.waitAsync(this.#count, 0, 0).value;
  }
}
