import { randomBytes } from "node:crypto";
import { type Msg, headers as newHeaders } from "@nats-io/transport-node";
import { completes, type Limit, limitOf } from "../wire/async.js";
import { CallGate, type Origin } from "../wire/call-gate.js";
import { type Codec, encodeWith, nativeCodec } from "../wire/codec.js";
import type { Route } from "../wire/connection.js";
import { errorBody, errorText, invalidArgs, RejectError, replyError, WaybillError } from "../wire/errors.js";
import { hasSafeReply, isDenied, isNoResponders } from "../wire/request.js";
import { endFailed, inject, withContext } from "../wire/tracing.js";
import * as is from "../wire/validate.js";
import { Consumer } from "./consumer.js";
import { type Delivery, LazyAbort, shuttingDown } from "./delivery.js";
import { resultOf } from "./invoke.js";
import { Limiter } from "./limiter.js";
import { type HandleOptions, rules, type StopOptions } from "./options.js";
import { bestEffortMs, type Member, type Session } from "./session.js";

/** Describes one run of a {@link FunctionHandler}. */
export interface FunctionContext {
  /** Aborts when the caller's timeout expires and at shutdown, or as the `signal` of `job` does. */
  readonly signal: AbortSignal;
  /** The delivery of a job or of an observed message. It is undefined for a direct call. */
  readonly job: Delivery | undefined;
}

/**
 * Handles a function's calls and jobs. The input and output are JSON values, and the input is not checked against I.
 * For a call, a thrown WaybillError keeps its code, and any other error is reported as FUNCTION_FAILED. For a job,
 * the output is the result, as JSON unless it is a Uint8Array, and a thrown error has the same effect as in a Handler.
 * Returning an error counts as throwing it.
 */
export type FunctionHandler<I = unknown, O = unknown> = (input: I, context: FunctionContext) => O | Promise<O>;

/** A function that this client serves. */
export interface ServedFunction {
  /**
   * Stops accepting calls and jobs, and waits for the running ones as `Worker.stop` does.
   *
   * @throws TIMEOUT if a handler is still running 5 s after its signal was aborted.
   */
  stop(options?: StopOptions): Promise<void>;
}

export interface FunctionName {
  readonly namespace: string;
  readonly id: string;
}

const builtinEverywhere = new Set([
  "engine::on-functions-changed",
  "engine::on-workers-changed",
  "iii::durable::publish",
  "iii::queue::discard_message",
  "iii::queue::redrive",
  "iii::queue::redrive_message",
  "queue::define",
  "queue::on-engine-change",
  "queue::on-message",
]);
const builtinInDefault = new Set([
  "engine::functions::info",
  "engine::queue::dlq_messages",
  "engine::queue::dlq_topics",
  "engine::queue::enqueue",
  "engine::queue::list_topics",
  "engine::queue::topic_stats",
  "engine::workers::list",
]);

function isBuiltin({ namespace, id }: FunctionName): boolean {
  return builtinEverywhere.has(id) || (namespace === "default" && builtinInDefault.has(id));
}

/** @internal Calls a function and returns its decoded output. */
export async function callFunction(
  { connection, tracing, codec }: Session,
  name: FunctionName,
  input: unknown,
  limit: Limit,
): Promise<unknown> {
  const data = encodeWith(codec, "the function's input", input);
  const { ctx, span } = tracing.startCall(`${name.namespace}/${name.id}`);
  const headers = newHeaders();
  for (const [header, value] of Object.entries(inject(ctx) ?? {})) headers.set(header, value);
  const what = `function ${name.id} in namespace ${name.namespace}`;
  const request = {
    subject: `${isBuiltin(name) ? connection.prefix : "wb.v1."}fn.${name.namespace}.${name.id}`,
    // Workers cannot publish to inboxes. They can all publish to a call's reply subject, so it must be unguessable.
    reply: isBuiltin(name) ? undefined : `_CALL.${connection.user}.${randomBytes(16).toString("hex")}`,
    action: `call ${what}`,
    data,
    headers,
  };
  try {
    const output = decodeOutput(await CallGate.of(connection).call(request, limit), codec, what);
    span?.end();
    return output;
  } catch (error) {
    endFailed(span, error);
    throw error;
  }
}

function decodeOutput(msg: Msg, codec: Codec, what: string): unknown {
  if (isNoResponders(msg)) throw new WaybillError("FUNCTION_NOT_FOUND", `no worker serves ${what}: start its worker`);
  const failure = msg.headers?.get("Nats-Service-Error");
  if (failure || msg.headers?.get("Nats-Service-Error-Code"))
    throw replyError(decodeBody(msg, nativeCodec)) ?? new WaybillError("FUNCTION_FAILED", failure ?? "");
  const output = decodeBody(msg, codec);
  if (output === undefined) throw new WaybillError("FUNCTION_FAILED", `the output of ${what} is not JSON`);
  return output;
}

/** Returns null for an empty body, and undefined for one that cannot be decoded. */
function decodeBody(msg: Msg, codec: Codec): unknown {
  try {
    return msg.data.length === 0 ? null : codec.decode(msg.data);
  } catch {
    return undefined;
  }
}

class IncomingCall extends LazyAbort implements Origin {
  readonly deadline: number;
  timer: NodeJS.Timeout | undefined;

  constructor(
    readonly msg: Msg,
    readonly reconnects: number,
  ) {
    super();
    const timeoutMs = Number(msg.headers?.get("Waybill-Timeout-Ms"));
    this.deadline = timeoutMs > 0 && timeoutMs <= is.maxTimerMs ? performance.now() + timeoutMs : Infinity;
  }
}

/** @internal Serves the calls and jobs of one function. */
export class FunctionServer implements ServedFunction, Member {
  readonly kind = "functions";
  readonly key: string;
  readonly consumer: Consumer;
  readonly #calls: Limiter<IncomingCall>;
  readonly #gate: CallGate;
  readonly #route: Route;
  #isAccepting = true;
  #drained: Promise<void> | undefined;
  #stopped: Promise<void> | undefined;

  static async start(
    session: Session,
    name: FunctionName,
    handler: FunctionHandler,
    options: HandleOptions,
  ): Promise<ServedFunction> {
    is.handler(handler, "handler");
    session.checkOpen();
    const { connection } = session;
    const limit = limitOf(connection.defaultTimeoutMs, options.signal);
    const action = `serve function ${name.id} in namespace ${name.namespace}`;
    const server = new FunctionServer(session, name, handler, options.concurrency ?? 10);
    try {
      if (await isDenied(connection, server.#route, limit)) throw connection.forbidden(action);
      await session.add(server, action, limit);
    } catch (error) {
      await server.drain(options.signal).catch(() => {}); // the registration's error is the cause
      throw error;
    }
    return server;
  }

  private constructor(
    private readonly session: Session,
    private readonly name: FunctionName,
    private readonly handler: FunctionHandler,
    private readonly concurrency: number,
  ) {
    this.key = `${name.namespace}.${name.id}`;
    // A job may come from a FIFO queue, so it must never run twice concurrently.
    const options = { source: name.id, origin: {}, concurrency, isFifo: true };
    this.consumer = new Consumer(session, options, { handler: (job) => this.runJob(job), codec: session.codec });
    this.#calls = new Limiter(concurrency, (call) => this.#startCall(call));
    this.#gate = CallGate.of(session.connection);
    this.#route = session.connection.subscribe(`wb.v1.fn.${this.key}`, (msg) => this.#receive(msg), "fn");
  }

  runJob(job: Delivery): unknown {
    const { handler } = this;
    let input: unknown;
    try {
      input = job.data.length === 0 ? null : this.session.codec.decode(job.data);
    } catch (cause) {
      throw new RejectError("the payload is not JSON", { cause });
    }
    return handler(input, new JobContext(job));
  }

  declaration(): object {
    return { ...this.name, concurrency: this.concurrency };
  }

  onRegistered(): void {} // the registry never refuses a single function, and its id is not public

  async stop(options: StopOptions = {}): Promise<void> {
    is.checkOptions("stop", options, rules.abort);
    this.#stopped ??= this.#stop(options.signal);
    return this.#stopped;
  }

  async #stop(signal: AbortSignal | undefined): Promise<void> {
    this.consumer.beginDrain();
    this.session.withdraw(this);
    await this.session.update();
    try {
      await this.drain(signal);
    } finally {
      this.session.unbind(this);
    }
  }

  drain(signal: AbortSignal | undefined): Promise<void> {
    this.#drained ??= this.#drain(signal);
    return this.#drained;
  }

  async #drain(signal: AbortSignal | undefined): Promise<void> {
    const results = await Promise.allSettled([this.consumer.drain(signal), this.#drainCalls(signal)]);
    for (const result of results) if (result.status === "rejected") throw result.reason;
  }

  async #drainCalls(signal: AbortSignal | undefined): Promise<void> {
    await completes(this.session.connection.drain(this.#route), bestEffortMs);
    this.#isAccepting = false;
    const abort = (call: IncomingCall) => {
      for (const queued of this.#calls.takeQueued()) this.#refuse(queued);
      call.abort("shutdown", shuttingDown.text);
    };
    if (await this.#calls.running.drain(this.session.drainTimeoutMs, signal, abort)) return;
    for (const call of this.#calls.running) clearTimeout(call.timer);
    throw new WaybillError("TIMEOUT", `calls of ${this.name.id} are still running after their signal was aborted`);
  }

  #receive(msg: Msg): void {
    // With any other reply subject, a caller could make a secured worker publish where only the worker may.
    const isSafe =
      hasSafeReply(msg) && (!this.session.connection.isSecured || /^(_CALL\.[^.]+\.[^.]+)?$/.test(msg.reply ?? ""));
    const call = new IncomingCall(msg, this.session.connection.reconnects);
    if (!isSafe)
      this.session.connection.log.debug("dropped a call with an invalid reply subject", { function: this.name.id });
    else if (this.#isAccepting) this.#calls.submit(call);
    else this.#refuse(call);
  }

  #startCall(call: IncomingCall): boolean {
    const remainingMs = call.deadline - performance.now();
    if (remainingMs <= 0) return false;
    if (remainingMs < Infinity)
      call.timer = setTimeout(() => call.abort("timeout", "the caller's timeout has expired"), remainingMs);
    // The limiter owns this promise: drain waits until finish has been called.
    void this.#runCall(call).finally(() => {
      clearTimeout(call.timer);
      this.#calls.finish(call);
    });
    return true;
  }

  async #runCall(call: IncomingCall): Promise<void> {
    const { handler, name, session } = this;
    const { msg } = call;
    const headers = Object.fromEntries([...(msg.headers ?? [])].map(([header, [value = ""]]) => [header, value]));
    const { ctx, span } = session.tracing.startCall(`${name.namespace}/${name.id}`, headers);
    try {
      const input = decodeBody(msg, session.codec);
      if (input === undefined) throw invalidArgs(`the input of function ${name.id} is not JSON`);
      const output = resultOf(await withContext(ctx, () => handler(input, { signal: call.signal, job: undefined })));
      if (msg.reply) this.#gate.reply(call, encodeWith(session.codec, "the function's output", output));
      span?.end();
    } catch (thrown) {
      const isTimeout = call.reason?.kind === "timeout";
      const error =
        thrown instanceof WaybillError
          ? thrown
          : new WaybillError(isTimeout ? "TIMEOUT" : "FUNCTION_FAILED", errorText(thrown));
      this.#replyError(call, error);
      endFailed(span, error);
    }
  }

  #refuse(call: IncomingCall): void {
    this.#replyError(call, new WaybillError("UNAVAILABLE", "the function's worker is shutting down: retry the call"));
  }

  #replyError(call: IncomingCall, error: WaybillError): void {
    const { connection } = this.session;
    try {
      const body = errorBody(new WaybillError(error.code, errorText(error.detail)));
      const headers = newHeaders();
      // biome-ignore lint/suspicious/noControlCharactersInRegex: a header cannot contain them
      headers.set("Nats-Service-Error", body.message.replace(/[\0-\x1f].*/s, "").slice(0, 256));
      headers.set("Nats-Service-Error-Code", String(body.error.code));
      this.#gate.reply(call, JSON.stringify(body), headers);
    } catch (failure) {
      connection.log.debug("failed to reply to function call", { function: this.name.id, error: errorText(failure) });
    }
  }
}

/** Reads the job's signal only on demand, so that a handler which ignores it does not pay for its creation. */
class JobContext implements FunctionContext {
  constructor(readonly job: Delivery) {}

  get signal(): AbortSignal {
    return this.job.signal;
  }
}
