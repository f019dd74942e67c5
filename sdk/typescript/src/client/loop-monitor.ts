/** The time after which a delivery that cannot start is declined. */
export const maxWaitMs = 100;
const checkIntervalMs = 20;
const memoryMs = 5 * 60_000;

/** Detects handlers that block the event loop, which then cannot decline deliveries. It is idle while none runs. */
export class LoopMonitor {
  #running = 0;
  #checkedAt = 0;
  #blockedAt = -Infinity;
  #timer: NodeJS.Timeout | undefined;

  wasRecentlyBlocked(now: number): boolean {
    return now - this.#blockedAt < memoryMs;
  }

  beginHandler(now: number): void {
    this.#check(now);
    this.#running++;
    this.#schedule();
  }

  endHandler(now: number): void {
    this.#check(now);
    this.#running--;
  }

  #check(now: number): void {
    if (this.#running > 0 && now - this.#checkedAt > maxWaitMs) this.#blockedAt = now;
    this.#checkedAt = now;
  }

  #schedule(): void {
    if (this.#timer || this.#running === 0) return;
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      this.#check(performance.now());
      this.#schedule();
    }, checkIntervalMs);
    this.#timer.unref();
  }
}
