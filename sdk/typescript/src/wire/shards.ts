import { limitOf } from "./async.js";
import type { Connection } from "./connection.js";
import { WaybillError } from "./errors.js";
import { queuePrefix, topicPrefix } from "./names.js";
import { decodeReply, exchange } from "./request.js";
import { xxhash64 } from "./xxhash.js";

const maxAgeMs = 10 * 60_000; // bounds the drift between the routers' clock and the estimate of it
const publishTtlMs = 30_000;
const requestTimeoutMs = 10_000;
const maxCachedShards = 1024;

/** Returns the shard of a queue or topic, given by its full name. */
export function shardOf(name: string, shards: number): number {
  return Number(xxhash64(shardKey(name)) % BigInt(shards));
}

function shardKey(name: string): string {
  if (name.startsWith(queuePrefix)) return name.slice(queuePrefix.length, name.lastIndexOf("/")); // the execution
  // The key of a topic is "<topic>::" cut at its first "::", which also removes a final colon of the topic.
  return name.startsWith(topicPrefix) ? name.slice(topicPrefix.length).replace(/:$/, "") : name;
}

/** Caches the shard count and the routers' clock. */
export class ShardInfo {
  count = 0;
  #routerTimeMs = 0;
  #receivedAt = -Infinity;
  #outage = "";
  readonly #shards = new Map<string, number>(); // by name, because the hash is slow

  constructor(private readonly connection: Connection) {}

  /** Returns the shard of a queue or topic, given by its full name. */
  shardOf(name: string): number {
    let shard = this.#shards.get(name);
    if (shard !== undefined) return shard;
    if (this.#shards.size === maxCachedShards) this.#shards.clear();
    shard = shardOf(name, this.count);
    this.#shards.set(name, shard);
    return shard;
  }

  isUsable(now: number): boolean {
    return now - this.#receivedAt < maxAgeMs;
  }

  invalidate(): void {
    this.#receivedAt = -Infinity;
  }

  /** Returns when a publish that is sent now expires, on the routers' clock. The local wall clock does not matter. */
  expiry(now: number): number {
    return this.#routerTimeMs + Math.floor(now - this.#receivedAt) + publishTtlMs;
  }

  /** Returns the reason that the mesh stores no messages, or "" if none is known. */
  outage(): string {
    if (this.#outage && performance.now() - this.#receivedAt < requestTimeoutMs) return this.#outage;
    if (!this.connection.isIsolated) return "";
    return "no quorum: the NATS node reaches at most half of its cluster (check `waybill cluster status`)";
  }

  async refresh(): Promise<void> {
    const subject = `${this.connection.prefix}router.shards`;
    const request = { subject, data: "", action: "publish", repeatMs: 1000 };
    const msg = await exchange(this.connection, request, limitOf(requestTimeoutMs));
    const reply = decodeReply<{ shards: number; time_ms: number; outage?: string }>(msg, subject);
    if (!(reply.shards >= 1))
      throw new WaybillError("INTERNAL", `invalid reply on ${subject}; the message was not sent`);
    this.count = reply.shards;
    this.#shards.clear();
    this.#routerTimeMs = reply.time_ms;
    this.#outage = reply.outage ?? "";
    this.#receivedAt = performance.now();
  }
}
