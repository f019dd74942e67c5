import { randomBytes } from "node:crypto";
import { EventEmitter } from "node:events";
import { errors, type Msg, type MsgHdrs, type NatsConnection, type Subscription } from "@nats-io/transport-node";
import { Tasks } from "./async.js";
import { type Dialer, WithdrawnError } from "./dialer.js";
import { clientClosed, errorText, isTransient, WaybillError } from "./errors.js";
import { Lease } from "./lease.js";
import type { Logger } from "./logger.js";
import { Membership } from "./membership.js";
import { sizeRemedy } from "./packed.js";
import { search } from "./search.js";
import { Silence } from "./silence.js";

export const localUser = "local";

const checkIntervalMs = 1000;
const probeTimeoutMs = { first: 5000, reconnect: 2000 };

/** A subscription that outlives reconnects. */
export interface Route {
  readonly subject: string;
  readonly queue: string | undefined;
  readonly receive: (msg: Msg) => void;
  /** Set once NATS has denied the subscription. */
  isDenied: boolean;
  current?: Subscription;
}

interface Events {
  connected(): void;
  disconnected(): void;
  /** NATS denied a publish. */
  denied(subject: string): void;
  /** The connection has ended for good. */
  ended(): void;
}

/**
 * The client's connection to NATS. It replaces the reconnect logic of nats.js, which forgets the addresses that an
 * isolated node withdraws, cannot leave a hung node while a write is blocked, and does not report refused logins.
 */
export class Connection {
  readonly lease = new Lease();
  /** The start of the subjects that name the client's user, including the final dot. */
  readonly prefix: string;
  /** The start of the subjects that only services can publish to, including the final dot. */
  readonly inboxPrefix: string;
  isClustered = false;
  /** Whether NATS authenticates clients, and may therefore deny subjects. */
  isSecured = false;
  reconnects = 0;
  #reconnectedAt = -Infinity;
  /** Why the connection has ended for good. */
  endError: WaybillError | undefined;

  #nc: NatsConnection | undefined; // undefined while disconnected
  #maxPayloadAtLogin = 0; // nats.js discards the INFO of a closed connection
  #address = "";
  readonly #routes = new Set<Route>();
  readonly #roundTrips = { started: 0, completed: 0 };
  readonly #flushes = new Set<(flushed: boolean) => void>();
  readonly #events = new EventEmitter().setMaxListeners(0);
  readonly #membership: Membership;
  readonly #ending = new AbortController();
  readonly #tasks = new Tasks((error) => this.log.error("connection task failed", { error: errorText(error) }));

  constructor(
    private readonly dialer: Dialer,
    readonly user: string,
    readonly log: Logger,
  ) {
    this.prefix = user === localUser ? "wb.v1." : `wb.v1.user.${user}.`;
    this.inboxPrefix = user === localUser ? "_INBOX." : `_INBOX_${user}.`;
    this.#membership = new Membership(dialer.addresses.length);
  }

  get isOnline(): boolean {
    return this.#nc?.isClosed() === false;
  }

  /** The size limit of a message, which NATS can change with any INFO. */
  get maxPayload(): number {
    return this.#nc?.info?.max_payload ?? this.#maxPayloadAtLogin;
  }

  get isIsolated(): boolean {
    return this.#membership.isMinority();
  }

  /** The default timeout of operations that must outlast a failover, which stalls a cluster for up to 15 s. */
  get defaultTimeoutMs(): number {
    return this.isClustered ? 25_000 : 10_000;
  }

  /** Adds a listener and returns a function that removes it. */
  on<E extends keyof Events>(event: E, listener: Events[E]): () => void {
    this.#events.on(event, listener);
    return () => void this.#events.off(event, listener);
  }

  newInbox(): string {
    return this.inboxPrefix + randomBytes(12).toString("base64url");
  }

  /** Returns the error for an action that NATS denied, such as "call function f". */
  forbidden(action: string): WaybillError {
    const who = this.user === localUser ? "this NATS login" : `user ${this.user}`;
    const remedy = "an administrator can list roles and restrictions with `waybill user ls`";
    return new WaybillError("FORBIDDEN", `${who} may not ${action} (${remedy})`);
  }

  notConnected(): WaybillError {
    const remedy = "check that `waybill up` is running";
    return new WaybillError(
      "UNAVAILABLE",
      `not connected to the mesh at ${this.#address}; nothing was sent (${remedy})`,
    );
  }

  /** Connects for the first time, and then keeps the connection up until close is called. */
  async open(signal?: AbortSignal): Promise<void> {
    const nc = await this.#dialAny(signal);
    this.isSecured = this.user !== localUser || (this.dialer.hasLogin && nc.info?.auth_required === true);
    this.#tasks.add(this.#run(nc));
  }

  async close(): Promise<void> {
    this.#end(clientClosed());
    await this.#nc?.close();
    await this.#tasks.wait();
  }

  /**
   * Sends a message and returns true, or returns false if the client is disconnected. Nothing is buffered.
   *
   * @throws PAYLOAD_TOO_LARGE
   */
  publish(subject: string, data: Uint8Array | string, reply = "", headers?: MsgHdrs): boolean {
    if (!this.#nc || this.#nc.isClosed()) return false;
    try {
      this.#nc.publish(subject, data, headers ? { reply, headers } : { reply });
      return true;
    } catch (cause) {
      if (!errorText(cause).includes("max_payload")) throw new WaybillError("INTERNAL", errorText(cause), { cause });
      throw this.tooLarge();
    }
  }

  tooLarge(): WaybillError {
    const detail = `the message exceeds the limit of ${this.maxPayload} bytes: ${sizeRemedy}`;
    return new WaybillError("PAYLOAD_TOO_LARGE", detail);
  }

  /** Makes a round trip to NATS, which renews the lease. The result is false if the connection is down or is lost first. */
  flush(): Promise<boolean> {
    if (!this.#nc) return Promise.resolve(false);
    const { promise, resolve } = Promise.withResolvers<boolean>();
    this.#flushes.add(resolve); // nats.js never settles the flushes of a closed connection
    const renew = this.lease.beginRenewal();
    this.#roundTrips.started++;
    this.#nc.flush().then(
      () => {
        this.#roundTrips.completed++;
        renew();
        resolve(true);
      },
      () => resolve(false),
    );
    return promise.finally(() => this.#flushes.delete(resolve));
  }

  subscribe(subject: string, receive: (msg: Msg) => void, queue?: string): Route {
    const route = { subject, queue, receive, isDenied: false };
    this.#routes.add(route);
    this.#attach(route);
    return route;
  }

  unsubscribe(route: Route): void {
    this.#routes.delete(route);
    route.current?.unsubscribe();
  }

  /** Unsubscribes, but still receives the messages that NATS has already sent. */
  async drain(route: Route): Promise<void> {
    this.#routes.delete(route);
    route.current?.drain().catch(() => {}); // fails only if the subscription has ended already
    await this.flush();
  }

  #attach(route: Route): void {
    if (!this.#nc || this.#nc.isClosed()) return;
    const callback = (error: Error | null, msg: Msg) => {
      try {
        if (error) route.isDenied = true;
        else route.receive(msg);
      } catch (thrown) {
        // nats.js would print the exception to the console instead of the logger.
        this.log.warn("ignoring malformed message", { subject: route.subject, error: errorText(thrown) });
      }
    };
    route.current = this.#nc.subscribe(route.subject, route.queue ? { callback, queue: route.queue } : { callback });
  }

  #end(error: WaybillError): void {
    if (this.endError) return;
    this.endError = error;
    this.#ending.abort();
    this.#events.emit("ended");
  }

  async #run(first: NatsConnection): Promise<void> {
    for (let nc: NatsConnection | undefined = first; nc;) {
      const cause = await this.#serve(nc);
      if (this.endError) return;
      this.log.warn("connection to the mesh lost; reconnecting", { server: this.#address, error: cause });
      nc = await this.#reconnect(/authentication revoked/i.test(cause));
      if (!nc) return;
      this.reconnects++;
      this.#reconnectedAt = performance.now();
      this.log.info("reconnected to the mesh", { server: this.#address });
    }
  }

  /**
   * Reports whether the restart of a single node may explain why no service has received a request that was first sent
   * at began. The node stops its services up to 2 s before NATS, and starts them after it.
   */
  mayBeRestarting(began: number): boolean {
    return performance.now() - began < 2000 || this.hasJustReconnected;
  }

  /** Whether the services and other clients may still be absent after a restart. */
  get hasJustReconnected(): boolean {
    return performance.now() - this.#reconnectedAt < 10_000;
  }

  /** Makes close wait for a task, which must end with the connection. */
  own(task: Promise<void>): void {
    this.#tasks.add(task);
  }

  /** Uses nc until it is closed, and returns the cause. */
  async #serve(nc: NatsConnection): Promise<string> {
    if (this.endError || nc.isClosed()) return nc.close().then(() => "closed during the login");
    this.#nc = nc;
    this.#maxPayloadAtLogin = nc.info?.max_payload ?? 0;
    this.isClustered = Boolean(nc.info?.cluster);
    this.#observeCluster(nc);
    this.lease.beginRenewal()(); // a new connection holds no old deliveries
    for (const route of this.#routes) this.#attach(route);
    this.#tasks.add(this.#readStatus(nc));
    let cause = "closed by the server";
    const timer = this.#watch(nc, (reason) => {
      cause = reason;
      return nc.close();
    });
    this.#events.emit("connected");
    const error = await nc.closed();
    clearInterval(timer);
    this.#nc = undefined;
    this.lease.expire();
    for (const resolve of this.#flushes) resolve(false);
    this.#events.emit("disconnected");
    return error ? errorText(error) : cause;
  }

  async #readStatus(nc: NatsConnection): Promise<void> {
    for await (const status of nc.status()) {
      if (status.type === "update") this.#observeCluster(nc);
      if (status.type !== "error") continue;
      const { error } = status;
      this.log.debug("NATS connection error", { error: errorText(error) });
      if (error instanceof errors.PermissionViolationError && error.operation === "publish") {
        this.#events.emit("denied", error.subject);
      }
    }
  }

  #observeCluster(nc: NatsConnection): void {
    if (nc.info?.cluster) this.#membership.observe(nc.info.connect_urls ?? []);
  }

  /** Calls leave if the server hangs or is cut off from its cluster, or if only this connection has stopped working. */
  #watch(nc: NatsConnection, leave: (reason: string) => Promise<void>): NodeJS.Timeout {
    const silence = new Silence();
    let login: "none" | "pending" | "accepted" = "none"; // of a second connection, while this one is silent
    return setInterval(() => {
      const { inMsgs, outMsgs } = nc.stats();
      const { started, completed } = this.#roundTrips;
      if (silence.check(inMsgs + completed, outMsgs + started)) this.#tasks.add(this.flush());
      if (silence.isHung(this.isClustered)) {
        return this.#tasks.add(leave("the NATS server stopped responding"));
      }
      // A proxy or NAT can drop a connection without closing it, typically while this process is frozen.
      if (login === "accepted" && silence.isOverdue) return this.#tasks.add(leave("the connection was dropped"));
      if (login === "accepted") login = "none";
      if (login === "none" && silence.isOverdue && !this.isClustered) {
        login = "pending";
        this.#tasks.add(this.#acceptsLogin().then((isAccepted) => (login = isAccepted ? "accepted" : "none")));
      }
      if (this.isClustered && this.#membership.check()) {
        return this.#tasks.add(leave("the NATS node is cut off from the majority of its cluster"));
      }
    }, checkIntervalMs);
  }

  #acceptsLogin(): Promise<boolean> {
    return this.dialer.dial(this.#address, this.#ending.signal, probeTimeoutMs.reconnect).then(
      (nc) => nc.close().then(() => true),
      () => false,
    );
  }

  /** Connects to the first server that accepts the login. If none does, it throws the most specific error. */
  async #dialAny(signal?: AbortSignal): Promise<NatsConnection> {
    let failure: unknown;
    for (const address of this.#membership.rank(this.dialer.addresses, "")) {
      try {
        const nc = await this.dialer.dial(address, signal, probeTimeoutMs.first);
        this.#address = address;
        return nc;
      } catch (error) {
        if (signal?.aborted || error instanceof WithdrawnError) throw error;
        if (!failure || isTransient(failure)) failure = error;
      }
    }
    throw failure;
  }

  /** Returns a new connection, or undefined if the connection has ended for good. */
  async #reconnect(wasRevoked: boolean): Promise<NatsConnection | undefined> {
    const { signal } = this.#ending;
    const probe = (address: string, ended: AbortSignal) => this.dialer.probe(address, probeTimeoutMs.reconnect, ended);
    let addresses = this.#membership.rank(this.dialer.addresses, this.#address);
    this.#membership.leave();
    let hasWarned = false;
    for (let attempt = 0; ; attempt++) {
      const address = await search(addresses, attempt, probe, signal);
      if (!address) return undefined;
      this.#address = address;
      try {
        return await this.dialer.dial(address, signal);
      } catch (error) {
        if (signal.aborted) return undefined;
        const isRefusal = error instanceof WaybillError && error.code === "FORBIDDEN";
        if (error instanceof WithdrawnError || (wasRevoked && isRefusal)) {
          this.#end(error instanceof WithdrawnError ? error : new WithdrawnError(this.#address, "were revoked"));
          this.log.error("the credentials are no longer valid; not reconnecting", { error: errorText(this.endError) });
          return undefined;
        }
        // Other refusals may be transient: a restarting mesh refuses every user until its user store is open.
        if (!isTransient(error) && !hasWarned) this.log.warn("login failed; retrying", { error: errorText(error) });
        hasWarned ||= !isTransient(error);
        addresses = [...addresses.filter((other) => other !== address), address];
      }
    }
  }
}
