import type { Msg, MsgHdrs } from "@nats-io/transport-node";
import { completes, type Limit, limitOf, sleep, within } from "./async.js";
import type { Connection, Route } from "./connection.js";
import { errorText } from "./errors.js";
import { exchange, isNoResponders, type Request, retryDelayMs } from "./request.js";

/** Ends the effect of a notice that no reconnect follows. */
const maxHoldMs = 5000;

/** A call that awaits its reply. */
export interface Origin {
  readonly msg: Msg;
  /** The value of Connection.reconnects when the call arrived. */
  readonly reconnects: number;
  /** The caller's deadline, which can be Infinity. */
  readonly deadline: number;
}

/**
 * Carries function calls across the restart of a node. A call that is lost with its connection cannot be repeated, so
 * from a node's stop notice until the reconnect, the gate holds back calls and replies. The node stops only after its
 * clients have confirmed the notice by unsubscribing from it.
 */
export class CallGate {
  static readonly #byConnection = new WeakMap<Connection, CallGate>();
  #notices: Route | undefined; // undefined during a hold
  #expiry: NodeJS.Timeout | undefined;
  #opened = Promise.withResolvers<void>();

  /** Returns the gate of a connection, which ends with that connection. */
  static of(connection: Connection): CallGate {
    const gate = CallGate.#byConnection.get(connection) ?? new CallGate(connection);
    CallGate.#byConnection.set(connection, gate);
    return gate;
  }

  private constructor(private readonly connection: Connection) {
    connection.on("connected", () => this.#open());
    connection.on("ended", () => this.#open());
    this.#open();
  }

  /** Sends a call once the gate is open. It is sent again only if a restart has kept it from every worker. */
  async call(request: Request & { headers: MsgHdrs }, limit: Limit): Promise<Msg> {
    for (;;) {
      while (!this.#isOpen) await this.#awaitOpening(limit);
      request.headers.set("Waybill-Timeout-Ms", String(Math.max(Math.round(limit.deadline - performance.now()), 1)));
      const reply = await exchange(this.connection, request, limit);
      if (!isNoResponders(reply) || !this.#mayBeRestarting) return reply;
      if (limit.deadline - performance.now() < 2 * retryDelayMs) return reply;
      await sleep(retryDelayMs, limit.signal);
      if (performance.now() >= limit.deadline) return reply;
    }
  }

  /**
   * Replies to a call. If the call spans a restart, it does so in the background, once the caller has reconnected too.
   *
   * @throws PAYLOAD_TOO_LARGE
   */
  reply({ msg, reconnects, deadline }: Origin, data: Uint8Array | string, headers?: MsgHdrs): void {
    const { connection } = this;
    if (!msg.reply) return;
    if (this.#isOpen && reconnects === connection.reconnects) {
      connection.publish(msg.reply, data, "", headers);
      return;
    }
    if (Buffer.byteLength(data) > connection.maxPayload) throw connection.tooLarge();
    const limit = deadline === Infinity ? limitOf(connection.defaultTimeoutMs) : { deadline };
    const log = (error: unknown) =>
      connection.log.debug("failed to reply to function call", { error: errorText(error) });
    connection.own(this.#replyLate(msg.reply, data, headers, limit).catch(log));
  }

  /** Repeats a reply until NATS has passed it to its caller, which ignores any further copy. */
  async #replyLate(subject: string, data: Uint8Array | string, headers: MsgHdrs | undefined, limit: Limit) {
    const { connection } = this;
    while (performance.now() < limit.deadline) {
      while (!this.#isOpen) await this.#awaitOpening(limit);
      let hasCaller = true;
      const refusals = connection.subscribe(connection.newInbox(), () => (hasCaller = false));
      try {
        connection.publish(subject, data, refusals.subject, headers);
        const flushed = connection.flush(); // "no responders" arrives first
        const isFlushed = (await completes(flushed, limit.deadline - performance.now())) && (await flushed);
        if (isFlushed && (hasCaller || !this.#mayBeRestarting)) return;
      } finally {
        connection.unsubscribe(refusals);
      }
      await sleep(retryDelayMs);
    }
  }

  get #isOpen(): boolean {
    return this.#notices !== undefined && this.connection.isOnline && !this.connection.endError;
  }

  /** Whether a restart may explain why a subject has no subscriber. Clients reconnect one by one. */
  get #mayBeRestarting(): boolean {
    return this.#notices === undefined || this.connection.hasJustReconnected;
  }

  async #awaitOpening(limit: Limit): Promise<void> {
    limit.signal?.throwIfAborted();
    if (this.connection.endError) throw this.connection.endError;
    await within(this.#opened.promise, limit, () => this.connection.notConnected());
  }

  #open(): void {
    clearTimeout(this.#expiry);
    this.#notices ??= this.connection.subscribe(`${this.connection.inboxPrefix}stopping`, () => this.#hold());
    this.#opened.resolve();
    this.#opened = Promise.withResolvers();
  }

  #hold(): void {
    if (!this.#notices) return;
    this.connection.unsubscribe(this.#notices);
    this.#notices = undefined;
    this.#expiry = setTimeout(() => this.#open(), maxHoldMs).unref();
  }
}
