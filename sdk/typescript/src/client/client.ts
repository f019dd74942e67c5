import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { basename } from "node:path";
import { headers as newHeaders } from "@nats-io/transport-node";
import { completes, type Limit, limitOf } from "../wire/async.js";
import { keyFileUser } from "../wire/auth.js";
import { encodeWith, nativeCodec, type Payload } from "../wire/codec.js";
import { Connection, localUser } from "../wire/connection.js";
import { Dialer } from "../wire/dialer.js";
import { clientClosed, errorText, invalidArgs, quote, WaybillError } from "../wire/errors.js";
import { FollowUps } from "../wire/follow-ups.js";
import { defaultLogger } from "../wire/logger.js";
import type { DeclaredQueue, Message, MessageOptions } from "../wire/message.js";
import { type Destination, encodeHeaders, endQueueOf, job, packPayload } from "../wire/message.js";
import { checkName, parseBareRoute, parseRoute, parseTopic } from "../wire/names.js";
import { type Packed, uploadBlobs } from "../wire/packed.js";
import { isDenied, requestService } from "../wire/request.js";
import { brand } from "../wire/shared.js";
import { endFailed, inject, isUnsampled, Tracing } from "../wire/tracing.js";
import { checkOptions } from "../wire/validate.js";
import type { Executor } from "./consumer.js";
import { Declarer } from "./declarer.js";
import { type ExecutionHandler, type Handler, RequeueError } from "./delivery.js";
import { awaitFinished, packEnding, requestExecution, sendSignal } from "./execution.js";
import type { ExecutionStatus } from "./execution-status.js";
import {
  callFunction,
  type FunctionHandler,
  type FunctionName,
  FunctionServer,
  type ServedFunction,
} from "./functions.js";
import type { Receipt } from "./handle.js";
import { checkHandle, MessageHandle } from "./handle.js";
import type { PublishLate } from "./late-emits.js";
import {
  type CloseExecutionOptions,
  type ConnectOptions,
  type DefineOptions,
  defaultConcurrency,
  type EnqueueOptions,
  explicitLimit,
  type HandleOptions,
  type ListenOptions,
  type ObserveFunctionOptions,
  type ObserveOptions,
  type PublishOptions,
  type RequestOptions,
  rules,
  type SignalOptions,
  type StopOptions,
  subscriptionSpec,
  type WorkOptions,
} from "./options.js";
import { type Producer, Publisher } from "./publisher.js";
import { encodeQueueOptions } from "./queue-encoding.js";
import type { QueueOptions } from "./queue-options.js";
import { ScopedClient } from "./scoped.js";
import { Session } from "./session.js";
import { UploadOrder } from "./upload-order.js";
import { Subscription, type SubscriptionSpec, type Worker } from "./worker.js";

const callTimeoutMs = 10_000;
const noOptions = Object.freeze({});

/** The error of a `publishMany` in which a message failed. Its code is that of the first failure. */
export class BatchError extends WaybillError {
  static {
    brand(this, "BatchError");
  }

  constructor(
    first: WaybillError,
    /** One result for each message, in the order of the messages. */
    readonly results: readonly PromiseSettledResult<Receipt>[],
  ) {
    const failed = results.filter(({ status }) => status === "rejected").length;
    super(first.code, `${failed} of ${results.length} messages failed; the first: ${first.detail}`, { cause: first });
  }
}

/**
 * Connects to a mesh. For a cluster, pass several addresses as an array or separated by commas.
 *
 * @throws UNAVAILABLE if no server responds within 5 s, FORBIDDEN if the server rejects the credentials or its
 * certificate is not trusted, LIMIT_EXCEEDED if the user has too many connections, and INVALID_ARGS or INVALID_NAME for
 * an invalid option.
 */
export async function connect(
  address: string | readonly string[] = "nats://127.0.0.1:4222",
  options: ConnectOptions = {},
): Promise<Client> {
  return (await open(address, options)).client;
}

/** @internal A client with the parts that an app needs. */
export interface Link {
  readonly client: Client;
  readonly connection: Connection;
  readonly name: string;
}

/** @internal Like connect. If executor is set, it runs the handlers of all deliveries. */
export async function open(
  address: string | readonly string[],
  options: ConnectOptions,
  executor?: Executor,
): Promise<Link> {
  checkOptions("connect", options, rules.connect);
  const { auth = {}, signal } = options;
  const name = options.name ?? `${hostname()}/${basename(process.argv[1] ?? "node")}`;
  const user = options.user ?? keyFileUser(auth) ?? localUser;
  if (!/^[a-z0-9][a-z0-9_-]{0,31}$/.test(user)) {
    const want = "use 1 to 32 lowercase letters, digits, - or _, starting with a letter or digit";
    throw new WaybillError("INVALID_NAME", `invalid user name ${quote(user)}: ${want}`);
  }
  const connection = new Connection(new Dialer(address, { ...auth }, name), user, options.logger ?? defaultLogger);
  await connection.open(signal);
  try {
    // With the credentials of another user, every request would time out, because no reply could arrive.
    const inbox = connection.subscribe(connection.newInbox(), () => {});
    if (await isDenied(connection, inbox, limitOf(connection.defaultTimeoutMs, signal))) {
      const remedy = "set the option user to the user that they were issued for";
      throw new WaybillError("FORBIDDEN", `the credentials may not act as user ${user}: ${remedy}`);
    }
    connection.unsubscribe(inbox);
    return { client: new Client(connection, name, options, executor), connection, name };
  } catch (error) {
    await connection.close();
    throw error;
  }
}

/**
 * A connection to a mesh. Create one per process with {@link connect}. It reconnects indefinitely, unless its
 * credentials are revoked or expire, and keeps the process alive until it is closed.
 *
 * Every method rejects with INVALID_ARGS or INVALID_NAME for an invalid argument or an unknown option, and with
 * FORBIDDEN for an operation that the client's user may not perform.
 */
export class Client {
  readonly #connection: Connection;
  readonly #name: string;
  readonly #namespace: string;
  readonly #tracing: Tracing;
  readonly #newHandle: (id: string) => MessageHandle;
  readonly #publisher: Publisher;
  readonly #declarer: Declarer;
  readonly #uploads = new UploadOrder();
  readonly #session: Session;
  readonly #closed = Promise.withResolvers<WaybillError | undefined>();
  #closing: Promise<void> | undefined;
  #isFlushing = false; // set once close waits for the pending publishes

  /** @internal */
  constructor(connection: Connection, name: string, options: ConnectOptions, executor: Executor | undefined) {
    this.#connection = connection;
    this.#name = name;
    this.#namespace = options.namespace ?? "default";
    this.#tracing = new Tracing(options.tracerProvider);
    const link = () => ({ connection, name });
    this.#newHandle = (id) => new MessageHandle(id, link, (result) => result);
    this.#publisher = new Publisher(connection, options.maxPending ?? 4096, options.name, this.#newHandle);
    this.#declarer = new Declarer(connection);
    const { codec = nativeCodec, drainTimeoutMs = 25_000 } = options;
    const identity = { name, namespace: this.#namespace, liveness_timeout_ms: options.livenessTimeoutMs };
    this.#session = new Session(connection, this.#tracing, drainTimeoutMs, codec, identity, executor, this.publishLate);
    connection.on("ended", () => {
      // The credentials are no longer valid. No outcome can be sent, so the handlers are aborted at once.
      this.#closing ??= this.#close(AbortSignal.abort()).catch((error: unknown) => {
        connection.log.warn("failed to stop all handlers", { error: errorText(error) });
      });
    });
  }

  /** @internal Whether hung handlers occupy all slots of one of the executor's limits. */
  get isHung(): boolean {
    return this.#session.shared?.line.isHung ?? false;
  }

  /** @internal Publishes a follow-up that was emitted after its handler's acknowledgment. */
  readonly publishLate: PublishLate = ({ to, data, headers: entries }) => {
    const headers = newHeaders();
    for (const [name, value] of entries) headers.set(name, value);
    const request = { timeoutMs: this.#connection.defaultTimeoutMs, signal: undefined, isUnsampled: false };
    return this.#publisher.publish({ ...request, to, data, headers, hasDedupId: headers.has("Nats-Msg-Id") });
  };

  /** @internal Makes this client a worker of an application. Call it before the first subscription. */
  declareApplication(
    name: string,
    declared: readonly DeclaredQueue[],
    jobCount: number,
    concurrency: number,
    schedules: readonly object[] = [],
  ): void {
    this.#session.expectedFunctions = jobCount;
    const queues = Object.fromEntries(declared.map((queue) => [queue.name, encodeQueueOptions(queue.options)]));
    const startedAt = performance.now();
    this.#session.application = () => ({
      name,
      uptime_ms: Math.round(performance.now() - startedAt),
      concurrency,
      queues,
      schedules: schedules.length > 0 ? schedules : undefined,
    });
  }

  /** @internal Creates a queue of an application that the mesh has reported as missing. */
  async redeclareQueue(queue: DeclaredQueue, options: RequestOptions): Promise<void> {
    this.#declarer.forget(queue);
    await this.#declarer.declare(queue, this.#limitOf(options));
  }

  /** @internal Declares the queues of an application to which the messages go, unless they are known to exist. */
  async declareQueues(messages: readonly { to: Destination }[], options: RequestOptions): Promise<void> {
    const limit = this.#limitOf(options);
    for (const queue of declaredQueuesOf(messages)) await this.#declarer.declare(queue, limit);
  }

  /**
   * Publishes a message and resolves when it is stored. Concurrent publishes to one destination are stored in the order
   * of the calls. While the mesh is unavailable, the message is sent again until the timeout, without being stored
   * twice.
   *
   * @throws UNAVAILABLE if the message was not stored, and TIMEOUT if it may have been. Publishing it again is then
   * safe if you set `dedupId`. For other codes, such as PAYLOAD_TOO_LARGE or QUOTA_EXCEEDED, it was not stored.
   */
  publish(to: Destination, data: Payload, options: PublishOptions = noOptions): Promise<Receipt> {
    // An async function would add two promises to every publish.
    try {
      if (options !== noOptions) checkOptions("publish", options, rules.publish);
      const packed = packPayload(to, data);
      if (!to.pack) return this.#publish(to, packed, options, options);
      if (this.#isFlushing) throw this.#connection.endError ?? clientClosed();
      const upload = packed.blob?.upload(explicitLimit(options));
      return this.#uploads.send([to.name], upload, () => this.#declareAndPublish(to, packed, options));
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /**
   * Publishes messages in a pipeline, and resolves with their receipts once all are stored. After a message fails with
   * UNAVAILABLE, TIMEOUT or QUOTA_EXCEEDED, later messages to its destination are not stored ahead of it, so publishing
   * the failed messages again keeps the order. The timeout applies to each message.
   *
   * @throws BatchError, with the result of each message, if any message fails, and UNAVAILABLE, with nothing
   * stored, if the blob store of an app is unreachable.
   */
  async publishMany(messages: readonly Message[], options: RequestOptions = {}): Promise<Receipt[]> {
    checkOptions("publishMany", options, rules.request);
    if (!Array.isArray(messages)) throw invalidArgs(`invalid messages ${quote(messages)}: must be an array`);
    if (declaredQueuesOf(messages).size > 0) await this.declareQueues(messages, options);
    const prepared = messages.map(packBatchMessage);
    const valid = prepared.flatMap((entry) => ("error" in entry ? [] : entry));
    const batch = this.#publisher.newBatch();
    const send = async (entry: BatchEntry) => {
      if ("error" in entry) throw entry.error;
      return this.#publish(entry.message.to, entry, entry.message, options, batch);
    };
    const destinations = [...new Set(valid.map(({ message }) => message.to.name))];
    const upload = uploadBlobs(valid, explicitLimit(options));
    const results = await this.#uploads.send(destinations, upload, () => Promise.allSettled(prepared.map(send)));
    return results.map((result) => {
      if (result.status === "fulfilled") return result.value;
      for (const queue of declaredQueuesOf(messages)) this.#declarer.forget(queue);
      throw result.reason instanceof WaybillError ? new BatchError(result.reason, results) : result.reason;
    });
  }

  /**
   * Adds a job for a function to a named queue, and resolves when it is stored. The input is any JSON value.
   *
   * @throws NOT_FOUND if the queue is not defined, and the errors of `publish`.
   */
  async enqueue(queue: string, functionId: string, input: unknown, options: EnqueueOptions = {}): Promise<Receipt> {
    checkOptions("enqueue", options, rules.enqueue);
    const to = job(queue, options.namespace ?? this.#namespace, functionId);
    return this.#publish(to, { data: encodeWith(this.#session.codec, "the job's input", input) }, options, options);
  }

  /**
   * Returns the handle whose `id` was obtained elsewhere, for example by another process or from `publishTx`.
   *
   * @throws INVALID_ARGS if it is malformed.
   */
  message(handle: string): MessageHandle {
    return this.#newHandle(checkHandle(handle));
  }

  /**
   * Sets options of a queue, and resolves with whether any has changed. `queue` is a named queue, `EXECUTION/ROUTE`
   * (with `*` as the execution for all of them), `TOPIC::observer:ID` or `TOPIC::@GROUP`. Every named queue except
   * `default` must be defined before use.
   *
   * @throws CONFLICT if a registered worker has set another ordering, or a named queue has another `maxPriority`.
   */
  async define(queue: string, config: QueueOptions = {}, options: DefineOptions = {}): Promise<boolean> {
    checkOptions("the queue's config", config, rules.queue);
    checkOptions("define", options, rules.define);
    if (!/[/:]/.test(queue)) checkName("queue", queue); // the registry validates the other forms
    const connection = this.#connection;
    const request = { queue, options: encodeQueueOptions(config, options.reset) };
    const limit = this.#limitOf(options);
    const action = `define the queue ${queue}`;
    const reply = await requestService<{ changed: boolean; warnings?: string[] }>(
      connection,
      "registry.define",
      request,
      action,
      limit,
    );
    for (const warning of reply.warnings ?? []) connection.log.warn("registry warning", { queue, warning });
    return reply.changed;
  }

  /**
   * Resolves with the current status of an execution. The default timeout is 25 s.
   *
   * @throws NOT_FOUND if the execution has never had a message and was not started, or its summary has expired.
   */
  async executionStatus(execution: string, options: RequestOptions = {}): Promise<ExecutionStatus> {
    checkOptions("executionStatus", options, rules.request);
    return requestExecution(this.#connection, "status", checkName("execution", execution), {}, options);
  }

  /**
   * Makes an execution refuse publishes from outside its handlers, so that it ends after its remaining messages. It is
   * idempotent and does not wait for the end. The default timeout is 25 s.
   *
   * @throws NOT_FOUND for an unknown execution, and CONFLICT if it was closed without the given `final` and `onEnd`.
   */
  async closeExecution(execution: string, options: CloseExecutionOptions = {}): Promise<ExecutionStatus> {
    checkOptions("closeExecution", options, rules.closeExecution);
    const { wire, messages } = packEnding(checkName("execution", execution), options);
    await uploadBlobs(messages, explicitLimit(options));
    await this.declareQueues(messages, options);
    return requestExecution(this.#connection, "close", execution, wire, options);
  }

  /**
   * Sends a signal, which the execution keeps until a wait takes it. The value is any JSON value of at most 16 KiB,
   * except null. A call with the name and id of an earlier one changes nothing, and its status has `duplicate`. The
   * default timeout is 25 s.
   *
   * @throws NOT_FOUND for an unknown execution. CONFLICT if the signal has another value, if the execution has ended for
   * good, or if a signal without an id was taken and another message waits for its name.
   */
  async signalExecution(
    execution: string,
    name: string,
    value: unknown = true,
    options: SignalOptions = {},
  ): Promise<ExecutionStatus> {
    checkOptions("signalExecution", options, rules.signal);
    const json = Buffer.from(encodeWith(this.#session.codec, "the signal's value", value)).toString();
    const link = { connection: this.#connection, name: this.#name };
    return sendSignal(link, checkName("execution", execution), name, json, options);
  }

  /**
   * Ends an execution and discards its messages and dead letters. The default timeout is 25 s.
   *
   * @throws CONFLICT if the execution has succeeded.
   */
  async cancelExecution(execution: string, options: RequestOptions = {}): Promise<ExecutionStatus> {
    checkOptions("cancelExecution", options, rules.request);
    checkName("execution", execution);
    return requestExecution(this.#connection, "cancel", execution, { actor: this.#name }, options);
  }

  /**
   * Resolves when an execution has ended or, if it is open, is idle. Check `state`: a failure does not reject. If the
   * execution cannot finish, for example because a queue is paused, it logs a warning and keeps waiting. There is no
   * default timeout.
   *
   * @throws TIMEOUT, with those warnings, and the errors of `executionStatus`. It outlasts any outage.
   */
  async waitExecution(execution: string, options: RequestOptions = {}): Promise<ExecutionStatus> {
    checkOptions("waitExecution", options, rules.request);
    return awaitFinished(this.#connection, checkName("execution", execution), explicitLimit(options));
  }

  /**
   * Subscribes a handler to a route within an execution, and resolves once the subscription is registered. Each message
   * goes to one of the route's workers.
   *
   * @throws CONFLICT if an ordering option contradicts another worker's, and UNAVAILABLE or TIMEOUT if the registry
   * cannot be reached.
   */
  async work(execution: string, route: string, handler: Handler, options: WorkOptions = {}): Promise<Worker> {
    checkOptions("work", options, rules.work);
    const spec = {
      ...subscriptionSpec(options),
      kind: "work",
      execution,
      route: parseRoute(execution, route),
    } as const;
    return Subscription.start(this.#session, spec, handler, options.signal);
  }

  /**
   * Subscribes a handler to a route in every present and future execution that the client's user may use. The
   * executions take turns, and `concurrency` (default 10) applies to all of them together. Send messages to the next
   * stage with `Delivery.emit`.
   *
   * @throws The errors of `work`.
   */
  async workAll(route: string, handler: ExecutionHandler, options: WorkOptions = {}): Promise<Worker> {
    checkOptions("workAll", options, rules.work);
    const spec = {
      ...subscriptionSpec(options),
      kind: "work",
      all_executions: true,
      route: parseBareRoute(route),
      concurrency: options.concurrency ?? defaultConcurrency, // each router applies the limit separately
    } as const;
    return Subscription.start(this.#session, spec, handler as Handler, options.signal);
  }

  /**
   * Creates a listener, a non-durable subscription to a topic. Each message gets one attempt, and unhandled messages
   * are discarded when the listener stops. It throws the errors of `work`.
   */
  async listen(topic: string, handler: Handler, options: ListenOptions = {}): Promise<Worker> {
    checkOptions("listen", options, rules.listen);
    const spec = { ...subscriptionSpec(options), kind: "listen", topic: parseTopic(topic) } as const;
    return Subscription.start(this.#session, spec, handler, options.signal);
  }

  /**
   * Creates an observer, a durable subscription to a topic with retries. It has its own queue (`observerId`) or shares
   * one (`consumerGroup`).
   *
   * @throws OBSERVER_ID_CONFLICT if another worker holds the id or held it recently, INVALID_FILTER, and the errors of
   * `work`.
   */
  async observe(topic: string, handler: Handler, options: ObserveOptions = {}): Promise<Worker> {
    checkOptions("observe", options, rules.observe);
    return Subscription.start(this.#session, observerSpec(topic, options), handler, options.signal);
  }

  /**
   * Creates an observer whose handler is a function that this client serves with `handle`. While the client does not
   * serve the function, messages stay queued without consuming attempts. It throws the errors of `observe`.
   */
  async observeFunction(topic: string, functionId: string, options: ObserveFunctionOptions = {}): Promise<Worker> {
    checkOptions("observeFunction", options, rules.observeFunction);
    const target = functionName(options.namespace ?? this.#namespace, functionId);
    const key = `${target.namespace}.${target.id}`;
    const handler: Handler = (delivery) => {
      for (const member of this.#session.members) {
        if (member instanceof FunctionServer && member.key === key) return member.runJob(delivery);
      }
      throw new RequeueError(
        `OBSERVER_NOT_ACTIVE: the function ${target.id} in namespace ${target.namespace} is not served`,
      );
    };
    return Subscription.start(this.#session, { ...observerSpec(topic, options), target }, handler, options.signal);
  }

  /**
   * Serves a function's calls and jobs, and resolves once it can be called. They are distributed among all clients that
   * serve the function.
   *
   * @throws UNAVAILABLE or TIMEOUT if the registry cannot be reached.
   */
  async handle<I = unknown, O = unknown>(
    namespace: string,
    functionId: string,
    handler: FunctionHandler<I, O>,
    options: HandleOptions = {},
  ): Promise<ServedFunction> {
    checkOptions("handle", options, rules.handle);
    return FunctionServer.start(
      this.#session,
      functionName(namespace, functionId),
      handler as FunctionHandler,
      options,
    );
  }

  /**
   * Calls a function with a JSON value and resolves with its output, which is not checked against O. During a restart
   * of the mesh, it waits for the connection, and up to 10 s more for a worker. It never repeats a call that a worker
   * may have received.
   *
   * @throws FUNCTION_NOT_FOUND if no worker serves the function, TIMEOUT if no reply arrives in time (the function may
   * have run), and the handler's WaybillError or FUNCTION_FAILED if the handler fails.
   */
  async call<O = unknown>(
    namespace: string,
    functionId: string,
    input: unknown,
    options: RequestOptions = {},
  ): Promise<O> {
    checkOptions("call", options, rules.request);
    const limit = limitOf(options.timeoutMs ?? callTimeoutMs, options.signal);
    return (await callFunction(this.#session, functionName(namespace, functionId), input, limit)) as O;
  }

  /**
   * Returns a view of this client that is confined to one execution.
   *
   * @throws INVALID_NAME
   */
  scoped(execution: string): ScopedClient {
    return new ScopedClient(this, execution);
  }

  /**
   * Shuts down gracefully and disconnects. It stops all subscriptions and functions as `Worker.stop` does, and then
   * waits for pending publishes, unless the signal has aborted. Later calls return the same result. A handler must not
   * await it, because it waits for that handler.
   *
   * @throws TIMEOUT if a handler is still running 5 s after its signal was aborted. The client is closed regardless.
   */
  async close(options: StopOptions = {}): Promise<void> {
    checkOptions("close", options, rules.abort);
    this.#closing ??= this.#close(options.signal);
    return this.#closing;
  }

  /**
   * Resolves when the client has stopped for good: with undefined after `close`, or with a FORBIDDEN error if its
   * credentials were revoked or have expired. A program that only handles messages should check the result, because it
   * makes no call that could fail.
   */
  closed(): Promise<WaybillError | undefined> {
    return this.#closed.promise;
  }

  async #close(signal: AbortSignal | undefined): Promise<void> {
    try {
      await this.#session.close(signal);
    } finally {
      this.#isFlushing = true;
      for (const step of [this.#uploads, this.#declarer]) {
        const idle = step.idle();
        if (idle) await completes(idle, Infinity, signal);
      }
      await this.#publisher.close(signal);
      const failure = this.#connection.endError;
      await this.#connection.close();
      await Promise.all([this.#session.wait(), this.#publisher.wait()]);
      this.#closed.resolve(failure);
    }
  }

  #limitOf({ timeoutMs = this.#connection.defaultTimeoutMs, signal }: RequestOptions): Limit {
    return limitOf(timeoutMs, signal);
  }

  #declareAndPublish(to: Destination, packed: Packed, options: PublishOptions): Promise<Receipt> {
    if (!to.declaredQueue) return this.#publish(to, packed, options, options);
    const send = (timeoutMs: number) => this.#publish(to, packed, options, { timeoutMs, signal: options.signal });
    return this.#declarer.publish(to.declaredQueue, this.#limitOf(options), send, endQueueOf(options.onEnd));
  }

  #publish(
    to: Destination,
    { data, onceKey }: Packed,
    message: MessageOptions,
    request: RequestOptions,
    batch?: Producer,
  ): Promise<Receipt> {
    let headers = encodeHeaders(to, message, onceKey);
    const traced = message.headers?.traceparent ? undefined : this.#tracing.startPublish(to.name, data.length);
    const unsampled = traced !== undefined && isUnsampled(traced.ctx);
    const carrier = traced && !unsampled ? inject(traced.ctx) : undefined;
    if (carrier) {
      headers ??= newHeaders();
      for (const [name, value] of Object.entries(carrier)) headers.set(name, value);
    }
    const parent = FollowUps.parentFor(to);
    if (parent) {
      headers ??= newHeaders();
      headers.set("Waybill-Parent", parent);
    }
    const timeoutMs = request.timeoutMs ?? this.#connection.defaultTimeoutMs;
    const hasDedupId = message.dedupId !== undefined;
    const result = this.#publisher.publish(
      { to, data, headers, hasDedupId, isUnsampled: unsampled, timeoutMs, signal: request.signal },
      batch,
    );
    const span = traced?.span;
    if (!span) return result;
    return result.then(
      (receipt) => {
        span.setAttribute("messaging.message.id", receipt.messageId).end();
        return receipt;
      },
      (error: unknown) => {
        endFailed(span, error);
        throw error;
      },
    );
  }
}

type BatchEntry = (Packed & { message: Message }) | { error: unknown };

function packBatchMessage(message: Message): BatchEntry {
  try {
    checkOptions("a message", message, rules.message);
    return { message, ...packPayload(message.to, message.data) };
  } catch (error) {
    return { error };
  }
}

function declaredQueuesOf(messages: readonly Pick<Message, "to" | "onEnd">[]): Set<DeclaredQueue> {
  const queues = new Set<DeclaredQueue>();
  for (const message of messages) {
    const { to, onEnd } = message ?? {}; // an invalid message fails by itself
    if (to?.declaredQueue) queues.add(to.declaredQueue);
    const endQueue = endQueueOf(onEnd);
    if (endQueue) queues.add(endQueue);
  }
  return queues;
}

function functionName(namespace: string, id: string): FunctionName {
  return { namespace: checkName("namespace", namespace), id: checkName("function", id) };
}

function observerSpec(topic: string, options: ObserveOptions): SubscriptionSpec {
  const observerId = options.observerId ?? (options.consumerGroup === undefined ? randomUUID() : undefined);
  const ref = options.observerId === undefined ? "" : ":stable"; // otherwise the mesh would let a UUID expire
  return { ...subscriptionSpec({ ...options, observerId }), kind: "observe", topic: parseTopic(topic), ref };
}
