// The jobs and stages that an app declares.

import type { Link } from "../client/client.js";
import type { Delivery } from "../client/delivery.js";
import { checkHandle, MessageHandle } from "../client/handle.js";
import { type Outcome, resultOf, type Target } from "../client/invoke.js";
import { type PublishOptions, type QueueOptions, rules } from "../client/options.js";
import { type Codec, encodeWith, fromJobPayload, isObject, jsonCodec, toJobPayload } from "../wire/codec.js";
import { errorText, invalidArgs, quote, RejectError, WaybillError } from "../wire/errors.js";
import { type Destination, job, type Message, type MessageOptions, queue } from "../wire/message.js";
import { checkOptions } from "../wire/validate.js";

const nullPayload = Buffer.from("null");

/** A validator that implements Standard Schema, such as one of Zod, Valibot or ArkType. */
export interface Schema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly validate: (value: unknown) => Validation<Output> | Promise<Validation<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validation<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** The options of a stage. Its queue options apply to the route in every execution. */
export interface StageOptions extends QueueOptions {
  /** Replaces the app's codec. */
  codec?: Codec | undefined;
}

/** The options of a job. Its queue options apply to all jobs of its queue. */
export interface JobOptions extends StageOptions {
  /** The named queue. The default is `default`, and any queue option requires an explicit name. */
  queue?: string | undefined;
}

/** Describes one attempt of a job or stage. Its functions can be destructured. */
export interface JobContext {
  /** The name of the job, or the route of the stage. */
  readonly name: string;
  /** The decoded and validated input. */
  readonly input: unknown;
  /** Has the message's id, attempt and headers. */
  readonly delivery: Delivery;
  /** Aborts on timeout, shutdown, revocation or cancellation. Pass it to whatever the handler waits for. */
  readonly signal: AbortSignal;
  /** See `Delivery.setProgress`. */
  readonly setProgress: (value: unknown) => void;
}

/** Describes one attempt of a stage. */
export interface StageContext extends JobContext {
  readonly execution: string;
  /** Passes an input to a stage of this execution, if this attempt succeeds. See `Delivery.emit`. */
  readonly emit: <I>(stage: Stage<I, unknown>, input: NoInference<I>, options?: MessageOptions) => void;
}

type NoInference<T> = [T][T extends unknown ? 0 : never];

/** Wraps every handler of an app. It must return the result of `next`, or a replacement. */
export type Middleware = (context: JobContext, next: () => Promise<unknown>) => unknown;

/** The result of a handler that returns R. */
export type ResultOf<R> = Exclude<Awaited<R>, Outcome | Error>;

/** @internal The parts of an app that its declarations use. */
export interface Host {
  readonly namespace: string;
  readonly middleware: readonly Middleware[];
  link(): Promise<Link>;
  queueOptions(queue: string): QueueOptions;
  stageCodec(route: string): Codec | undefined;
  /** Defines a queue if this process has not done so yet, or if isMissing is set. */
  define(queue: string, isMissing?: boolean): Promise<void>;
}

/** @internal */
export interface Spec {
  readonly host: Host;
  readonly name: string;
  /** The name of the queue for `Client.define`. */
  readonly queue: string;
  readonly codec: Codec;
  readonly schema: Schema | undefined;
  readonly handler: (input: never, context: StageContext) => unknown;
}

/** A job or stage whose input has the type I, and whose result has the type R. */
export abstract class Declaration<I, R> {
  /** The name of the job, or the route of the stage. */
  readonly name: string;
  /** @internal */
  readonly spec: Spec;
  /** @internal Decodes and validates a delivery, and passes it through the middleware to the handler. */
  readonly target: Target;

  /** @internal */
  constructor(spec: Spec) {
    this.name = spec.name;
    this.spec = spec;
    this.target = { handler: (delivery) => this.#run(delivery), codec: spec.codec, encodesBytes: true };
  }

  /**
   * Returns the handle with the given `id`, which may come from another process.
   *
   * @throws INVALID_ARGS if it is malformed or belongs to another queue.
   */
  handle(id: string): MessageHandle<R> {
    const owner = checkHandle(id).replace(/^job\.|\.[^.]*$/g, "");
    if ((id.startsWith("job.") ? owner : owner.replace(/^queue\.[^.]*\./, "*/")) !== this.spec.queue) {
      throw invalidArgs(`the handle ${quote(id)} does not belong to the queue of ${this.name}`);
    }
    return this.#newHandle(id);
  }

  /** Encodes an input, or throws INVALID_ARGS. It does not apply the schema. */
  encode(input: I): Uint8Array {
    if (!isObject(input)) throw invalidArgs(`invalid input for ${this.name}: pass an object of named arguments`);
    return encodeWith(this.spec.codec, `the input of ${this.name}`, input);
  }

  /** @internal Reverses encode. */
  decode(data: Uint8Array): unknown {
    const { codec } = this.spec;
    // A completion message can have no data.
    return data.length === 0 && codec === jsonCodec ? {} : (codec.decode(data) ?? {});
  }

  /** @internal */
  async publish(to: Destination, input: I, options: PublishOptions): Promise<MessageHandle<R>> {
    const { host, queue: queueName, schema } = this.spec;
    checkOptions("enqueue", options, rules.publish);
    const data = this.encode(input);
    if (schema) {
      // The schema sees what a worker would see, for example a string instead of a Date.
      await this.#decode(data).catch((cause: unknown) => {
        throw invalidArgs(`${errorText(cause)}; nothing was stored`, { cause });
      });
    }
    const [{ client }] = await Promise.all([host.link(), host.define(queueName)]);
    const receipt = await client.publish(to, data, options).catch(async (error: unknown) => {
      if (!(error instanceof WaybillError) || error.code !== "NOT_FOUND") throw error;
      await host.define(queueName, true);
      return client.publish(to, data, options);
    });
    return this.#newHandle(receipt.handle.id);
  }

  #newHandle(id: string): MessageHandle<R> {
    const { host, codec } = this.spec;
    return new MessageHandle(id, host.link, (result) => (result.length > 0 ? codec.decode(result) : undefined) as R);
  }

  async #decode(data: Uint8Array): Promise<unknown> {
    const { schema } = this.spec;
    const invalid = (fault: string, cause?: unknown) =>
      new RejectError(`invalid input for ${this.name}: ${fault}`, { cause });
    let input: unknown;
    try {
      input = this.decode(data);
    } catch (cause) {
      throw invalid("it cannot be decoded", cause);
    }
    if (!isObject(input)) throw invalid("it is not an object of named arguments");
    if (!schema) return input;
    const validation = await schema["~standard"].validate(input);
    if (validation.issues) throw invalid(validation.issues.map(describe).join("; "));
    return validation.value;
  }

  async #run(delivery: Delivery): Promise<unknown> {
    const { host, handler } = this.spec;
    const input = await this.#decode(delivery.data);
    const context: StageContext = {
      name: this.name,
      input,
      delivery,
      execution: delivery.execution as string,
      get signal() {
        return delivery.signal;
      },
      setProgress: (value) => delivery.setProgress(value),
      emit: (stage, next, options) => delivery.emit(stage.name, stage.encode(next), options),
    };
    const call = async (index: number): Promise<unknown> => {
      const middleware = host.middleware[index];
      return resultOf(
        await (middleware ? middleware(context, () => call(index + 1)) : handler(input as never, context)),
      );
    };
    return call(0);
  }
}

/** A job of an app. Create one with `App.job`. */
export class Job<I, R> extends Declaration<I, R> {
  /**
   * Stores a job and resolves with its handle. The first call connects, and creates the queue with the declared options
   * if no worker has done so.
   *
   * @throws INVALID_ARGS if the input is invalid, and the errors of `connect`, `Client.define` and `Client.enqueue`.
   */
  async enqueue(input: I, options: PublishOptions = {}): Promise<MessageHandle<R>> {
    return this.publish(this.#destination(), input, options);
  }

  /** Returns a job for `closeExecution`, `publishMany` or `publishTx`. Only the worker applies the schema. */
  message(input: I): Message {
    return { to: this.#destination(), data: this.encode(input) };
  }

  override encode(input: I): Uint8Array {
    const { codec, host, queue: queueName } = this.spec;
    const data = super.encode(input);
    const payload = codec === jsonCodec ? data : toJobPayload(data);
    const { groupField, priorityField } = host.queueOptions(queueName);
    if (payload === data || !(groupField || priorityField)) return payload;
    const option = groupField ? "groupField" : "priorityField";
    throw invalidArgs(`${option} needs a codec that returns a JSON object; nothing was stored`);
  }

  /** @internal */
  override decode(data: Uint8Array): unknown {
    if (this.spec.codec === jsonCodec) return super.decode(data);
    // The mesh stores null for a schedule without data.
    return Buffer.compare(data, nullPayload) === 0 ? {} : super.decode(fromJobPayload(data));
  }

  #destination(): Destination {
    return job(this.spec.queue, this.spec.host.namespace, this.name);
  }
}

/** A stage of an app's pipeline. Create one with `App.stage`. */
export class Stage<I, R> extends Declaration<I, R> {
  /**
   * Stores a message for this stage in an execution, and resolves with its handle. A handler uses `emit` instead.
   *
   * @throws INVALID_ARGS if the input is invalid, and the errors of `connect`, `Client.define` and `Client.publish`.
   */
  async enqueue(execution: string, input: I, options: PublishOptions = {}): Promise<MessageHandle<R>> {
    return this.publish(queue(execution, this.name), input, options);
  }

  /** Returns a message for `closeExecution`, `publishMany` or `publishTx`. Only the worker applies the schema. */
  message(execution: string, input: I): Message {
    return { to: queue(execution, this.name), data: this.encode(input) };
  }
}

function describe({ message, path = [] }: Issue): string {
  const keys = path.map((part) => String(typeof part === "object" ? part.key : part));
  return keys.length > 0 ? `${keys.join(".")}: ${message}` : message;
}
