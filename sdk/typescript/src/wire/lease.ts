/** Above the interval of keepalives, and well below the 15 s after which the mesh reassigns a worker's deliveries. */
export const leaseMs = 7000;

/**
 * Tracks whether the client has been in continuous contact with NATS. Each uninterrupted period is a term. A delivery
 * that was received in an earlier or expired term may have been reassigned while it waited in a buffer.
 */
export class Lease {
  term = 0;
  #renewedAt = -Infinity;
  #renewedAtWall = -Infinity; // the monotonic clock stops while the machine is suspended
  #slowRoundTrips = 0; // consecutive ones that do not overlap
  #countedAt = -Infinity;

  /** Whether the link is too slow to keep the lease. One slow round trip can be a pause of either side. */
  get isSlow(): boolean {
    return this.#slowRoundTrips >= 2;
  }

  get isExpired(): boolean {
    return !this.covers(this.term);
  }

  covers(term: number): boolean {
    return (
      term === this.term && performance.now() - this.#renewedAt < leaseMs && Date.now() - this.#renewedAtWall < leaseMs
    );
  }

  expire(): void {
    this.#renewedAt = -Infinity;
    this.forgetRoundTrips();
  }

  /** Discards the measurements of the link, including those in progress. */
  forgetRoundTrips(): void {
    this.#slowRoundTrips = 0;
    this.#countedAt = performance.now();
  }

  /** Call this before a round trip, and call its result once the round trip has succeeded. */
  beginRenewal(): () => void {
    const [startedAt, startedAtWall] = [performance.now(), Date.now()];
    return () => {
      if (performance.now() - startedAt < leaseMs / 2) {
        this.#slowRoundTrips = 0;
      } else if (startedAt >= this.#countedAt) {
        this.#slowRoundTrips++;
        this.#countedAt = performance.now();
      }
      if (this.isExpired) this.term++;
      this.#renewedAt = startedAt;
      this.#renewedAtWall = startedAtWall;
    };
  }
}
