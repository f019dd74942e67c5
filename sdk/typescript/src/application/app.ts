import { type Client, type Link, open } from "../client/client.js";
import type { Executor } from "../client/consumer.js";
import type { ExecutionStatus } from "../client/execution-status.js";
import { type Control, type Invocation, invoke } from "../client/invoke.js";
import { publishThrough } from "../client/late-emits.js";
import { type ConnectOptions, rules } from "../client/options.js";
import { encodeQueueOptions, queueRulesOf } from "../client/queue-encoding.js";
import type { JobQueueOptions } from "../client/queue-options.js";
import type { Transaction } from "../client/transaction.js";
import { authFromEnv } from "../wire/auth.js";
import { type Codec, jsonCodec } from "../wire/codec.js";
import { invalidArgs, quote, WaybillError } from "../wire/errors.js";
import type { Settlement } from "../wire/frames.js";
import { defaultLogger, type Logger } from "../wire/logger.js";
import type { Message } from "../wire/message.js";
import { checkName, queuePrefix } from "../wire/names.js";
import { brand } from "../wire/shared.js";
import { variable } from "../wire/text.js";
import { flushSpans, Tracing } from "../wire/tracing.js";
import * as is from "../wire/validate.js";
import { Blobs } from "./blobs.js";
import type { BoundStage } from "./bound-stage.js";
import {
  type AnyHandler,
  type Declaration,
  type ExternalOptions,
  type InputOf,
  Job,
  type JobContext,
  type JobOptions,
  type Middleware,
  type ResultOf,
  Stage,
  type StageContext,
  type StageOptions,
} from "./declaration.js";
import { ExactCodec } from "./exact-codec.js";
import { type DeadLetter, type DeadLetterFilter, listDeadLetters, listRuns, type RunFilter } from "./listings.js";
import { JobQueue, JobQueues } from "./queues.js";
import { recordingLink, recordingScope } from "./recording.js";
import type { ResultsOf } from "./results.js";
import { Run } from "./run.js";
import { cronRules, type ScheduleOptions, Schedules } from "./schedules.js";
import type { Schema } from "./schema.js";
import { type AppWorker, type ServeOptions, serve } from "./serving.js";
import type { Host, Spec } from "./spec.js";
import {
  type CloseRunOptions,
  closeRun,
  closeRunTx,
  type StartOptions,
  type StartTxOptions,
  startRun,
  startRunTx,
} from "./start.js";

/** The options of {@link createApp}. */
export interface AppOptions extends Omit<ConnectOptions, "signal" | "auth" | "codec" | "namespace"> {
  /** The address of the mesh. The default is `WAYBILL_NATS`, `NATS_URL` or `nats://127.0.0.1:4222`. */
  url?: string | readonly string[] | undefined;
  /** The login and TLS options. The default is `authFromEnv()`. */
  auth?: ConnectOptions["auth"];
  /** Converts the inputs and results of jobs and stages. The default is `jsonCodec`. */
  codec?: Codec | undefined;
  /**
   * The store for inputs and results above 64 KiB: `s3://BUCKET/PREFIX`, or a directory that all hosts share. S3 needs
   * the package `@aws-sdk/client-s3`, and reads the `AWS_*` variables. By default, all values travel in their messages.
   *
   * While the store is unreachable, producers get UNAVAILABLE and send nothing. Workers snooze the messages that they
   * cannot read, and retry an upload until the attempt's timeout. A producer's `timeoutMs` applies to the upload and to
   * the request separately. Waybill never deletes a blob.
   */
  blobs?: string | undefined;
}

const { signal: _, namespace: _namespace, ...connectRules } = rules.connect;
const appRules: is.Rules<AppOptions> = {
  ...connectRules,
  blobs: is.text,
  url: is.rule("an address or an array of addresses", (v) => typeof v === "string" || Array.isArray(v)),
};
const schemaRule = is.rule("a Standard Schema", (v) => typeof (v as Schema)?.["~standard"]?.validate === "function");
const valueRules = { codec: rules.connect.codec, schema: schemaRule, resultSchema: schemaRule };
const { onceField } = rules.queue;
const queueRules = queueRulesOf("named queue");
const handlerRules = { ...valueRules, ...cronRules, setup: is.handler, concurrency: is.integer(1, 65_536) };
const resultsRule: is.Rule = (value, option) => value === true || schemaRule(value, option);
const stageRules = { ...queueRulesOf("route"), ...handlerRules, results: resultsRule };
const jobRules = {
  ...queueRules,
  ...handlerRules,
  queue: is.rule("the result of app.queue()", (v) => v instanceof JobQueue),
  onEnd: rules.publish.onEnd,
};

type ResultsOption = Schema | true | undefined;
type AnyOptions = JobOptions & StageOptions & ExternalOptions<unknown, unknown, unknown> & { results?: ResultsOption };

/**
 * Creates an application, which declares jobs and stages for both its producers and `waybill-worker`. It connects on
 * first use.
 *
 * The name has 1 to 64 letters, digits, `_` or `-`, and is not `default`. It prefixes all routes, functions and queues:
 * the stage `parse` of the app `shop` is the route `shop.parse`. It is also the namespace of the app's jobs. Programs
 * with the same name, in any language, are one application.
 *
 * @throws INVALID_ARGS or INVALID_NAME for an invalid name or option.
 */
export function createApp(name: string, options: AppOptions = {}): App {
  checkName("application", name);
  if (name === "default") {
    const text = 'application name "default" is reserved for the default namespace: choose another name';
    throw new WaybillError("INVALID_NAME", text);
  }
  is.checkOptions("createApp", options, appRules);
  return new App(name, { ...options });
}

/** The jobs, stages and middleware of a program. Create one with {@link createApp}. */
export class App {
  static {
    brand(this, "App");
  }

  /** The prefix of the app's routes, functions and queues. */
  readonly name: string;
  /** @internal The jobs and stages that have a handler, by the source of their deliveries. */
  readonly declarations = new Map<string, Declaration<never, unknown>>();
  /** @internal The address of a test's mesh, which replaces the configured address and credentials. */
  testUrl: string | undefined;
  readonly #options: AppOptions;
  readonly #host: Host;
  readonly #middleware: Middleware[] = [];
  readonly #queues: JobQueues;
  readonly #schedules = new Schedules();
  readonly #specs = new Map<string, Spec>(); // by source, including the external ones
  #link: Promise<Link> | undefined;

  /** @internal */
  constructor(name: string, options: AppOptions) {
    this.name = name;
    this.#options = options;
    this.#queues = new JobQueues(name);
    this.#host = {
      name,
      blobs: new Blobs(options.blobs),
      tracing: new Tracing(options.tracerProvider),
      result: new ExactCodec("result", options.codec ?? jsonCodec, undefined),
      log: this.log,
      link: () => this.#connect(),
      stage: (route) => this.#specs.get(`${queuePrefix}*/${route}`),
    };
  }

  /**
   * Declares the named queue `APP.NAME`, which jobs share if they pass it as their option `queue`. Its options, such as
   * priorities, order and limits, then apply to those jobs together.
   *
   * @throws INVALID_ARGS or INVALID_NAME for an invalid option, or the name of another queue, including a job's own.
   */
  queue(name: string, options: JobQueueOptions = {}): JobQueue {
    is.checkOptions("queue", options, queueRules);
    return new JobQueue(this.#host, name, this.#queues.declare(name, options));
  }

  /**
   * Declares a job, which has the queue `APP.NAME` to itself unless it has the option `queue`. The handler receives one
   * object of named arguments, and returns the result or an `Outcome`. It fails as a `Handler` does.
   *
   * A worker hands back an input that `schema` refuses or would change, so that another version can handle it. Without
   * a schema, it cannot detect such an input. `resultSchema` validates the result, and restores its dates, bytes and
   * bigints.
   *
   * @throws INVALID_ARGS or INVALID_NAME for an invalid option, a repeated name, or a queue option together with
   * `queue`.
   */
  job<I, V, R, RS extends Schema | undefined = undefined, S = undefined>(
    name: string,
    options: JobOptions<S> & { schema: Schema<I, V>; resultSchema?: RS },
    handler: (input: V, context: JobContext<S>) => R,
  ): Job<InputOf<I, V>, ResultOf<R, RS>>;
  job<I extends object, R, RS extends Schema | undefined = undefined, S = undefined>(
    name: string,
    options: JobOptions<S> & { schema?: undefined; resultSchema?: RS },
    handler: (input: I, context: JobContext<S>) => R,
  ): Job<I, ResultOf<R, RS>>;
  job(name: string, options: AnyOptions, handler: AnyHandler): Job<unknown, unknown> {
    is.checkOptions("job", options, jobRules);
    is.handler(handler, "handler");
    return this.#register(new Job(this.#declare("function", name, options), handler, this.#middleware), options);
  }

  /**
   * Declares a stage of a pipeline, which serves a route in every execution. It is like a job, but can emit messages
   * to other stages.
   *
   * With the option `results`, the handler reads the results of a join, and the stage can be used only with `after` or
   * `emitOn`, or as a run's `final` stage. The option is the schema of each result, or `true` to use the `resultSchema`
   * of its stage.
   *
   * @throws INVALID_ARGS or INVALID_NAME for an invalid option or a repeated name.
   */
  stage<I, V, R, RS extends Schema | undefined = undefined, S = undefined, T extends ResultsOption = undefined>(
    name: string,
    options: StageOptions<S> & { schema: Schema<I, V>; resultSchema?: RS; results?: T },
    handler: (input: V, context: StageContext<S, ResultsOf<T>>) => R,
  ): Stage<InputOf<I, V>, ResultOf<R, RS>>;
  stage<
    I extends object,
    R,
    RS extends Schema | undefined = undefined,
    S = undefined,
    T extends ResultsOption = undefined,
  >(
    name: string,
    options: StageOptions<S> & { schema?: undefined; resultSchema?: RS; results?: T },
    handler: (input: I, context: StageContext<S, ResultsOf<T>>) => R,
  ): Stage<I, ResultOf<R, RS>>;
  stage(name: string, options: AnyOptions, handler: AnyHandler): Stage<unknown, unknown> {
    is.checkOptions("stage", options, stageRules);
    is.handler(handler, "handler");
    return this.#register(new Stage(this.#declare("route", name, options), handler, this.#middleware), options);
  }

  /**
   * Returns a job that another program of this application handles. This program can enqueue it, but does not serve
   * it. If the job shares a queue, pass a queue of that name.
   *
   * @throws INVALID_ARGS or INVALID_NAME for an invalid option or a repeated name.
   */
  externalJob<I = object, R = unknown, V = I>(
    name: string,
    options: ExternalOptions<I, V, R> & Pick<JobOptions, "queue" | "onEnd"> = {},
  ): Job<InputOf<I, V>, R> {
    is.checkOptions("externalJob", options, { ...valueRules, queue: jobRules.queue, onEnd: jobRules.onEnd });
    return new Job(this.#declare("function", name, options, true), refuseExternal);
  }

  /** Like `externalJob`, for a stage. Handlers can also emit to it. */
  externalStage<I = object, R = unknown, V = I>(
    name: string,
    options: ExternalOptions<I, V, R> & Pick<StageOptions, "onceField"> & { results?: true } = {},
  ): Stage<InputOf<I, V>, R> {
    is.checkOptions("externalStage", options, { ...valueRules, onceField, results: resultsRule });
    return new Stage(this.#declare("route", name, options, true), refuseExternal);
  }

  /**
   * Starts a run with any number of inputs, which may have 512 KiB in total. The run is stored with all of them or not at
   * all, and needs no `close`. The request is repeated during an outage, for 25 s by default.
   *
   * @throws CONFLICT if the id belongs to another run, and the errors of `Stage.enqueue`. After a TIMEOUT the run may
   * exist, so repeat the call only with the same `execution`.
   */
  start<R = unknown>(inputs: readonly BoundStage[], options: StartOptions<R> = {}): Promise<Run<R>> {
    return startRun(this.#host, inputs, options);
  }

  /**
   * Inserts a start into the table `waybill_outbox`, without a connection to the mesh. `waybill relay` starts the run if
   * the transaction commits. The handle's `result` and `wait` wait for that, and its other methods reject with NOT_FOUND
   * until then. The driver's errors pass through, and errors that only the mesh can detect are later stored in the row.
   *
   * @throws INVALID_ARGS or PAYLOAD_TOO_LARGE for an invalid input or option. The transaction is unchanged.
   */
  startTx<R = unknown>(
    tx: Transaction,
    inputs: readonly BoundStage[],
    options: StartTxOptions<R> = {},
  ): Promise<Run<R>> {
    return startRunTx(this.#host, tx, inputs, options);
  }

  /**
   * Declares that a run has all of its input, after `Stage.enqueue` has sent it. Resolves with a handle for the result of
   * the final stage. It throws as `Client.closeExecution` does.
   */
  closeExecution<R = unknown>(id: string, options: CloseRunOptions<R> = {}): Promise<Run<R>> {
    return closeRun(this.#host, id, options);
  }

  /** Like `closeExecution`, in a database transaction. Use it for a run with input from `publishTx`; see `closeTx`. */
  closeExecutionTx<R = unknown>(
    tx: Transaction,
    id: string,
    options: Pick<CloseRunOptions<R>, "final" | "onEnd"> = {},
  ): Promise<Run<R>> {
    return closeRunTx(this.#host, tx, id, options);
  }

  /**
   * Returns the handle of a run that any process has started. For a typed result, use `execution` of its final stage.
   *
   * @throws INVALID_NAME
   */
  execution(id: string): Run {
    return new Run(this.#host, id);
  }

  /**
   * Declares that the mesh enqueues `job.message(input)`, or starts a run with `stage.bind(input)`, at each tick. The
   * name identifies the schedule across deployments. The inputs and headers may have 16 KiB in total.
   *
   * Every worker declares all schedules of its program, also with `--only`. The newest definition among the live workers
   * applies, and a schedule ends once the app has workers and none declares it.
   *
   * @throws INVALID_ARGS for an invalid option or a repeated name. An invalid expression fails the worker's start.
   */
  schedule(name: string, message: Message | BoundStage, options: ScheduleOptions): void {
    this.#schedules.add(name, () => message, options);
  }

  /**
   * Lists the app's runs, newest first, without their routes, joins, signals and failures. It needs the role `operator`,
   * which may be restricted to the app.
   *
   * @throws UNAVAILABLE if a shard does not respond, so an iteration that ends is complete.
   */
  runs(filter: RunFilter = {}): AsyncGenerator<ExecutionStatus, void> {
    return listRuns(this.#host, filter);
  }

  /** Like `runs`, for the dead letters of the app's jobs and stages, oldest first. */
  deadLetters(filter: DeadLetterFilter = {}): AsyncGenerator<DeadLetter, void> {
    return listDeadLetters(this.#host, filter);
  }

  /**
   * Starts a worker in this process, and resolves once it is ready. Handlers run on this event loop, as with
   * `waybill-worker --in-process`, so they must not block. A timeout aborts a handler's signal, but records no stack.
   *
   * @throws the errors of `connect` and of a declaration. It also rejects if a set-up hook fails.
   */
  serve(options: ServeOptions = {}): Promise<AppWorker> {
    return serve(this, options);
  }

  /** Adds middleware to all handlers, including those declared earlier. The first middleware is the outermost. */
  use(middleware: Middleware): this {
    is.handler(middleware, "middleware");
    this.#middleware.push(middleware);
    return this;
  }

  /** Resolves with the app's client, for example to publish to a topic. It throws as `connect` does. */
  async client(): Promise<Client> {
    return (await this.#connect()).client;
  }

  /** Waits for pending publishes and disconnects, so that the process can exit. A later use connects again. */
  async close(): Promise<void> {
    const link = this.#link;
    this.#link = undefined;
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

  /** @internal */
  get tracerProvider(): AppOptions["tracerProvider"] {
    return this.#options.tracerProvider;
  }

  /** @internal Runs a handler in this process. The app must declare the invocation's source. */
  invoke(invocation: Invocation, control: Control): Promise<Settlement> {
    const { target } = this.declarations.get(invocation.source) as Declaration<never, unknown>;
    return invoke(
      target,
      invocation,
      control,
      this.log,
      publishThrough(() => this.client()),
    );
  }

  /** @internal Opens a worker's connection. Handlers publish through another, which stays open during a shutdown. */
  async open(executor?: Executor, signal?: AbortSignal, drainTimeoutMs = this.#options.drainTimeoutMs): Promise<Link> {
    await this.#host.blobs.load();
    const { url, blobs: _, ...options } = { ...this.#options, namespace: this.name, codec: jsonCodec, drainTimeoutMs };
    if (this.testUrl) return open(this.testUrl, { ...options, auth: {}, user: undefined }, executor);
    const address = url ?? variable("WAYBILL_NATS") ?? variable("NATS_URL") ?? "nats://127.0.0.1:4222";
    const login = { auth: options.auth ?? authFromEnv(), user: options.user ?? variable("WAYBILL_USER") };
    return open(address, { ...options, ...login, signal }, executor);
  }

  /** @internal Returns the declarations with the given names, or all of them. */
  select(names?: readonly string[]): Declaration<never, unknown>[] {
    const served = [...this.declarations.values()].filter(({ name }) => names?.includes(name) ?? true);
    const unknown = names?.find((name) => !served.some((declaration) => declaration.name === name));
    if (unknown !== undefined) throw invalidArgs(`the app has no job or stage ${quote(unknown)}`);
    if (served.length === 0) throw invalidArgs("the app has no job or stage: import the modules that declare them");
    return served;
  }

  /** @internal Subscribes a client whose executor runs the handlers. Without names, it serves all declarations. */
  async subscribe(client: Client, workerConcurrency: number, names?: readonly string[]): Promise<void> {
    const served = this.select(names);
    const unchecked = served.filter(({ spec }) => !spec.input.schema).map(({ name }) => name);
    if (unchecked.length > 0) {
      this.log.warn("handlers without a schema cannot hand back the inputs of other versions", { handlers: unchecked });
    }
    const isShared = (d: Declaration<never, unknown>) =>
      d instanceof Stage || this.#schedules.usesQueue(d.spec.queue.name);
    const queues = [...[...this.declarations.values()].filter(isShared), ...served].map(({ spec }) => spec.queue);
    const jobs = served.filter((declaration) => declaration instanceof Job);
    client.declareApplication(this.name, queues, jobs.length, workerConcurrency, this.#schedules.all);
    await Promise.all(
      served.map((declaration) => {
        const { fullName } = declaration.spec;
        const concurrency = Math.min(declaration.spec.concurrency ?? Infinity, workerConcurrency);
        const refuse = () => new WaybillError("UNSUPPORTED", `${fullName} is a job: enqueue it instead of calling it`);
        if (declaration instanceof Job) return client.handle(this.name, fullName, refuse, { concurrency });
        return client.workAll(fullName, refuse, { concurrency });
      }),
    );
  }

  #declare(kind: "function" | "route", name: string, options: AnyOptions, isExternal = false): Spec {
    const { codec = this.#options.codec ?? jsonCodec, schema, resultSchema, queue: shared, ...rest } = options;
    const {
      setup,
      concurrency,
      results,
      onEnd,
      cron: _cron,
      timeZone: _zone,
      skipIfPending: _skip,
      ...queueOptions
    } = rest;
    if (queueOptions.onceField && results) {
      throw invalidArgs(`${quote(name)} has both onceField and results: a join cannot have a once key`);
    }
    encodeQueueOptions(queueOptions); // rejects a contradictory order
    const fullName = checkName(kind, `${this.name}.${checkName(kind, name)}`);
    const source = kind === "route" ? `${queuePrefix}*/${fullName}` : fullName;
    if (this.#specs.has(source)) throw invalidArgs(`${quote(name)} is already declared: use another name`);
    const queue =
      kind === "route"
        ? { application: this.name, name: `*/${fullName}`, options: queueOptions }
        : this.#queues.forJob(name, queueOptions, shared);
    const spec = {
      host: this.#host,
      name,
      fullName,
      source,
      queue,
      input: new ExactCodec("input", codec, schema),
      result: new ExactCodec("result", codec, resultSchema),
      isExternal,
      onEnd,
      results,
      setup,
      concurrency,
    };
    this.#specs.set(source, spec);
    return spec;
  }

  #register<D extends Job<unknown, unknown> | Stage<unknown, unknown>>(declaration: D, options: AnyOptions): D {
    const { cron, timeZone, skipIfPending } = options;
    if (cron || timeZone || skipIfPending) {
      const messageOf = () => (declaration instanceof Stage ? declaration.bind({}) : declaration.message({}));
      this.#schedules.add(declaration.name, messageOf, { cron, timeZone, skipIfPending });
    }
    this.declarations.set(declaration.spec.source, declaration);
    return declaration;
  }

  #connect(): Promise<Link> {
    if (recordingScope.getStore()) return Promise.resolve(recordingLink(this.name));
    if (this.#link) return this.#link;
    const link = this.open();
    this.#link = link;
    const forget = () => {
      if (this.#link === link) this.#link = undefined;
    };
    link.then(({ client }) => client.closed()).then(forget, forget);
    return link;
  }
}

function refuseExternal(_: unknown, { name }: JobContext): never {
  throw invalidArgs(`${name} is external, so this program has no handler for it`);
}
