import type { Payload } from "../wire/codec.js";
import { type Destination, queue, topic } from "../wire/message.js";
import { checkName, hasPrefix, topicPrefix } from "../wire/names.js";
import * as is from "../wire/validate.js";
import type { Handler } from "./delivery.js";
import type { Receipt } from "./handle.js";
import { type ObserveOptions, type PublishOptions, rules } from "./options.js";
import type { Worker } from "./worker.js";

/** The methods of Client to which a ScopedClient delegates. */
interface Unscoped {
  publish(to: Destination, data: Payload, options?: PublishOptions): Promise<Receipt>;
  work(execution: string, route: string, handler: Handler, options: ObserveOptions): Promise<Worker>;
  observe(topic: string, handler: Handler, options: ObserveOptions): Promise<Worker>;
  listen(topic: string, handler: Handler, options: ObserveOptions): Promise<Worker>;
}

/**
 * A client that is confined to the queues of one execution (one run of a pipeline). Create one with `Client.scoped`.
 * A name is a route of the execution, or `/topic/<topic>` for a topic, which all executions share.
 */
export class ScopedClient {
  readonly execution: string;
  readonly #client: Unscoped;

  /** @internal */
  constructor(client: Unscoped, execution: string) {
    this.execution = checkName("execution", execution);
    this.#client = client;
  }

  /**
   * Publishes to a route of the execution or to a topic, as `Client.publish` does.
   *
   * @throws INVALID_NAME if the name is invalid or belongs to another execution.
   */
  async publish(name: string, data: Payload, options?: PublishOptions): Promise<Receipt> {
    return this.#client.publish(
      hasPrefix(name, topicPrefix) ? topic(name) : queue(this.execution, name),
      data,
      options,
    );
  }

  /**
   * Subscribes to a route of the execution or to a topic. The subscription is listed as `<subscriber>:<first 8
   * characters of the execution id>`. A topic subscription is an observer if `observerId` or `consumerGroup` is set,
   * and otherwise a listener. It accepts the options of `work`, `observe` or `listen` accordingly.
   *
   * @throws INVALID_NAME if a name is invalid or the queue belongs to another execution.
   */
  async subscribe(name: string, subscriber: string, handler: Handler, options: ObserveOptions = {}): Promise<Worker> {
    is.checkOptions("subscribe", options, rules.subscribe);
    checkName("subscription", subscriber);
    const named = { ...options, name: options.name ?? subscriber };
    if (!hasPrefix(name, topicPrefix)) return this.#client.work(this.execution, name, handler, named);
    named.execution ??= this.execution;
    const isDurable = options.observerId !== undefined || options.consumerGroup !== undefined;
    return isDurable ? this.#client.observe(name, handler, named) : this.#client.listen(name, handler, named);
  }
}
