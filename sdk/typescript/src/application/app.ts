import { type Client, type Link, open } from "../client/client.js";
import type { Executor } from "../client/consumer.js";
import { type Control, type Invocation, invoke } from "../client/invoke.js";
import { type ConnectOptions, encodeQueueOptions, type QueueOptions, rules } from "../client/options.js";
import { authFromEnv } from "../wire/auth.js";
import { type Codec, jsonCodec } from "../wire/codec.js";
import { errorText, invalidArgs, quote, WaybillError } from "../wire/errors.js";
import type { Settlement } from "../wire/frames.js";
import { defaultLogger, type Logger } from "../wire/logger.js";
import { checkName, parseBareRoute, queuePrefix } from "../wire/names.js";
import { brand } from "../wire/shared.js";
import { flushSpans } from "../wire/tracing.js";
import * as is from "../wire/validate.js";
import {
  type Declaration,
  type Host,
  Job,
  type JobContext,
  type JobOptions,
  type Middleware,
  type ResultOf,
  type Schema,
  type Spec,
  Stage,
  type StageContext,
  type StageOptions,
} from "./declaration.js";

/** The options of {@link createApp}. `namespace` is also that of the app's jobs. */
export interface AppOptions extends Omit<ConnectOptions, "signal" | "auth" | "codec"> {
  /** The address of the mesh. The default is `WAYBILL_NATS`, `NATS_URL` or `nats://127.0.0.1:4222`. */
  url?: string | readonly string[] | undefined;
  /** The login and TLS options. The default is `authFromEnv()`. */
  auth?: ConnectOptions["auth"];
  /** Converts the inputs and results of jobs and stages. The default is `jsonCodec`. */
  codec?: Codec | undefined;
}

const { signal: _, ...connectRules } = rules.connect;
const appRules: is.Rules<AppOptions> = {
  ...connectRules,
  url: is.rule("an address or an array of addresses", (v) => typeof v === "string" || Array.isArray(v)),
};
const stageRules = {
  ...rules.queue,
  codec: rules.connect.codec,
  schema: is.rule("a Standard Schema", (v) => typeof (v as Schema | null)?.["~standard"]?.validate === "function"),
};
const jobRules = { ...stageRules, queue: is.name("queue") };

const defineAttempts = 5; // processes that start together define the same queue, and the registry refuses all but one

type Handler = Spec["handler"];

/**
 * Creates an application, which declares jobs and stages for both its producers and `waybill-worker`. It connects on
 * first use.
 *
 * @throws INVALID_ARGS or INVALID_NAME for an invalid option.
 */
export function createApp(options: AppOptions = {}): App {
  is.checkOptions("createApp", options, appRules);
  return new App({ ...options });
}

/** The jobs, stages and middleware of a program. Create one with {@link createApp}. */
export class App {
  static {
    brand(this, "App");
  }

  /** @internal By the source of their deliveries. */
  readonly declarations = new Map<string, Declaration<never, unknown>>();
  /** @internal The address of a test's mesh, which replaces the configured address and credentials. */
  testUrl: string | undefined;
  readonly #options: AppOptions;
  readonly #host: Host;
  readonly #middleware: Middleware[] = [];
  readonly #queues = new Map<string, QueueOptions>();
  readonly #defined = new Map<string, Promise<void>>();
  #link: Promise<Link> | undefined;

  /** @internal */
  constructor(options: AppOptions) {
    this.#options = options;
    this.#host = {
      namespace: options.namespace ?? "default",
      middleware: this.#middleware,
      link: () => this.#connect(),
      queueOptions: (queue) => this.#queues.get(queue) ?? {},
      stageCodec: (route) => this.declarations.get(`${queuePrefix}*/${route}`)?.spec.codec,
      define: (queue, isMissing) => this.#defineOnce(queue, isMissing),
    };
  }

  /**
   * Declares a job. The handler receives one object of named arguments, and returns the result or an `Outcome`. It
   * fails as a `Handler` does. An input that violates the schema is dead-lettered without a retry.
   *
   * @throws INVALID_ARGS or INVALID_NAME for an invalid option, a repeated name, or queue options that contradict
   * another job's.
   */
  job<I, V, R>(
    name: string,
    options: JobOptions & { schema: Schema<I, V> },
    handler: (input: V, context: JobContext) => R,
  ): Job<I, ResultOf<R>>;
  job<I extends object, R>(
    name: string,
    options: JobOptions & { schema?: undefined },
    handler: (input: I, context: JobContext) => R,
  ): Job<I, ResultOf<R>>;
  job(name: string, options: JobOptions & { schema?: Schema | undefined }, handler: Handler): Job<unknown, unknown> {
    is.checkOptions("job", options, jobRules);
    const { queue, ...rest } = options;
    if (!queue && Object.entries(rest).some(([option, value]) => value !== undefined && option in rules.queue)) {
      throw invalidArgs(`job ${quote(name)} has queue options, which apply to all jobs of a queue: set its queue too`);
    }
    return this.#declare(Job, checkName("function", name), name, queue ?? "default", rest, handler);
  }

  /**
   * Declares a stage of a pipeline, which serves a route in every execution. It is like a job, but can emit messages
   * to other stages.
   *
   * @throws INVALID_ARGS or INVALID_NAME for an invalid option or a repeated route.
   */
  stage<I, V, R>(
    route: string,
    options: StageOptions & { schema: Schema<I, V> },
    handler: (input: V, context: StageContext) => R,
  ): Stage<I, ResultOf<R>>;
  stage<I extends object, R>(
    route: string,
    options: StageOptions & { schema?: undefined },
    handler: (input: I, context: StageContext) => R,
  ): Stage<I, ResultOf<R>>;
  stage(
    route: string,
    options: StageOptions & { schema?: Schema | undefined },
    handler: Handler,
  ): Stage<unknown, unknown> {
    is.checkOptions("stage", options, stageRules);
    route = parseBareRoute(route);
    return this.#declare(Stage, route, `${queuePrefix}*/${route}`, `*/${route}`, options, handler);
  }

  /** Adds middleware to all handlers, including those declared earlier. The first middleware is the outermost. */
  use(middleware: Middleware): this {
    is.handler(middleware, "middleware");
    this.#middleware.push(middleware);
    return this;
  }

  /** Resolves with the app's client, for example to close an execution. It throws as `connect` does. */
  async client(): Promise<Client> {
    return (await this.#connect()).client;
  }

  /** Waits for pending publishes and disconnects, so that the process can exit. A later use connects again. */
  async close(): Promise<void> {
    const link = this.#link;
    this.#link = undefined;
    this.#defined.clear();
    await (await link?.catch(() => undefined))?.client.close();
  }

  /** @internal Closes the app and exports its spans, because the worker command then ends the process. */
  async prepareExit(): Promise<void> {
    await this.close();
    await flushSpans(this.#options.tracerProvider);
  }

  /** @internal */
  get log(): Logger {
    return this.#options.logger ?? defaultLogger;
  }

  /** @internal Runs a handler in this process. The app must declare the invocation's source. */
  run(invocation: Invocation, control: Control): Promise<Settlement> {
    const { target } = this.declarations.get(invocation.source) as Declaration<never, unknown>;
    return invoke(target, invocation, control, this.log);
  }

  /** @internal Returns an executor that runs the handlers on this event loop. */
  localExecutor(concurrency: number): Executor {
    return { concurrency, run: (invocation, control) => this.run(invocation, control) };
  }

  /** @internal Opens a worker's connection. Handlers publish through another, which stays open during a shutdown. */
  open(executor?: Executor, signal?: AbortSignal, drainTimeoutMs = this.#options.drainTimeoutMs): Promise<Link> {
    const { env } = process;
    const { url, ...options } = { ...this.#options, codec: jsonCodec, drainTimeoutMs };
    if (this.testUrl) return open(this.testUrl, { ...options, auth: {}, user: undefined }, executor);
    const address = url ?? (env.WAYBILL_NATS || env.NATS_URL || "nats://127.0.0.1:4222");
    const login = { auth: options.auth ?? authFromEnv(), user: options.user ?? (env.WAYBILL_USER || undefined) };
    return open(address, { ...options, ...login, signal }, executor);
  }

  /** @internal Subscribes a client whose executor runs the handlers. Without names, it serves all declarations. */
  async serve(client: Client, concurrency: number, names?: readonly string[]): Promise<void> {
    const served = [...this.declarations.values()].filter(({ name }) => names?.includes(name) ?? true);
    const unknown = names?.find((name) => !served.some((declaration) => declaration.name === name));
    if (unknown !== undefined) throw invalidArgs(`the app has no job or stage ${quote(unknown)}`);
    if (served.length === 0) throw invalidArgs("the app has no job or stage: import the modules that declare them");
    const jobQueues = new Set(served.filter((declaration) => declaration instanceof Job).map(({ spec }) => spec.queue));
    await Promise.all([...jobQueues].map((queue) => this.#define(client, queue, false)));
    await Promise.all(
      served.map(({ name, spec }) => {
        const refuse = () => new WaybillError("UNSUPPORTED", `${name} is a job: enqueue it instead of calling it`);
        if (jobQueues.has(spec.queue)) return client.handle(this.#host.namespace, name, refuse, { concurrency });
        return client.workAll(name, refuse, { ...this.#queues.get(spec.queue), concurrency });
      }),
    );
  }

  #declare<D extends Declaration<unknown, unknown>>(
    type: new (spec: Spec) => D,
    name: string,
    source: string,
    queue: string,
    { codec = this.#options.codec ?? jsonCodec, schema, ...options }: StageOptions & { schema?: Schema | undefined },
    handler: Handler,
  ): D {
    is.handler(handler, "handler");
    if (this.declarations.has(source)) throw invalidArgs(`${quote(name)} is already declared: use another name`);
    const merged: Record<string, unknown> = { ...this.#queues.get(queue) };
    for (const [option, value] of Object.entries(options)) {
      if (value === undefined || (merged[option] ??= value) === value) continue;
      const other = `another job of the queue ${queue} has ${quote(merged[option])}`;
      throw invalidArgs(`job ${quote(name)} has the ${option} ${quote(value)}, but ${other}: use separate queues`);
    }
    encodeQueueOptions(merged); // rejects a contradictory order
    this.#queues.set(queue, merged);
    this.#defined.delete(queue);
    const declaration = new type({ host: this.#host, name, queue, codec, schema, handler });
    this.declarations.set(source, declaration);
    return declaration;
  }

  #connect(): Promise<Link> {
    if (this.#link) return this.#link;
    const link = (this.#link = (async () => this.open())());
    const forget = () => void (this.#link === link && (this.#link = undefined));
    link.then(({ client }) => client.closed()).then(forget, forget);
    return link;
  }

  #defineOnce(queue: string, isMissing = false): Promise<void> {
    let defined = isMissing ? undefined : this.#defined.get(queue);
    if (!defined) {
      defined = this.#connect().then(({ client }) => this.#define(client, queue, true));
      defined.catch(() => this.#defined.delete(queue));
      this.#defined.set(queue, defined);
    }
    return defined;
  }

  async #define(client: Client, queue: string, isProducer: boolean, attempt = 1): Promise<void> {
    const options = this.#queues.get(queue) ?? {};
    const hasOptions = Object.keys(options).length > 0;
    if (!hasOptions && (queue === "default" || queue.startsWith("*/"))) return;
    try {
      await client.define(queue, options);
    } catch (error) {
      const code = error instanceof WaybillError ? error.code : undefined;
      if (code === "CONFLICT" && attempt < defineAttempts) return this.#define(client, queue, isProducer, attempt + 1);
      if (code === "TIMEOUT" && isProducer) {
        const reason = `the mesh did not confirm the definition of the queue ${queue} (check \`waybill cluster status\`)`;
        throw new WaybillError("UNAVAILABLE", `the message was not stored, because ${reason}`, { cause: error });
      }
      if (code === "CONFLICT" && isProducer) {
        return this.log.warn("failed to define a queue; using its stored options", { queue, error: errorText(error) });
      }
      // The role producer can create a queue, but only a worker or an operator can change it.
      if (code !== "FORBIDDEN" || (hasOptions && !isProducer)) throw error;
    }
  }
}
