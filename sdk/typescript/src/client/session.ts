import { randomBytes } from "node:crypto";
import { type Msg, headers as newHeaders } from "@nats-io/transport-node";
import { completes, type Limit, limitOf, sleep, Tasks, within } from "../wire/async.js";
import type { Codec } from "../wire/codec.js";
import type { Connection, Route } from "../wire/connection.js";
import { clientClosed, errorText, isTransient, WaybillError, wireError } from "../wire/errors.js";
import { decodeDeliveries } from "../wire/frames.js";
import { hasSafeReply, isDenied, isNoResponders, requestService } from "../wire/request.js";
import type { Tracing } from "../wire/tracing.js";
import type { Consumer, Executor, Runtime } from "./consumer.js";
import { logNotice } from "./dead-letter-log.js";
import { Line } from "./line.js";
import { LoopMonitor } from "./loop-monitor.js";
import { Revalidator } from "./revalidator.js";
import { Scheduler } from "./scheduler.js";
import { Tracker } from "./tracker.js";

/** Limits the requests that may safely fail. The registry detects a departed worker without them. */
export const bestEffortMs = 2000;
const minRegisterBackoffMs = 250;
const maxRegisterBackoffMs = 5000;
const renewalTimeoutMs = { min: 2000, max: 10_000 };
const stallMs = 10_000; // after which NATS can disconnect a blocked process
const pauseMs = 3000; // a stall from which a slow round trip is not evidence of a slow link
const maxLivenessMs = 600_000; // the mesh's default limit
const registerAction = "register as a worker";

/** A subscription or function in the session's registration. */
export interface Member {
  readonly kind: "subscriptions" | "functions";
  /** The subscription's ref, or <namespace>.<function id>. */
  readonly key: string;
  readonly consumer: Consumer;
  /** Returns the member's entry in a register request. */
  declaration(): object;
  /** Receives the id that the registry has assigned, or its reason for refusing the member. */
  onRegistered(result: string | WaybillError): void;
  /** Waits for the member's running handlers. Later calls return the same result. */
  drain(signal: AbortSignal | undefined): Promise<void>;
}

interface RegisterReply {
  keepalive_ms: number;
  deliver: string;
  subscriptions?: { ref: string; id: string }[];
  functions?: { namespace: string; id: string; deliver?: string }[];
  refused?: { ref: string; error: { code: string; message: string } }[];
  warnings?: string[];
}

interface Identity {
  readonly name: string;
  readonly namespace: string;
  readonly liveness_timeout_ms: number | undefined;
}

/** Represents a client as a worker. It registers, sends keepalives, receives deliveries and replies to routers. */
export class Session implements Runtime {
  readonly tracker: Tracker;
  readonly revalidator: Revalidator;
  readonly scheduler: Scheduler;
  readonly loop: LoopMonitor | undefined;
  readonly shared: Runtime["shared"];
  readonly members = new Set<Member>();
  /** Returns the declaration in each register request of an application's worker. */
  application: (() => object) | undefined;
  /** Jobs wait until this many functions are added, or those of the first would overtake higher priorities. */
  expectedFunctions = 0;
  readonly #id = randomBytes(11).toString("hex");
  readonly #unregistered = new Set<Member>(); // members whose first registration is pending
  readonly #withdrawn = new Set<Member>();
  readonly #refusals = new Map<Member, WaybillError>();
  readonly #consumers = new Map<string, Consumer>(); // by subscription id
  readonly #warnings = new Set<string>();
  readonly #tasks: Tasks;
  readonly #stopping = new AbortController();
  readonly #inbox: string;
  #probes: Route | undefined; // set once the session has started
  #deliveries: Route | undefined;
  #registrations: Promise<unknown> = Promise.resolve(); // the end of the chain that serializes them
  #revision = 0;
  #nextRef = 1;
  #isRenewing = false;
  #needsRenewal = false;
  #isClosing = false;
  #keepaliveMs = 1000;
  #keepaliveTimer: NodeJS.Timeout | undefined;
  #checkTimer: NodeJS.Timeout | undefined;
  #learnedLivenessMs: number | undefined;

  constructor(
    readonly connection: Connection,
    readonly tracing: Tracing,
    readonly drainTimeoutMs: number,
    readonly codec: Codec,
    private readonly identity: Identity,
    executor: Executor | undefined,
    readonly publishLate: Runtime["publishLate"],
  ) {
    this.#inbox = connection.newInbox();
    this.#tasks = new Tasks((error) => connection.log.error("worker task failed", { error: errorText(error) }));
    this.tracker = new Tracker((subject, frame) => {
      try {
        connection.publish(subject, frame);
      } catch (error) {
        // The router still obtains the outcomes from the next in-flight report.
        connection.log.warn("failed to send outcomes", { error: errorText(error) });
      }
    });
    this.revalidator = new Revalidator(connection, this.tracker, this.#id, this.#tasks);
    this.scheduler = new Scheduler(() => this.tracker.flush(), this.#tasks);
    this.loop = executor?.isIsolated ? undefined : new LoopMonitor();
    const scheduler = executor?.isIsolated ? undefined : this.scheduler;
    this.shared = executor && { executor, line: new Line(this.tracker, scheduler) };
    connection.on("connected", () => this.#onReconnect());
  }

  newRef(): string {
    return String(this.#nextRef++);
  }

  checkOpen(): void {
    if (this.#isClosing || this.connection.endError) throw this.connection.endError ?? clientClosed();
  }

  /**
   * Registers a member. On failure it leaves the session unchanged. action describes the member in a FORBIDDEN error.
   */
  async add(member: Member, action: string, limit: Limit): Promise<void> {
    this.checkOpen();
    const probes = this.#probes ?? this.#start();
    if ((this.#revision === 0 || probes.isDenied) && (await isDenied(this.connection, probes, limit))) {
      throw this.connection.forbidden(action);
    }
    this.checkOpen();
    this.members.add(member);
    this.#unregistered.add(member);
    try {
      await this.#serialize(limit, () => this.#registerNew(member, limit));
      const refusal = this.#refusals.get(member);
      if (refusal) throw refusal;
    } catch (error) {
      this.withdraw(member);
      this.unbind(member);
      this.#renew(); // the registry may have accepted the request anyway
      throw error;
    }
  }

  /** Sends the current registration with a short timeout. On failure it keeps trying in the background. */
  async update(): Promise<void> {
    if (this.#stopping.signal.aborted || !this.connection.isOnline) return; // a reconnect registers again
    const limit = limitOf(bestEffortMs);
    await this.#serialize(limit, () => this.#register([], limit)).catch(() => this.#renew());
  }

  /** Removes a member from later registrations. Until unbind is called, close still waits for its handlers. */
  withdraw(member: Member): void {
    this.members.delete(member);
    this.#unregistered.delete(member);
    this.#withdrawn.add(member);
  }

  /** Stops passing deliveries to a withdrawn member. */
  unbind(member: Member): void {
    this.#withdrawn.delete(member);
    this.#refusals.delete(member);
    for (const [id, consumer] of this.#consumers) if (consumer === member.consumer) this.#consumers.delete(id);
  }

  /** Drains all members and deregisters. It throws the first error of a member. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    this.#isClosing = true;
    const members = [...this.members, ...this.#withdrawn];
    for (const { consumer } of members) consumer.beginDrain();
    if (this.#revision > 0) await this.update();
    const results = await Promise.allSettled(members.map((member) => member.drain(signal)));
    this.#stopping.abort();
    clearInterval(this.#checkTimer);
    if (this.#revision > 0) await this.#deregister();
    clearTimeout(this.#keepaliveTimer);
    for (const result of results) if (result.status === "rejected") throw result.reason;
  }

  /** Waits for the background tasks. Call it after the connection has ended. */
  async wait(): Promise<void> {
    await Promise.all([this.#tasks.wait(), this.#registrations]);
  }

  #start(): Route {
    const { connection } = this;
    const serve = (verb: string, handle: (msg: Msg) => void) =>
      connection.subscribe(`${connection.prefix}worker.${this.#id}.${verb}`, (msg) => hasSafeReply(msg) && handle(msg));
    connection.subscribe(this.#inbox, (msg) => {
      if (!isNoResponders(msg) && msg.json<{ known?: boolean }>().known === false && !this.#isRenewing) this.#renew();
    });
    serve("inflight", (msg) => this.#reportInFlight(msg));
    serve("resend", (msg) => {
      const { shard, tokens } = msg.json<{ shard: string; tokens: string[] }>();
      this.tracker.resend(shard, tokens);
    });
    serve("warn", (msg) => this.#warn(msg.string()));
    serve("dead-letter", (msg) => logNotice(connection.log, msg.json()));
    serve("cancel", (msg) => this.#onCancelSignal(msg));
    let checkedAt = performance.now();
    this.#checkTimer = setInterval(() => {
      this.#checkStall(performance.now() - checkedAt);
      checkedAt = performance.now();
      if (connection.lease.isSlow) this.revalidator.discardDeferred();
      if (!connection.lease.isExpired) this.revalidator.checkDue();
      else if (this.#deliveries) this.#tasks.add(this.#sendKeepalive());
    }, 1000).unref();
    this.#probes = serve("probe", (msg) => msg.respond());
    return this.#probes;
  }

  /** Raises an unset liveness timeout after a stall, or a handler that blocks the event loop would never finish. */
  #checkStall(blockedMs: number): void {
    if (blockedMs > pauseMs) this.connection.lease.forgetRoundTrips();
    const configured = this.identity.liveness_timeout_ms;
    if (blockedMs < Math.max(stallMs, (configured ?? this.#learnedLivenessMs ?? 0) - stallMs)) return;
    if (!configured) {
      this.#learnedLivenessMs = Math.min(Math.round(2 * blockedMs + stallMs), maxLivenessMs);
      this.#renew();
    }
    this.connection.log.error(
      "the process was blocked, so its messages may run twice; run handlers that block with waybill-worker, or set a longer livenessTimeoutMs",
      { blocked_ms: Math.round(blockedMs), liveness_timeout_ms: configured ?? this.#learnedLivenessMs },
    );
  }

  #warn(warning: string): void {
    if (!this.#warnings.has(warning)) this.connection.log.warn("registry warning", { warning });
    this.#warnings.add(warning);
  }

  /** Runs task after the earlier ones, so that the registry receives registrations in order. */
  #serialize(limit: Limit, task: () => Promise<void>): Promise<void> {
    const result = this.#registrations.then(task);
    this.#registrations = result.catch(() => {});
    // The margin lets a task that has started report its own, more specific, error.
    const waiting = { deadline: limit.deadline + 100, signal: limit.signal };
    return within(
      result,
      waiting,
      () => new WaybillError("TIMEOUT", "timed out waiting for another registration of this client"),
    );
  }

  /** Registers all new members at once, so that thousands need only a few requests. */
  async #registerNew(member: Member, limit: Limit): Promise<void> {
    if (!this.#unregistered.has(member)) return;
    const batch = [...this.#unregistered];
    try {
      await this.#register(batch, limit);
    } catch (error) {
      if (batch.length === 1 || isTransient(error)) throw error;
      await this.#register([member], limit); // another member may have caused the rejection
    }
  }

  /** Sends the accepted members and the given new ones, and applies the reply. */
  async #register(added: Member[], limit: Limit, repeats = this.connection.isClustered): Promise<void> {
    if (this.#stopping.signal.aborted) throw clientClosed();
    const members = [...[...this.members].filter((member) => !this.#unregistered.has(member)), ...added];
    const declarations = (kind: Member["kind"]) => members.filter((m) => m.kind === kind).map((m) => m.declaration());
    const functions = declarations("functions");
    const request = {
      worker_id: this.#id,
      ...this.identity,
      liveness_timeout_ms: this.identity.liveness_timeout_ms ?? this.#learnedLivenessMs,
      sdk: "typescript",
      revision: ++this.#revision,
      outcomes: ["acknowledged", "failed", "rejected", "cancelled", "declined", "timeout"],
      frames: true,
      enforces_timeouts: true,
      application: this.application?.(),
      jobs: !this.#isClosing && this.expectedFunctions === 0,
      subscriptions: declarations("subscriptions"),
      functions,
    };
    const reply = await requestService<RegisterReply>(
      this.connection,
      "registry.register",
      request,
      registerAction,
      limit,
      { repeats },
    );
    this.#apply(
      reply,
      members.filter((member) => this.members.has(member)),
    );
    // A router may have sent a delivery before the NATS subscription existed. The keepalive makes it try again, and
    // its flush puts the subscriptions of new functions into effect.
    await completes(this.#sendKeepalive(), bestEffortMs);
    if (this.expectedFunctions > 0 && functions.length >= this.expectedFunctions) {
      this.expectedFunctions = 0;
      await this.#register([], limit); // accepts jobs, now that no delivery can precede its subscription id
    }
  }

  #apply(reply: RegisterReply, members: Member[]): void {
    const { connection } = this;
    const results = new Map<string, string | WaybillError>([
      ...(reply.subscriptions ?? []).map(({ ref, id }) => [ref, id] as const),
      ...(reply.functions ?? []).map((f) => [`${f.namespace}.${f.id}`, f.deliver?.split(".").pop() ?? ""] as const),
      ...(reply.refused ?? []).map(({ ref, error }) => [ref, wireError(error)] as const),
    ]);
    for (const member of members) {
      const result = results.get(member.key) ?? "";
      const isNew = this.#unregistered.delete(member);
      if (typeof result === "string") {
        this.#refusals.delete(member);
        if (result) this.#consumers.set(result, member.consumer);
      } else {
        this.#refusals.set(member, result);
        if (!isNew)
          connection.log.warn("registry rejected a previously accepted subscription; retrying", {
            error: result.message,
          });
      }
      member.onRegistered(result);
    }
    if (this.#deliveries?.subject !== reply.deliver) {
      if (this.#deliveries) this.#tasks.add(connection.drain(this.#deliveries));
      this.#deliveries = connection.subscribe(reply.deliver, (msg) => this.#receive(msg));
    }
    for (const warning of reply.warnings ?? []) this.#warn(warning);
    this.#keepaliveMs = reply.keepalive_ms || this.#keepaliveMs;
  }

  /** Registers again in the background until that succeeds. */
  #renew(): void {
    if (this.#revision === 0) return;
    this.#needsRenewal = true;
    if (this.#isRenewing) return;
    this.#isRenewing = true;
    this.#tasks.add(this.#keepRenewing());
  }

  async #keepRenewing(): Promise<void> {
    const { connection } = this;
    const { signal } = this.#stopping;
    const isWanted = () => !signal.aborted && connection.isOnline; // a reconnect starts a new renewal
    for (let waitMs = minRegisterBackoffMs; this.#needsRenewal && isWanted();) {
      this.#needsRenewal = false;
      // Each attempt sends one request, because a whole fleet may be registering. A cluster can lose it with a node.
      const { min, max } = renewalTimeoutMs;
      const limit = limitOf(connection.isClustered ? Math.min((min * waitMs) / minRegisterBackoffMs, max) : max);
      try {
        await this.#serialize(limit, () => this.#register([], limit, false));
      } catch (error) {
        if (!isWanted()) break;
        this.#needsRenewal = true;
        // The mesh may have a lower limit.
        if (error instanceof WaybillError && error.code === "INVALID_ARGS") this.#learnedLivenessMs = undefined;
        connection.log.warn("registration failed; retrying", { error: errorText(error), wait_ms: waitMs });
        await sleep(waitMs / 2 + (Math.random() * waitMs) / 2, signal);
        waitMs = Math.min(2 * waitMs, maxRegisterBackoffMs);
      }
    }
    this.#isRenewing = false;
  }

  #onReconnect(): void {
    if (this.#revision === 0) return;
    this.tracker.resendUnconfirmed();
    this.#tasks.add(this.#sendKeepalive());
    this.#renew();
  }

  /** Sends a keepalive and schedules the next one. Its flush confirms the earlier outcomes and renews the lease. */
  async #sendKeepalive(): Promise<void> {
    const { connection, tracker } = this;
    if (this.#stopping.signal.aborted) return;
    clearTimeout(this.#keepaliveTimer);
    this.#keepaliveTimer = setTimeout(() => {
      this.#tasks.add(this.#sendKeepalive());
      if (this.#refusals.size > 0) this.#renew();
    }, this.#keepaliveMs);
    const { settled } = tracker;
    tracker.flush();
    const body = JSON.stringify({
      revision: this.#revision,
      in_flight: tracker.held.size,
      reconnects: connection.reconnects,
      slow: connection.lease.isSlow || undefined,
    });
    const wasSent = connection.publish(`${connection.prefix}keepalive.${this.#id}`, body, this.#inbox);
    if (!wasSent || !(await connection.flush())) return;
    tracker.confirm(settled);
    this.revalidator.checkDue();
  }

  async #deregister(): Promise<void> {
    const { connection, tracker } = this;
    tracker.flush();
    await completes(connection.flush(), bestEffortMs); // the deliveries in transit arrive, and are requeued
    tracker.flush();
    if (!connection.isOnline) return;
    const request = { worker_id: this.#id, revision: this.#revision };
    try {
      await requestService(connection, "registry.deregister", request, registerAction, limitOf(bestEffortMs));
    } catch (error) {
      connection.log.debug("failed to deregister", { error: errorText(error) });
    }
  }

  #receive(msg: Msg): void {
    const shard = /^wb\.v1\.outcome\.([\w-]+)\.[^.]+$/.exec(msg.reply ?? "")?.[1];
    if (!shard) throw new Error("the deliveries have no valid reply subject for their outcomes");
    const { epoch, deliveries } = decodeDeliveries(msg.data);
    if (!this.tracker.observeOwner(shard, epoch)) return;
    for (const wire of deliveries) {
      const consumer = this.#consumers.get(wire.subscription);
      if (consumer) {
        const attempt = this.tracker.begin(shard, wire);
        if (attempt) consumer.receive(attempt);
      } else {
        // The registry's reply has not arrived yet. This status makes the router send the delivery again.
        const headers = newHeaders();
        headers.set("Status", "503");
        this.connection.publish(`wb.v1.outcome.${shard}.${wire.token}`, "", "", headers);
      }
    }
  }

  #reportInFlight(msg: Msg): void {
    const { shard, epoch } = msg.json<{ shard: string; epoch: number }>();
    this.tracker.observeOwner(shard, epoch);
    msg.respond(JSON.stringify(this.tracker.report(shard, this.connection.maxPayload / 2)));
  }

  #onCancelSignal(msg: Msg): void {
    const { shard, token, actor } = msg.json<{ shard: string; token: string; actor?: string }>();
    const attempt = this.tracker.cancel(shard, token);
    if (!attempt) return;
    this.connection.log.info("aborting the handler of a cancelled message", { ...attempt.logFields(), actor });
    attempt.abort("cancelled", `the message was cancelled${actor ? ` by ${actor}` : ""}`);
  }
}
