const maxUnansweredChecks = 3; // after a ping, on a cluster
const maxPatientChecks = 2; // after a ping, before a second connection tests a single server
const maxSilentChecks = 15; // on a single server, where the client has no alternative
const maxIdleChecks = 6; // exceeds the interval of a worker's heartbeat, which therefore is its only round trip
const minBusyChecks = 2; // consecutive checks with input, after which more input is expected

/**
 * Measures for how long a server has sent nothing. It counts checks instead of time, so that a pause of this process is
 * not mistaken for a hung server.
 */
export class Silence {
  #reads = 0;
  #writes = 0;
  #busyChecks = 0;
  #silentChecks = 0;
  #pingedAt = 0; // the silent check at which a ping became due

  /** Records the connection's total reads and writes at the end of a second, and reports whether a ping is due. */
  check(reads: number, writes: number): boolean {
    const hasRead = reads !== this.#reads;
    const expectsInput = writes !== this.#writes || this.#busyChecks >= minBusyChecks;
    this.#reads = reads;
    this.#writes = writes;
    if (hasRead) {
      this.#busyChecks++;
      this.#silentChecks = 0;
      this.#pingedAt = 0;
      return false;
    }
    this.#busyChecks = 0;
    this.#silentChecks++;
    if (this.#pingedAt > 0 || !(expectsInput || this.#silentChecks >= maxIdleChecks)) return false;
    this.#pingedAt = this.#silentChecks;
    return true;
  }

  /** Whether the reply to a ping is late, so that either the server hangs or the connection was dropped silently. */
  get isOverdue(): boolean {
    return this.#pingedAt > 0 && this.#silentChecks - this.#pingedAt >= maxPatientChecks;
  }

  isHung(isClustered: boolean): boolean {
    if (!isClustered) return this.#silentChecks >= maxSilentChecks;
    return this.#pingedAt > 0 && this.#silentChecks - this.#pingedAt >= maxUnansweredChecks;
  }
}
