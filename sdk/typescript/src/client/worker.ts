import { limitOf, within } from "../wire/async.js";
import { WaybillError } from "../wire/errors.js";
import { queuePrefix, topicPrefix } from "../wire/names.js";
import * as is from "../wire/validate.js";
import { Consumer } from "./consumer.js";
import type { Handler, Origin } from "./delivery.js";
import { type AbortOptions, rules, type StopOptions } from "./options.js";
import type { Member, Session } from "./session.js";

/** A subscription to a route or topic. */
export interface Worker {
  /** The subscription's id, as shown by `waybill worker subscriptions`. */
  readonly id: string;
  /** The observer's id. It is undefined for other subscriptions, and for a consumer group member that set none. */
  readonly observerId: string | undefined;
  /**
   * Resolves when the subscription is registered. After a disconnect, it waits for the new registration.
   *
   * @throws UNAVAILABLE if the subscription or its client has stopped.
   */
  ready(options?: AbortOptions): Promise<void>;
  /**
   * Ends the subscription gracefully. It waits for running handlers until the client's drain timeout expires. It then
   * aborts their signals and requeues their messages without consuming an attempt. An observer's queue remains. Later
   * calls return the same result. A handler must not await it, because it waits for that handler.
   *
   * @throws TIMEOUT if a handler is still running 5 s after its signal was aborted.
   */
  stop(options?: StopOptions): Promise<void>;
}

/** The wire form of a subscription. Only the fields that the client reads are listed. */
export interface SubscriptionSpec extends Origin {
  readonly kind: "work" | "listen" | "observe";
  readonly all_executions?: boolean;
  readonly concurrency: number | undefined;
  readonly type: string | undefined;
  readonly observer_id: string | undefined;
  /** The end of the subscription's ref. */
  readonly ref?: string;
  readonly group: string | undefined;
  readonly target?: { namespace: string; id: string } | undefined;
}

/** @internal */
export class Subscription implements Worker, Member {
  readonly kind = "subscriptions";
  readonly key: string;
  readonly consumer: Consumer;
  id = "";
  #registration: PromiseWithResolvers<void> | undefined; // set while the subscription is not registered
  readonly #removeListener: () => void;
  #drained: Promise<void> | undefined;
  #stopped: Promise<void> | undefined;

  static async start(
    session: Session,
    spec: SubscriptionSpec,
    handler: Handler,
    signal: AbortSignal | undefined,
  ): Promise<Worker> {
    is.handler(handler, "handler");
    const source = spec.topic ? topicPrefix + spec.topic : `${queuePrefix}${spec.execution ?? "*"}/${spec.route}`;
    const subscription = new Subscription(session, spec, source, handler);
    try {
      await session.add(subscription, `consume ${source}`, limitOf(session.connection.defaultTimeoutMs, signal));
    } catch (error) {
      await subscription.drain(signal).catch(() => {}); // the registration's error is the cause
      throw error;
    }
    return subscription;
  }

  private constructor(
    private readonly session: Session,
    private readonly spec: SubscriptionSpec,
    source: string,
    handler: Handler,
  ) {
    this.key = session.newRef() + (spec.ref ?? "");
    this.consumer = new Consumer(
      session,
      { source, origin: spec, concurrency: spec.concurrency, isFifo: spec.type === "fifo" },
      { handler },
    );
    this.#removeListener = session.connection.on(
      "disconnected",
      () => (this.#registration ??= Promise.withResolvers()),
    );
  }

  get observerId(): string | undefined {
    return this.spec.observer_id;
  }

  declaration(): object {
    return { ...this.spec, ref: this.key, draining: this.consumer.isDraining };
  }

  onRegistered(result: string | WaybillError): void {
    if (typeof result !== "string") {
      this.#registration ??= Promise.withResolvers();
      return;
    }
    this.id = result;
    this.#registration?.resolve();
    this.#registration = undefined;
  }

  async ready(options: AbortOptions = {}): Promise<void> {
    is.checkOptions("ready", options, rules.abort);
    if (this.#registration && !this.#drained)
      await within(this.#registration.promise, limitOf(Infinity, options.signal), () => {});
    this.session.checkOpen();
    if (this.consumer.isDraining) throw new WaybillError("UNAVAILABLE", "the subscription has stopped");
  }

  async stop(options: StopOptions = {}): Promise<void> {
    is.checkOptions("stop", options, rules.abort);
    this.#stopped ??= this.#stop(options.signal);
    return this.#stopped;
  }

  async #stop(signal: AbortSignal | undefined): Promise<void> {
    this.consumer.beginDrain();
    await this.session.update();
    try {
      await this.drain(signal);
    } finally {
      this.session.tracker.flush(); // the outcomes must arrive before the subscription is removed
      this.session.withdraw(this);
      await this.session.update();
      this.session.unbind(this);
    }
  }

  drain(signal: AbortSignal | undefined): Promise<void> {
    this.#removeListener();
    this.#registration?.resolve();
    this.#drained ??= this.consumer.drain(signal);
    return this.#drained;
  }
}
