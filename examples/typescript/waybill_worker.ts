// A Waybill client and worker that depends only on @nats-io/transport-node. It implements docs/reference/protocol.md.
//
// For a secured mesh, set NATS_NKEY to the user's key file and NATS_CA to the mesh's ca.pem.

import { randomBytes, randomInt } from "node:crypto";
import { readFileSync } from "node:fs";
import { hostname } from "node:os";
import {
  connect as connectNats, errors, headers as newHeaders, nkeyAuthenticator,
  type Msg, type MsgHdrs, type NatsConnection, type NodeConnectionOptions,
} from "@nats-io/transport-node";

const requestTimeoutMs = 10_000;
const leaseMs = 5000; // how long a revalidation reply remains usable
const outcomeRetentionMs = 60_000; // how long outcomes are kept for in-flight reports
const maxErrorBytes = 8 << 10; // the mesh truncates longer error texts
const unreservedReply = /^(?!wb\.|\$)/;
const securedCallReply = /^(_CALL\.[^.]+\.[^.]+)?$/; // the only safe reply subject of a call on a secured mesh

// WaybillError is an error with a protocol error code. TIMEOUT and UNAVAILABLE are retryable.
export class WaybillError extends Error {
  constructor(readonly code: string, message: string) {
    super(`${code}: ${message}`);
  }
}

// A handler throws Reject to dead-letter the message immediately.
export class Reject extends Error {}

// Delivery is one attempt at a message, or a function call, which has no id. Its signal aborts when the handler times
// out, when the delivery is revoked, or when the drain timeout expires during shutdown.
export interface Delivery {
  id: string;
  attempt: number;
  maxRetries: number;
  generation: number;
  headers: MsgHdrs;
  data: Uint8Array;
  text: string;
  signal: AbortSignal;
}

// Handler processes a delivery. Returning acknowledges the message, throwing Reject dead-letters it, and throwing any
// other error fails the attempt. A function handler's return value is sent as the JSON reply to a call and is discarded
// for a job.
export type Handler = (d: Delivery) => Promise<unknown>;

// FunctionName identifies a function. The namespace defaults to "default".
export interface FunctionName { id: string; namespace?: string }

// QueueConfig holds the options of a named queue under their protocol names.
export interface QueueConfig {
  type?: "standard" | "fifo";
  message_group_field?: string;
  concurrency?: number;
  max_retries?: number;
  backoff_ms?: number;
  timeout_ms?: number;
  max_priority?: number;
  priority_field?: string;
}

// Policy holds the options of a subscription under their protocol names.
export interface Policy {
  concurrency?: number;
  max_retries?: number;
  backoff_ms?: number;
  timeout_ms?: number;
  type?: "concurrent" | "fifo";
  retention?: string; // observers only: "forever", or a duration such as "24h"
  observer_id?: string;
  group?: string;
  filters?: unknown;
}

export interface PublishOptions {
  headers?: Record<string, string>;
  dedupId?: string;
  delayMs?: number;
  group?: string;
  priority?: number;
}

export interface PublishAck {
  seq: number;
  message_id: string;
  duplicate?: boolean;
  durability: string;
  listeners: number;
}

interface RefusedSubscription { ref: string; error: { code: string; message: string } }
interface RegisterReply {
  keepalive_ms: number;
  subscriptions?: { ref: string; deliver: string }[];
  functions?: { namespace: string; id: string; deliver: string }[];
  refused?: RefusedSubscription[];
  warnings?: string[];
}
interface Subscription { spec: Record<string, unknown>; handler: Handler; capacity: number; deliver: string; refused?: RefusedSubscription["error"] }
interface Running { done: Promise<void>; abort: AbortController; requeued: boolean }
interface Finished { outcome: string; text: string; at: number; sent: boolean }

const sleep = (ms: number) => new Promise<void>((done) => setTimeout(done, ms).unref());

// connect opens a connection that reconnects indefinitely. It uses the key file in NATS_NKEY and the CA in NATS_CA, if
// they are set.
export async function connect(servers = "nats://127.0.0.1:4222", options: NodeConnectionOptions = {}): Promise<Mesh> {
  const name = options.name ?? `${hostname()}/${process.argv[1]?.split("/").pop() ?? "node"}`;
  const login: NodeConnectionOptions = {};
  let user = "local";
  if (process.env.NATS_NKEY) {
    const lines = readFileSync(process.env.NATS_NKEY, "utf8").trim().split(/\r?\n/);
    login.authenticator = nkeyAuthenticator(new TextEncoder().encode(lines[lines.length - 1]));
    user = /^# waybill-user: *(\S+)/.exec(lines[0])?.[1] ?? user;
    if (user !== "local") login.inboxPrefix = `_INBOX_${user}`;
  }
  if (process.env.NATS_CA) login.tls = { caFile: process.env.NATS_CA };
  const nc = await connectNats({ ...login, ...options, servers, name, maxReconnectAttempts: -1, reconnectTimeWait: 100 });
  return new Mesh(nc, name, user);
}

// Mesh is a connection to a Waybill mesh. To run a worker, declare handlers with work, observe, listen or serve, and
// then call start.
export class Mesh {
  private readonly workerId = Array.from({ length: 22 }, () =>
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"[randomInt(62)]).join("");
  private readonly subscriptions = new Map<string, Subscription>(); // by ref
  private readonly functions = new Map<string, Subscription>(); // by <namespace>.<id>
  private readonly calls = new Set<Promise<void>>();
  private callSubscriptions: { unsubscribe(): void }[] = [];
  // Deliveries by their reply subjects, and the highest epoch of each shard.
  private readonly running = new Map<string, Running>();
  private readonly finished = new Map<string, Finished>(); // oldest first
  private readonly epochs = new Map<string, number>();
  private revision = 0;
  private draining = false;
  private keepaliveMs = 5000;
  private lastRegistration: Promise<unknown> = Promise.resolve();
  private renewing = false;
  private inbox = "";
  private keepaliveTimer?: NodeJS.Timeout;
  private readonly prefix: string; // of the subjects that name the user

  constructor(private readonly nc: NatsConnection, private readonly name: string, private readonly user = "local") {
    this.prefix = user === "local" ? "wb.v1" : `wb.v1.user.${user}`;
  }

  // Publish

  publishQueue(execution: string, route: string, data: string | Uint8Array, o: PublishOptions = {}): Promise<PublishAck> {
    return this.publish(`${this.prefix}.pub.queue.${execution}.${route}`, data, o);
  }

  publishTopic(topic: string, data: string | Uint8Array, o: PublishOptions = {}): Promise<PublishAck> {
    return this.publish(`${this.prefix}.pub.topic.${topic}`, data, o);
  }

  // enqueue adds a job for a function to a named queue. data is the function's input and can be any JSON value.
  enqueue(queue: string, f: FunctionName, data: unknown, o: PublishOptions & { receipt?: string } = {}): Promise<PublishAck> {
    const h = newHeaders();
    h.set("Waybill-Function", f.id);
    if (o.receipt !== undefined) h.set("Waybill-Receipt", o.receipt);
    return this.publish(`${this.prefix}.pub.job.${f.namespace ?? "default"}.${queue}`, JSON.stringify(data), o, h);
  }

  // define creates or updates a named queue and reports whether its definition changed.
  async define(queue: string, config: QueueConfig): Promise<boolean> {
    const r = await this.request<{ changed: boolean; warnings?: string[] }>(`${this.prefix}.registry.define`, JSON.stringify({ queue, config }));
    for (const warning of r.warnings ?? []) console.error("registry warning:", warning);
    return r.changed;
  }

  // call invokes a worker's function with a JSON value and returns its result.
  call<T>(f: FunctionName, data: unknown): Promise<T> {
    const reply = `_CALL.${this.user}.${randomBytes(16).toString("hex")}`; // all workers may publish to it, so it must be unguessable
    return this.request(`wb.v1.fn.${f.namespace ?? "default"}.${f.id}`, JSON.stringify(data), undefined, reply);
  }

  private publish(subject: string, data: string | Uint8Array, o: PublishOptions, h = newHeaders()): Promise<PublishAck> {
    for (const [name, value] of Object.entries(o.headers ?? {})) h.set(name, value);
    if (o.dedupId !== undefined) h.set("Nats-Msg-Id", o.dedupId);
    if (o.delayMs !== undefined) h.set("Waybill-Delay-Ms", String(o.delayMs));
    if (o.group !== undefined) h.set("Waybill-Group", o.group);
    if (o.priority !== undefined) h.set("Waybill-Priority", String(o.priority));
    return this.request(subject, data, h);
  }

  private async request<T>(subject: string, data: string | Uint8Array, h?: MsgHdrs, reply?: string): Promise<T> {
    let response: Msg;
    try {
      response = await this.nc.request(subject, data, { timeout: requestTimeoutMs, headers: h, reply, noMux: reply !== undefined });
    } catch (e) {
      const cause = e instanceof Error && e.cause ? e.cause : e;
      if (cause instanceof errors.NoRespondersError) throw new WaybillError("UNAVAILABLE", `no responders on ${subject}; the request was not executed`);
      if (cause instanceof errors.PermissionViolationError) throw new WaybillError("FORBIDDEN", `user ${this.user} may not send to ${subject}; nothing was stored`);
      throw new WaybillError("TIMEOUT", `no reply on ${subject}; the request may have been executed: ${cause}`);
    }
    const body = JSON.parse(response.string() || "{}");
    if (body?.error && body.code) throw new WaybillError(body.code, body.message);
    return body as T;
  }

  // Work

  // work declares a handler for a route's messages. Deliveries begin after start.
  work(execution: string, route: string, handler: Handler, policy: Policy = {}) {
    this.add({ execution, route, ...policy }, handler);
  }

  // observe handles a topic's messages from a durable queue.
  observe(topic: string, handler: Handler, policy: Policy = {}) {
    this.add({ kind: "observe", topic, ...policy }, handler);
  }

  // listen handles messages published to a topic while the worker is connected. Each message gets one attempt.
  listen(topic: string, handler: Handler, policy: Policy = {}) {
    this.add({ kind: "listen", topic, ...policy }, handler);
  }

  // serve handles calls and jobs for a function. concurrency limits the jobs in flight per queue.
  serve(f: FunctionName, handler: Handler, concurrency = 10) {
    const spec = { namespace: f.namespace ?? "default", id: f.id, concurrency };
    // There is no local limit, because the number of queues is unknown here.
    this.functions.set(`${spec.namespace}.${spec.id}`, { spec, handler, capacity: Infinity, deliver: "" });
  }

  private add(spec: Record<string, unknown>, handler: Handler) {
    const ref = String(this.subscriptions.size + 1);
    this.subscriptions.set(ref, { spec: { ref, ...spec }, handler, capacity: Number(spec.concurrency ?? 10), deliver: "" });
  }

  // start registers the worker. It throws a WaybillError if the mesh rejects the registration or any subscription.
  async start(): Promise<void> {
    const prefix = `${this.prefix}.worker.${this.workerId}`;
    this.inbox = `${this.user === "local" ? "_INBOX" : `_INBOX_${this.user}`}.${this.workerId}`;
    this.nc.subscribe(`${prefix}.probe`, { callback: guard((m) => void m.respond()) });
    this.nc.subscribe(`${prefix}.inflight`, { callback: guard((m) => this.reportInFlight(m)) });
    this.nc.subscribe(this.inbox, { callback: (_e, m) => {
      if (!m.headers?.code && m.json<{ known?: boolean }>().known === false) void this.renew();
    } });
    for (const [name, f] of this.functions) {
      const callback = guard((m) => {
        const pending = this.handleCall(f, m).finally(() => this.calls.delete(pending));
        this.calls.add(pending);
      }, this.nc.info?.auth_required ? securedCallReply : unreservedReply);
      this.callSubscriptions.push(this.nc.subscribe(`wb.v1.fn.${name}`, { queue: "fn", callback }));
    }
    void this.watchReconnects();
    await this.register();
    for (const s of this.subscriptions.values()) {
      if (s.refused) throw new WaybillError(s.refused.code, s.refused.message);
    }
    this.keepaliveTimer = setInterval(() => {
      void this.sendKeepalive().catch(() => undefined);
      for (const [reply, run] of this.running) {
        void this.revalidate(reply).then((valid) => valid === false && this.running.has(reply) && run.abort.abort(revoked));
      }
    }, this.keepaliveMs);
  }

  // register sends the full registration. Concurrent calls are serialized.
  private register(): Promise<void> {
    const registration = this.lastRegistration.then(() => this.sendRegistration());
    this.lastRegistration = registration.catch(() => undefined);
    return registration;
  }

  private async sendRegistration(): Promise<void> {
    this.revision++;
    const r = await this.request<RegisterReply>(`${this.prefix}.registry.register`, JSON.stringify({
      worker_id: this.workerId, name: this.name, sdk: "example-typescript", revision: this.revision,
      subscriptions: [...this.subscriptions.values()].map((s) => ({ ...s.spec, draining: this.draining })),
      functions: this.draining ? [] : [...this.functions.values()].map((f) => f.spec), jobs: !this.draining,
    }));
    this.keepaliveMs = r.keepalive_ms;
    for (const warning of r.warnings ?? []) console.error("registry warning:", warning);
    for (const { ref, error } of r.refused ?? []) this.subscriptions.get(ref)!.refused = error;
    for (const { ref, deliver } of r.subscriptions ?? []) {
      const s = this.subscriptions.get(ref)!;
      s.refused = undefined;
      this.subscribeDeliveries(s, deliver);
    }
    for (const { namespace, id, deliver } of r.functions ?? []) {
      this.subscribeDeliveries(this.functions.get(`${namespace}.${id}`)!, deliver);
    }
    await this.sendKeepalive();
  }

  private subscribeDeliveries(s: Subscription, deliver: string) {
    if (s.deliver === deliver) return;
    s.deliver = deliver;
    this.nc.subscribe(deliver, { callback: (_e, m) => this.receive(s, m) });
  }

  // sendKeepalive sends a keepalive and flushes the connection, which confirms that earlier outcomes reached the
  // server.
  private async sendKeepalive(): Promise<void> {
    const before = [...this.finished.values()];
    this.nc.publish(`${this.prefix}.keepalive.${this.workerId}`, JSON.stringify({ revision: this.revision, in_flight: this.running.size }), { reply: this.inbox });
    await this.nc.flush();
    for (const result of before) result.sent = true;
    this.pruneFinished();
  }

  private pruneFinished() {
    for (const [reply, result] of this.finished) {
      if (Date.now() - result.at < outcomeRetentionMs) return;
      if (result.sent) this.finished.delete(reply); // keep unconfirmed outcomes so that they can be resent
    }
  }

  // watchReconnects resends unconfirmed outcomes and registers again after each reconnect.
  private async watchReconnects(): Promise<void> {
    for await (const s of this.nc.status()) {
      if (s.type !== "reconnect") continue;
      for (const [reply, result] of this.finished) if (!result.sent) this.sendOutcome(reply, result);
      void this.renew();
    }
  }

  // renew repeats the registration until it is accepted.
  private async renew(): Promise<void> {
    if (this.renewing) return;
    this.renewing = true;
    for (let wait = 250; !this.nc.isClosed(); wait = Math.min(2 * wait, 10_000)) {
      try {
        await this.register();
        break;
      } catch (e) {
        console.error("registration failed:", e instanceof Error ? e.message : e);
        await sleep(wait);
      }
    }
    this.renewing = false;
  }

  // Handle deliveries

  private receive(s: Subscription, m: Msg) {
    const reply = m.reply ?? "";
    const { shard, token } = shardAndToken(reply);
    if (!token || this.isStaleEpoch(shard, numericHeader(m, "Waybill-Epoch")) || this.running.has(reply)) return;
    const result = this.finished.get(reply);
    if (result && result.outcome !== "cancelled") return this.sendOutcome(reply, result);
    // The mesh enforces the concurrency limit but does not count handlers that keep running after their timeout.
    // Requeue deliveries that exceed the limit.
    if (this.draining || s.capacity <= 0) return this.finish(reply, "cancelled", this.draining ? shutdown.message : "the worker is at its concurrency limit");
    s.capacity--;
    this.finished.delete(reply);
    const run: Running = { abort: new AbortController(), done: Promise.resolve(), requeued: false };
    this.running.set(reply, run);
    run.done = this.run(s, m, reply, run);
  }

  // isStaleEpoch reports whether epoch belongs to a former owner of the shard. Otherwise it records the epoch.
  private isStaleEpoch(shard: string, epoch: number): boolean {
    if (epoch < (this.epochs.get(shard) ?? 0)) return true;
    this.epochs.set(shard, epoch);
    return false;
  }

  // revalidate returns true if the delivery is assigned to this worker, false if it is
  // revoked, and undefined if that is undecided.
  private async revalidate(reply: string): Promise<boolean | undefined> {
    const { shard, token } = shardAndToken(reply);
    const request = JSON.stringify({ worker_id: this.workerId, tokens: [token] });
    for (let i = 0; i < 5; i++) {
      const sent = Date.now();
      const result = await this.request<{ valid?: string[]; revoked?: string[] }>(`${this.prefix}.revalidate.${shard}`, request).catch(() => undefined);
      if (result?.revoked?.length) return false;
      if (result?.valid?.length && Date.now() - sent < leaseMs) return true;
      await sleep(1000);
    }
    return undefined;
  }

  private async run(s: Subscription, m: Msg, reply: string, run: Running): Promise<void> {
    const { signal } = run.abort;
    const timer = startTimeout(m, run.abort);
    let outcome = "acknowledged", text = "";
    try {
      if (!(await this.revalidate(reply))) run.abort.abort(revoked);
      signal.throwIfAborted();
      await s.handler(toDelivery(m, signal));
    } catch (e) {
      text = errorMessage(e);
      outcome = e instanceof Reject ? "rejected" : signal.reason === shutdown ? "cancelled" : "failed";
    } finally {
      clearTimeout(timer);
    }
    s.capacity++; // free the slot first, because the outcome triggers the next delivery
    if (run.requeued) return;
    if (signal.reason !== revoked) return this.finish(reply, outcome, text);
    this.running.delete(reply);
    this.sendOutcome(reply, { outcome: "revoked", text: "", at: 0, sent: false });
  }

  private finish(reply: string, outcome: string, text: string) {
    this.running.delete(reply);
    const result = { outcome, text: truncateError(text), at: Date.now(), sent: false };
    this.finished.delete(reply); // reinsert to keep the map ordered by age
    this.finished.set(reply, result);
    this.sendOutcome(reply, result);
  }

  private sendOutcome(reply: string, result: Finished) {
    if (result.outcome === "acknowledged") return this.nc.publish(reply);
    const h = newHeaders();
    h.set("Waybill-Outcome", result.outcome);
    this.nc.publish(reply, result.text, { headers: h });
  }

  private reportInFlight(m: Msg) {
    const request = m.json<{ shard: string; epoch: number }>();
    this.isStaleEpoch(request.shard, request.epoch);
    this.pruneFinished();
    let capacity = this.nc.info!.max_payload / 2 - 64; // keep the reply under half of the maximum payload
    const fits = (item: unknown) => (capacity -= Buffer.byteLength(JSON.stringify(item)) + 1) >= 0;
    const inShard = (reply: string) => shardAndToken(reply).shard === request.shard;
    const running = [...this.running.keys()].filter(inShard).map((reply) => shardAndToken(reply).token).filter(fits);
    const finished = [...this.finished].reverse().filter(([reply]) => inShard(reply)) // the newest are the most likely to be lost
      .map(([reply, result]) => ({ token: shardAndToken(reply).token, outcome: result.outcome, error: result.text })).filter(fits);
    m.respond(JSON.stringify({ running, completed: finished }));
  }

  // Handle calls

  private async handleCall(f: Subscription, m: Msg): Promise<void> {
    const abort = new AbortController();
    const timer = startTimeout(m, abort);
    try {
      m.respond(JSON.stringify((await f.handler(toDelivery(m, abort.signal))) ?? null));
    } catch (e) {
      const code = e instanceof WaybillError ? e.code : "FUNCTION_FAILED";
      const h = newHeaders();
      h.set("Nats-Service-Error", code);
      h.set("Nats-Service-Error-Code", "502");
      m.respond(JSON.stringify({ code, message: errorMessage(e), error: { code: 502, description: `${code}: ${errorMessage(e)}` } }), { headers: h });
    } finally {
      clearTimeout(timer);
    }
  }

  // Stop

  // stop waits up to timeoutMs for running handlers, requeues the unfinished deliveries, and disconnects.
  async stop(timeoutMs = 25_000): Promise<void> {
    this.draining = true;
    if (this.inbox) {
      await this.register().catch(() => undefined); // best effort; the registry detects the shutdown anyway
      for (const s of this.callSubscriptions) s.unsubscribe();
      const ended = () => Promise.allSettled([...[...this.running.values()].map((r) => r.done), ...this.calls]);
      await Promise.race([ended(), sleep(timeoutMs)]);
      for (const r of this.running.values()) r.abort.abort(shutdown);
      await Promise.race([ended(), sleep(1000)]);
      for (const [reply, run] of this.running) {
        run.requeued = true; // ignore the handler's result
        this.finish(reply, "cancelled", shutdown.message);
      }
      clearInterval(this.keepaliveTimer);
      await this.nc.flush();
      await this.request(`${this.prefix}.registry.deregister`, JSON.stringify({ worker_id: this.workerId, revision: this.revision })).catch(() => undefined);
    }
    await this.nc.close();
  }
}

const revoked = new Error("the delivery is no longer assigned to this worker");
const shutdown = new Error("the worker is shutting down");

// guard wraps a request callback so that it drops requests with an invalid or oversized reply subject.
function guard(callback: (m: Msg) => void, valid = unreservedReply): (e: unknown, m: Msg) => void {
  return (e, m) => {
    if (e) return console.error("subscription failed:", errorMessage(e));
    const reply = m.reply ?? "";
    if (new TextEncoder().encode(reply).length <= 1024 && valid.test(reply)) callback(m);
  };
}

// shardAndToken parses wb.v1.outcome.<shard>.<token>. It returns empty strings for any other subject.
function shardAndToken(reply: string): { shard: string; token: string } {
  const [, shard = "", token = ""] = /^wb\.v1\.outcome\.([^.]+)\.([^.]+)$/.exec(reply) ?? [];
  return { shard, token };
}

function numericHeader(m: Msg, name: string): number {
  return Number(m.headers?.get(name) || 0);
}

function toDelivery(m: Msg, signal: AbortSignal): Delivery {
  return {
    id: m.headers?.get("Waybill-Message-Id") ?? "", attempt: numericHeader(m, "x-delivery-attempt"), maxRetries: numericHeader(m, "Waybill-Max-Retries"),
    generation: numericHeader(m, "Waybill-Generation"), headers: m.headers ?? newHeaders(), data: m.data, text: m.string(), signal,
  };
}

// startTimeout aborts a delivery or call when its timeout expires.
function startTimeout(m: Msg, abort: AbortController): NodeJS.Timeout | undefined {
  const limit = numericHeader(m, "Waybill-Timeout-Ms");
  if (limit <= 0) return undefined;
  return setTimeout(() => abort.abort(new Error(`handler timed out after ${limit} ms`)), Math.min(limit, 2 ** 31 - 1));
}

function errorMessage(e: unknown): string {
  return e instanceof Error ? e.message : String(e);
}

// truncateError shortens an error text to the length that the mesh stores.
function truncateError(text: string): string {
  return new TextDecoder().decode(new TextEncoder().encode(text).slice(0, maxErrorBytes));
}
