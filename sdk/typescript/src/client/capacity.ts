const hungMs = 5000; // after a handler's timeout

interface Occupant {
  readonly deadline: number;
}

/** A limit on the handlers that run at once. Several jobs and stages can share one. */
export class Capacity {
  /** When a slot was last taken or freed. */
  movedAt = 0;
  /** Called after setAvailable has changed the number of slots. */
  onChange: (() => void) | undefined;
  #available: number;
  #used = 0;
  readonly #overdue = new Set<Occupant>();

  /** A size of Infinity leaves the limit to the routers, until setAvailable is called. */
  constructor(readonly size: number) {
    this.#available = size;
  }

  get freeSlots(): number {
    return this.#available - this.#used;
  }

  /** Whether every slot belongs to a handler that has long outlasted its timeout. */
  get isHung(): boolean {
    return [...this.#overdue].filter(({ deadline }) => deadline + hungMs < performance.now()).length >= this.size;
  }

  /** Sets the usable slots to the room in the ready handler processes, or to the mesh's default concurrency. */
  setAvailable(slots: number): void {
    if (slots === this.#available) return;
    this.#available = slots;
    this.onChange?.();
  }

  take(now: number): void {
    this.#used++;
    this.movedAt = now;
  }

  /** Records that a handler has timed out. It keeps its slot, so that hung handlers cannot accumulate. */
  markOverdue(occupant: Occupant): void {
    this.#overdue.add(occupant);
  }

  release(occupant: Occupant, now: number): void {
    this.#used--;
    this.#overdue.delete(occupant);
    this.movedAt = now;
  }
}
