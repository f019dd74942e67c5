// The jobs and stages that an app declares.

import { type Delivery, IncompatibleError, type ReceivedDelivery } from "../client/delivery.js";
import { checkHandle, MessageHandle } from "../client/handle.js";
import { type Outcome, resultOf, type Target } from "../client/invoke.js";
import { type PublishOptions, type RequestOptions, rules } from "../client/options.js";
import type { JobQueueOptions, RouteQueueOptions } from "../client/queue-options.js";
import type { Transaction } from "../client/transaction.js";
import { type Codec, fromJobPayload, toJobPayload } from "../wire/codec.js";
import { invalidArgs, quote } from "../wire/errors.js";
import {
  type Destination,
  type EndJob,
  type HeldOptions,
  job,
  type Message,
  type MessageOptions,
  messageRules,
  type SignalWaitOptions,
} from "../wire/message.js";
import { queuePrefix } from "../wire/names.js";
import { checkOptions } from "../wire/validate.js";
import { explain, ValueError } from "../wire/values.js";
import { isReference } from "./blobs.js";
import { BoundStage, stageDestination } from "./bound-stage.js";
import { bindEnd } from "./ending.js";
import { type HandlerLogger, handlerLogger } from "./handler-log.js";
import { checkReadsSignals, packInput, readResult, withResults } from "./payloads.js";
import { QueueControl, type QueueCounts } from "./queue-control.js";
import type { JobQueue } from "./queues.js";
import type { Results } from "./results.js";
import { Run } from "./run.js";
import type { CronOptions } from "./schedules.js";
import type { Schema } from "./schema.js";
import { setupValue, type WorkerOptions } from "./setup.js";
import type { Spec } from "./spec.js";
import { type StartOptions, type StartTxOptions, startRun, startRunTx } from "./start.js";

const nullPayload = Buffer.from("null");

// A getter in an object literal would give every context a hidden class of its own.
const lazySignal = {
  enumerable: true,
  configurable: true,
  get(this: JobContext): AbortSignal {
    return this.delivery.signal;
  },
};

/**
 * The options of a stage. `queueConcurrency`, `groupConcurrency` and the rate limits apply to all runs together, so a
 * handler that awaits a run of its own stage can deadlock at the limit. Order, `runConcurrency` and `maxFailed` apply to
 * each run.
 */
export interface StageOptions<S = unknown> extends RouteQueueOptions, WorkerOptions<S>, CronOptions {
  /** Replaces the app's codec. */
  codec?: Codec | undefined;
  /**
   * Names a field of the input that is a string or an integer. Of this stage's messages with the same value, a run
   * stores only the first. Such a stage cannot wait for other messages.
   */
  onceField?: string | undefined;
}

/** The options of a job. Its queue options apply only to this job, across all workers. */
export interface JobOptions<S = unknown>
  extends JobQueueOptions,
    WorkerOptions<S>,
    CronOptions,
    Pick<StageOptions, "codec"> {
  /** A queue that this job shares with others, and which has the queue options. By default, the job has its own. */
  queue?: JobQueue | undefined;
  /** The default of the message option `onEnd`, for this program's enqueues and schedules. */
  onEnd?: MessageOptions["onEnd"];
}

/** The options of a job or stage that another program handles. They must match that program's. */
export interface ExternalOptions<I, V, R> extends Pick<StageOptions, "codec"> {
  /** Validates the input before it is sent. */
  schema?: Schema<I, V> | undefined;
  /** Validates the result, and restores its dates, bytes and bigints. */
  resultSchema?: Schema<unknown, R> | undefined;
}

/** Describes one attempt of a job or stage. Its functions can be destructured. */
export interface JobContext<S = unknown> {
  /** The name of the job or stage, without the app's name. */
  readonly name: string;
  /** The decoded and validated input. */
  readonly input: unknown;
  /** The awaited value of the option `setup`. */
  readonly setup: S;
  /** Writes to the app's `logger`, with the fields of `logFields`. The default logger omits the level debug. */
  readonly log: HandlerLogger;
  /** Has the message's id, attempt and headers. */
  readonly delivery: Delivery;
  /** Aborts on timeout, shutdown, revocation or cancellation. Pass it to whatever the handler waits for. */
  readonly signal: AbortSignal;
  /** See `Delivery.setProgress`. */
  readonly setProgress: (value: unknown) => void;
}

/** Describes one attempt of a stage. */
export interface StageContext<S = unknown, T = Results | undefined> extends JobContext<S> {
  readonly execution: string;
  /** See `Delivery.setState`. */
  readonly setState: (value: unknown) => void;
  /**
   * Passes an input to a stage, if this attempt succeeds. It throws as `encode` and `Delivery.emit` do. The handler must
   * await the promises, timers and threads that call it.
   */
  readonly emit: <I>(stage: Stage<I, unknown>, input: NoInference<I>, options?: MessageOptions) => void;
  /**
   * Emits a join: a message that runs when the messages that `emitMembers` emits, and their descendants, have finished.
   * It reads their results. Joins can be nested, and an empty one runs at once.
   *
   * It calls `emitMembers` and returns its value, which you must await if it is a promise. If the callback fails, the
   * join and its members are dropped. Membership follows the asynchronous context, so concurrent calls do not mix. An
   * event listener or the callback of a pool needs `AsyncResource.bind`, and `enqueue` adds no member.
   */
  readonly after: <I, V>(
    stage: Stage<I, unknown>,
    input: NoInference<I>,
    emitMembers: () => V,
    options?: HeldOptions,
  ) => V;
  /**
   * Emits a message that is held, without using a worker, until it can take a signal from `Run.signal` or `timeoutMs`
   * has passed. It takes the oldest signal with that name, or with one of up to 16 names, and no other wait gets that
   * one. The signal may arrive first. The stage reads its value as the only result and its name in `results.signal`,
   * and has neither after a timeout. A name has 1 to 128 printable ASCII characters without spaces.
   */
  readonly emitOn: <I>(
    signalName: string | readonly string[],
    stage: Stage<I, unknown>,
    input: NoInference<I>,
    options?: SignalWaitOptions,
  ) => void;
  /** The results of this message's join, if the stage has the option `results`. */
  readonly results: T;
}

type NoInference<T> = [T][T extends unknown ? 0 : never];

/** Wraps every handler of an app. It must return the result of `next`, or a replacement. */
export type Middleware = (context: JobContext, next: () => Promise<unknown>) => unknown;

/** The input for a schema from I to V. Its fields can have the types that the handler receives, such as Date. */
export type InputOf<I, V> = I | { [K in keyof I]: V[K & keyof V] };

/** The result of a handler that returns R, and whose `resultSchema` has the type S. */
export type ResultOf<R, S = undefined> =
  S extends Schema<unknown, infer Output> ? Output : Exclude<Awaited<R>, Outcome | Error>;

/** @internal */
export type AnyHandler = (input: never, context: StageContext<never, never>) => unknown;

/** A job or stage whose input has the type I, and whose result has the type R. */
export abstract class Declaration<I, R> {
  /** The name of the job or stage, without the app's name. */
  readonly name: string;
  /** @internal */
  readonly spec: Spec;
  /** @internal */
  readonly target: Target;
  readonly #handler: AnyHandler;
  readonly #middleware: readonly Middleware[];

  /** @internal */
  constructor(spec: Spec, handler: AnyHandler, middleware: readonly Middleware[] = []) {
    this.name = spec.name;
    this.spec = spec;
    this.#handler = handler;
    this.#middleware = middleware;
    this.target = {
      handler: (delivery) =>
        spec.results ? withResults(spec, delivery, (results) => this.invoke(delivery, results)) : this.invoke(delivery),
      encodeResult: (value, maxInline) => spec.host.blobs.pack(this.encodeResult(value), maxInline),
      ignoresResults: (route) => {
        const stage = spec.host.stage(route);
        return stage !== undefined && !stage.isExternal && !stage.results;
      },
    };
  }

  /**
   * Returns the handle with the given `id`, which may come from another process.
   *
   * @throws INVALID_ARGS if it is malformed or belongs to another queue.
   */
  handle(id: string): MessageHandle<R> {
    const owner = checkHandle(id).replace(/^job\.|\.[^.]*$/g, "");
    if ((id.startsWith("job.") ? owner : owner.replace(/^queue\.[^.]*\./, "*/")) !== this.spec.queue.name) {
      throw invalidArgs(`the handle ${quote(id)} does not belong to the queue of ${this.name}`);
    }
    return this.#newHandle(id);
  }

  /**
   * Validates and encodes an input.
   *
   * @throws INVALID_ARGS, with the path of the field, if the handler would not receive an equal value.
   */
  encode(input: I): Uint8Array {
    try {
      return this.spec.input.encode(input);
    } catch (error) {
      throw invalidArgs(`invalid input for ${this.name}: ${explain(error)}; nothing was stored`);
    }
  }

  /** @internal */
  encodeResult(value: unknown): Uint8Array {
    return this.spec.result.encode(value);
  }

  /** @internal Reverses encode. */
  decode(data: Uint8Array): unknown {
    return this.spec.input.decode(data);
  }

  /** @internal */
  async publish(to: Destination, input: I, options: PublishOptions): Promise<MessageHandle<R>> {
    checkOptions("enqueue", options, rules.publish);
    const data = this.encode(input);
    const { client } = await this.spec.host.link();
    const receipt = await client.publish(to, data, options);
    return this.#newHandle(receipt.handle.id);
  }

  /** @internal Returns the value of the set-up hook, if there is one. Workers call it before they subscribe. */
  setUp(): Promise<unknown> | undefined {
    return this.spec.setup && setupValue(this.spec.setup);
  }

  #newHandle(id: string): MessageHandle<R> {
    const { host, name, result } = this.spec;
    return new MessageHandle(id, host.link, (data, limit) => readResult(host, name, result, data, limit) as Promise<R>);
  }

  #decodeInput(data: Uint8Array): unknown {
    try {
      return this.decode(data);
    } catch (error) {
      throw error instanceof ValueError
        ? new IncompatibleError(`invalid input for ${this.name}: ${error.message}`)
        : error;
    }
  }

  /** @internal Decodes and validates a delivery, and passes it through the middleware to the handler. */
  async invoke(delivery: ReceivedDelivery, results?: Results): Promise<unknown> {
    const { host } = this.spec;
    const handler = this.#handler;
    const { data } = delivery;
    const input = this.#decodeInput(isReference(data) ? await host.blobs.read(data, delivery.transferLimit()) : data);
    const fields: Omit<StageContext, "signal"> = {
      name: this.name,
      input,
      setup: this.spec.setup && (await this.setUp()),
      log: handlerLogger(host.log),
      delivery,
      execution: delivery.execution as string,
      setProgress: (value) => delivery.setProgress(value),
      setState: (value) => delivery.setState(value),
      emit: (stage, next, options = {}) => {
        const packed = packInput(stage.spec, stage.encode(next), "item", delivery.followUps.maxInlineBytes);
        delivery.followUps.add(stage.spec.fullName, packed, options);
      },
      after: (stage, next, emitMembers, options = {}) => {
        const packed = packInput(stage.spec, stage.encode(next), "join", delivery.followUps.maxInlineBytes);
        return delivery.followUps.after(stage.spec.fullName, packed, options, emitMembers);
      },
      emitOn: (signalName, stage, next, options = {}) => {
        checkReadsSignals(stage.spec);
        const packed = packInput(stage.spec, stage.encode(next), "join", delivery.followUps.maxInlineBytes);
        delivery.followUps.afterSignal(signalName, stage.spec.fullName, packed, options);
      },
      results,
    };
    const context = Object.defineProperty(fields, "signal", lazySignal) as StageContext;
    // Each promise is expensive while the worker tracks asynchronous contexts.
    if (this.#middleware.length === 0) {
      const output = handler(input as never, context as never);
      return output === undefined ? undefined : resultOf(await output);
    }
    const call = async (index: number): Promise<unknown> => {
      const middleware = this.#middleware[index];
      return resultOf(
        await (middleware ? middleware(context, () => call(index + 1)) : handler(input as never, context as never)),
      );
    };
    return call(0);
  }
}

/** A job of an app. Create one with `App.job`. */
export class Job<I, R> extends Declaration<I, R> {
  readonly #destination = this.#newDestination();
  #withoutArgs: EndJob | undefined;

  /**
   * Stores a job and resolves with its handle. The first call connects. A missing queue is created with the declared
   * options, and an existing one is never changed.
   *
   * @throws INVALID_ARGS if the input is invalid, and the errors of `connect`, `Client.define` and `Client.enqueue`.
   */
  async enqueue(input: I, options: PublishOptions = {}): Promise<MessageHandle<R>> {
    const { onEnd } = this.spec;
    const usesDefault = onEnd && options?.onEnd === undefined;
    return this.publish(this.#destination, input, usesDefault ? { ...options, onEnd } : options);
  }

  /** Returns a job for `publishMany` or `publishTx`. It throws as `encode` does. */
  message(input: I): Message {
    const { onEnd } = this.spec;
    return { to: this.#destination, data: this.encode(input), ...(onEnd && { onEnd }) };
  }

  /**
   * Returns this job with the `args` of its `RunEnd`, for the option `onEnd`. They may have 32 KiB for a run and 4 KiB for
   * a job, and never go to the blob store.
   *
   * @throws INVALID_ARGS unless the job has the schema `RunEnd`, or `RunEnd.with(schema)` for a schema that accepts them.
   */
  bind(...[args]: I extends { args: infer A } ? [args: A] : [args?: unknown]): EndJob {
    if (args !== undefined) return bindEnd(this, args);
    this.#withoutArgs ??= bindEnd(this, undefined);
    return this.#withoutArgs;
  }

  /** The job's queue, which it may share with other jobs. */
  get queue(): QueueControl {
    return new QueueControl(this.spec.host, this.spec.queue);
  }

  override encode(input: I): Uint8Array {
    const data = super.encode(input);
    const payload = this.spec.input.isJson ? data : toJobPayload(data);
    const { groupField, priorityField } = this.spec.queue.options;
    if (payload === data || !(groupField || priorityField)) return payload;
    const option = groupField ? "groupField" : "priorityField";
    throw invalidArgs(`${option} needs a codec that returns a JSON object; nothing was stored`);
  }

  /** @internal */
  override decode(data: Uint8Array): unknown {
    if (this.spec.input.isJson) return super.decode(data);
    // The mesh stores null for a schedule without data.
    return super.decode(nullPayload.equals(data) ? new Uint8Array() : fromJobPayload(data));
  }

  #newDestination(): Destination {
    const { fullName, host, queue: declaredQueue } = this.spec;
    const to = job(declaredQueue.name, host.name, fullName);
    to.declaredQueue = declaredQueue;
    to.pack = (data, role) => packInput(this.spec, data, role);
    to.decode = (data) => this.decode(data);
    return to;
  }
}

/** A stage of an app's pipeline. Create one with `App.stage`. */
export class Stage<I, R> extends Declaration<I, R> {
  /**
   * Stores a message for this stage in an execution, and resolves with its handle. A handler uses `emit` instead.
   *
   * @throws INVALID_ARGS if the input is invalid, and the errors of `connect` and `Client.publish`.
   */
  async enqueue(execution: string, input: I, options: PublishOptions = {}): Promise<MessageHandle<R>> {
    return this.publish(stageDestination(this.spec, execution), input, options);
  }

  /** Returns a message for `closeExecution`, `publishMany` or `publishTx`. It throws as `encode` does. */
  message(execution: string, input: I): Message {
    return { to: stageDestination(this.spec, execution), data: this.encode(input) };
  }

  /** Starts a run with one message for this stage; see `App.start`. */
  async start<F = R>(input: I, options: StartOptions<F> = {}): Promise<Run<NoInference<F>>> {
    return startRun(this.spec.host, [this.bind(input)], options);
  }

  /** Starts a run with one message for this stage, if a transaction commits; see `App.startTx`. */
  async startTx<F = R>(tx: Transaction, input: I, options: StartTxOptions<F> = {}): Promise<Run<NoInference<F>>> {
    return startRunTx(this.spec.host, tx, [this.bind(input)], options);
  }

  /**
   * Returns the handle of a run whose result is that of this stage, which is its final stage or its only input.
   *
   * @throws INVALID_NAME
   */
  execution(id: string): Run<R> {
    return new Run(this.spec.host, id, this.spec.result);
  }

  /**
   * Returns the stage's queue in one run.
   *
   * @throws INVALID_NAME
   */
  queueIn(execution: string): QueueControl {
    return new QueueControl(this.spec.host, stageDestination(this.spec, execution).name);
  }

  /** Resolves with the numbers of the stage's messages in all runs; see `QueueControl.counts`. */
  counts(options: RequestOptions = {}): Promise<QueueCounts> {
    return new QueueControl(this.spec.host, queuePrefix + this.spec.queue.name).counts(options);
  }

  /** Binds an input to this stage, for `App.start` or the option `final`. It throws as `encode` does. */
  bind(input: I, options: MessageOptions = {}): BoundStage<R> {
    checkOptions("bind", options, messageRules);
    return new BoundStage<R>(this, Buffer.from(this.encode(input)), options);
  }

  /** @internal Makes a join omit null and no other value, whatever the codec. */
  override encodeResult(value: unknown): Uint8Array {
    const data = super.encodeResult(value);
    if (value === null) return this.spec.result.isJson ? data : new Uint8Array();
    if (nullPayload.equals(data)) throw new ValueError([], 'is encoded as "null", which means no result: add a prefix');
    return data;
  }
}
