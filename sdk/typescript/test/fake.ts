import { EventEmitter } from "node:events";
import { setImmediate } from "node:timers/promises";
import type { Connection } from "../src/wire/connection.js";
import { WaybillError } from "../src/wire/errors.js";
import { Lease } from "../src/wire/lease.js";

export interface Sent {
  subject: string;
  data: string;
  reply: string;
}

/** Replaces the connection to NATS. It records publishes, and replies to requests for the shard count itself. */
export class FakeConnection extends EventEmitter {
  readonly prefix = "wb.v1.";
  readonly lease = new Lease();
  readonly log = { debug() {}, info() {}, warn() {}, error() {} };
  readonly maxPayload = 1024;
  readonly defaultTimeoutMs = 10_000;
  shards = 16;
  isOnline = true;
  #sent: Sent[] = [];
  #inboxes = 0;
  readonly #routes = new Map<string, (msg: unknown) => void>();

  get connection(): Connection {
    const on = (event: string, listener: () => void) => {
      this.on(event, listener);
      return () => this.off(event, listener);
    };
    return new Proxy(this, {
      get: (target, key) => {
        const value: unknown = key === "on" ? on : Reflect.get(target, key);
        return typeof value === "function" ? value.bind(target) : value;
      },
    }) as unknown as Connection;
  }

  newInbox(): string {
    return `_INBOX.${++this.#inboxes}`;
  }

  subscribe(subject: string, receive: (msg: unknown) => void): { subject: string } {
    this.#routes.set(subject.split(".", 2).join("."), receive);
    return { subject };
  }

  async flush(): Promise<boolean> {
    return this.isOnline;
  }

  unsubscribe(): void {}

  forbidden(action: string): WaybillError {
    return new WaybillError("FORBIDDEN", action);
  }

  notConnected(): WaybillError {
    return new WaybillError("UNAVAILABLE", "not connected");
  }

  publish(subject: string, data: Uint8Array | string, reply = ""): boolean {
    if (!this.isOnline) return false;
    if (subject.endsWith("router.shards")) this.reply({ reply }, { shards: this.shards, time_ms: 1 });
    else this.#sent.push({ subject, data: Buffer.from(data).toString(), reply });
    return true;
  }

  reply({ reply }: { reply: string }, body: object): void {
    this.#routes.get(reply.split(".", 2).join("."))?.({ subject: reply, data: Buffer.from("{}"), json: () => body });
  }

  /** Lets pending promises run, and returns the messages that were sent since the previous call. */
  async take(): Promise<Sent[]> {
    await setImmediate();
    return this.#sent.splice(0);
  }
}
