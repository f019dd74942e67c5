import type { Capacity } from "./capacity.js";
import { Line } from "./line.js";
import type { Scheduler } from "./scheduler.js";
import type { Attempt, LineOwner, Tracker } from "./tracker.js";

/** The lines of a worker, one for each of its capacities. */
export class SharedLines {
  readonly #lines = new Map<Capacity, Line>();

  constructor(
    private readonly tracker: Tracker,
    private readonly scheduler: Scheduler,
  ) {}

  /** Whether hung handlers occupy all slots of some line. */
  get isHung(): boolean {
    return [...this.#lines.values()].some((line) => line.isHung);
  }

  lineOf(capacity: Capacity): Line {
    const existing = this.#lines.get(capacity);
    if (existing) return existing;
    const line = new Line(capacity.size, this.tracker, this.scheduler);
    capacity.onChange = () => line.setAvailable(capacity.available);
    capacity.onChange();
    this.#lines.set(capacity, line);
    return line;
  }
}

/**
 * Returns a function that passes a delivery through the lines in order, and runs it once it has a slot in each. A
 * delivery that waits for its handler's own limit therefore occupies no slot that other handlers could use.
 */
export function chainLines(lines: readonly Line[], owner: LineOwner): (attempt: Attempt) => void {
  const [first, ...rest] = lines as [Line, ...Line[]];
  if (rest.length === 0) return (attempt) => first.submit(attempt, owner);
  const run = chainLines(rest, {
    run: owner.run,
    admit(attempt) {
      const isAdmitted = owner.admit(attempt);
      if (!isAdmitted) first.release();
      return isAdmitted;
    },
    decline(attempt) {
      owner.decline(attempt);
      first.release();
    },
  });
  return chainLines([first], { ...owner, run });
}
