// A node that can receive but not send keeps reopening its routes, so a withdrawn address counts as unreachable for
// this many checks even if it is announced again.
const withdrawnChecks = 5;
const minPatience = 2;
const maxPatience = 16;
const shrinkChecks = 60; // after which a smaller majority counts as the whole cluster

/**
 * Infers from the client addresses that a node announces whether the node reaches a majority of its cluster. A node
 * announces its own address and those of the nodes to which it has a route. Waybill's own nodes disconnect their
 * clients when they are isolated, but stock NATS servers do not.
 */
export class Membership {
  /** The addresses of the whole cluster. */
  members: readonly string[] = [];
  #announced: readonly string[] = [];
  readonly #withdrawn = new Map<string, number>(); // remaining checks
  #wasMinorityAtConnect: boolean | undefined; // undefined until the node's first announcement
  #stableChecks = 0;
  #minorityChecks = 0;
  #patience = minPatience; // doubles with each attempt to leave, because no majority may exist

  /** configuredSize stands in for the size of the cluster if the first node is already isolated. */
  constructor(private configuredSize: number) {}

  /** Forgets the announcements of a node that the client has left. */
  leave(): void {
    this.#announced = [];
    this.#wasMinorityAtConnect = undefined;
    this.#withdrawn.clear();
    this.#minorityChecks = 0;
    this.configuredSize = 0; // the configured addresses may all name one node
  }

  observe(announced: readonly string[]): void {
    for (const address of this.#announced) {
      if (!announced.includes(address)) this.#withdrawn.set(address, withdrawnChecks);
    }
    this.#announced = announced;
    this.#stableChecks = 0;
    if (announced.length >= this.members.length) this.members = announced;
    // With TLS, nats.js discards the addresses in the greeting, and the first announcement follows the login.
    if (announced.length > 0) this.#wasMinorityAtConnect ??= this.isMinority();
  }

  /**
   * Returns the addresses to dial: the configured ones, the previous one and the announced ones. The nodes of a
   * minority come last, and so does the previous address unless it may be that of a load balancer.
   */
  rank(configured: readonly string[], previous: string): string[] {
    const rankOf = (address: string) => {
      if (address === previous && !this.members.includes(address) && !this.#wasMinorityAtConnect) return 1;
      if (address === previous || (this.isMinority() && this.#reached().includes(address))) return 3;
      return configured.includes(address) ? 0 : 2;
    };
    return [...new Set([...configured, ...this.members])]
      .map((address) => ({ address, key: rankOf(address) + Math.random() }))
      .sort((a, b) => a.key - b.key)
      .map(({ address }) => address);
  }

  /** Returns the addresses of the nodes that the connected node reaches, including its own. */
  #reached(): string[] {
    return this.#announced.filter((address) => !this.#withdrawn.has(address));
  }

  isMinority(): boolean {
    const size = Math.max(this.members.length, this.configuredSize);
    return size > 1 && this.#announced.length > 0 && 2 * this.#reached().length <= size;
  }

  /** Records one check and reports whether the client should leave the node now. */
  check(): boolean {
    for (const [address, remaining] of this.#withdrawn) {
      if (remaining > 1) this.#withdrawn.set(address, remaining - 1);
      else this.#withdrawn.delete(address);
    }
    this.#stableChecks++;
    if (!this.isMinority()) {
      this.#minorityChecks = 0;
      this.#patience = minPatience;
      if (this.#stableChecks >= shrinkChecks) this.members = this.#announced;
      return false;
    }
    if (++this.#minorityChecks < this.#patience) return false;
    this.#minorityChecks = 0;
    this.#patience = Math.min(2 * this.#patience, maxPatience);
    return true;
  }
}
