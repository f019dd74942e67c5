import { awaitFinished, requestExecution, sendSignal } from "../client/execution.js";
import type { EndReason, ExecutionStatus } from "../client/execution-status.js";
import { explicitLimit, type RequestOptions, rules, type SignalOptions } from "../client/options.js";
import { invalidArgs, WaybillError } from "../wire/errors.js";
import { checkName } from "../wire/names.js";
import { brand } from "../wire/shared.js";
import { uuidV7 } from "../wire/uuid.js";
import * as is from "../wire/validate.js";
import { checkJson, explain, ValueError, writeJson } from "../wire/values.js";
import { isReference, referenceField } from "./blobs.js";
import type { ExactCodec } from "./exact-codec.js";
import { readResult } from "./payloads.js";
import { recordingScope } from "./recording.js";
import type { Host } from "./spec.js";

const maxExecutionLength = 64;
const itemsRule = is.rule(
  '"all" or a non-empty array of message ids',
  (v) => v === "all" || (Array.isArray(v) && v.length > 0 && v.every((id) => typeof id === "string")),
);

/** The options of `Run.status`. The default timeout is 25 s. */
export interface RunStatusOptions extends RequestOptions {
  /** Requests the status's `input` and `final`. The default is false. */
  input?: boolean | undefined;
}

/** The options of `Run.rerun`. The default timeout is 25 s. */
export interface RerunOptions extends RequestOptions {
  /**
   * The id of the new run. The default is `APP-UUID`, or only the UUID if the app's name has more than 27 characters.
   * Repeating a call with the same id and arguments returns the same run.
   */
  execution?: string | undefined;
}

/** @internal */
export const rerunRules: is.Rules<RerunOptions> = { ...rules.request, execution: is.name("execution") };

/** @internal */
export function newRunId({ name }: Host): string {
  // A shortened name could be that of another application, which reserves the ids that start with it.
  const uuid = uuidV7();
  return name.length + 1 + uuid.length <= maxExecutionLength ? `${name}-${uuid}` : uuid;
}

function encodeSignal(name: string, value: unknown): string {
  try {
    checkJson(value);
    const json = writeJson(value);
    if (!isReference(Buffer.from(json))) return json;
    throw new ValueError([referenceField], "is reserved for references to blobs: rename it");
  } catch (error) {
    throw invalidArgs(`invalid value for the signal ${name}: ${explain(error)}; nothing was sent`);
  }
}

/** The error of a run without a result. Its code is FUNCTION_FAILED if the run has failed, and otherwise CONFLICT. */
export class RunError extends WaybillError {
  static {
    brand(this, "RunError");
  }

  readonly reason: EndReason | undefined;
  /** Describes the reason, for example with the error of a failed item. */
  declare readonly cause: string | undefined;

  constructor(readonly status: ExecutionStatus) {
    const { execution, state, reason, cause } = status;
    const event = state === "failed" ? "has failed" : "was cancelled";
    const detail = `run ${execution} ${event}${reason ? ` (${reason})` : ""}${cause ? `: ${cause}` : ""}`;
    super(state === "failed" ? "FUNCTION_FAILED" : "CONFLICT", detail, { cause });
    this.reason = reason;
  }
}

/**
 * Follows one run of a pipeline, whose result has the type R. `Stage.start`, `App.start` and `App.execution` return one.
 * Every method rejects with NOT_FOUND if the run does not exist or its retention has ended.
 */
export class Run<R = unknown> {
  /** The id of the execution. */
  readonly id: string;
  readonly #host: Host;
  readonly #codec: ExactCodec;

  /** @internal */
  constructor(host: Host, id: string, codec = host.result) {
    this.id = checkName("execution", id);
    this.#host = host;
    this.#codec = codec;
  }

  /**
   * Waits for the end of the run. It resolves with the result of the final stage or, without one, of the only input. It
   * outlasts outages of the mesh, and has no default timeout.
   *
   * @throws a {@link RunError} if the run has failed or was cancelled, TIMEOUT if it has not ended, UNAVAILABLE if the
   * blob store is unreachable, and INVALID_ARGS for a result that this program cannot decode. Fields that the
   * `resultSchema` strips are ignored.
   */
  async result(options: RequestOptions = {}): Promise<R> {
    is.checkOptions("result", options, rules.request);
    const limit = explicitLimit(options);
    const { connection } = await this.#host.link();
    const status = await awaitFinished(connection, this.id, limit, { result: true });
    if (status.state === "open") {
      throw new WaybillError(
        "CONFLICT",
        `execution ${this.id} is open, so it has no result: call closeExecution() first`,
      );
    }
    if (status.state !== "succeeded") throw new RunError(status);
    const data = status.result ?? new Uint8Array();
    return (await readResult(this.#host, `run ${this.id}`, this.#codec, data, limit)) as R;
  }

  /** Resolves with the current status; see `Client.executionStatus`. */
  async status(options: RunStatusOptions = {}): Promise<ExecutionStatus> {
    is.checkOptions("status", options, { ...rules.request, input: is.flag });
    const { connection } = await this.#host.link();
    return requestExecution(connection, "status", this.id, options.input ? { input: true } : {}, options);
  }

  /** Resolves when the run has ended, even if it has failed; see `Client.waitExecution`. */
  async wait(options?: RequestOptions): Promise<ExecutionStatus> {
    return (await this.#host.link()).client.waitExecution(this.id, options);
  }

  /**
   * Sends a signal, which the run keeps until an `emitOn` takes it; see `Client.signalExecution`. The value is
   * JSON, whatever the app's codec, and never uses the blob store.
   */
  async signal(name: string, value: unknown = true, options: SignalOptions = {}): Promise<ExecutionStatus> {
    is.checkOptions("signal", options, rules.signal);
    const json = encodeSignal(name, value);
    const recording = recordingScope.getStore();
    if (recording) return recording.addSignal(this.id, name, structuredClone(value), options);
    return sendSignal(await this.#host.link(), this.id, name, json, options);
  }

  /** Ends the run, and discards its messages; see `Client.cancelExecution`. */
  async cancel(options?: RequestOptions): Promise<ExecutionStatus> {
    return (await this.#host.link()).client.cancelExecution(this.id, options);
  }

  /**
   * Lets the run continue without failed items: up to 1,000 message ids from the status's `failures`, or `"all"` except
   * the final stage. A skipped item cannot be redriven. The default timeout is 25 s.
   *
   * @throws CONFLICT, and skips nothing, if a selected item is the final stage or has not failed.
   */
  async skip(items: readonly string[] | "all", options: RequestOptions = {}): Promise<ExecutionStatus> {
    itemsRule(items, "items");
    is.checkOptions("skip", options, rules.request);
    const { connection, name: actor } = await this.#host.link();
    const selection = items === "all" ? { all: true } : { message_ids: items };
    return requestExecution(connection, "skip", this.id, { ...selection, actor }, options);
  }

  /** Starts a new run with the stored input and options of this one. It throws as `App.start` does. */
  async rerun(options: RerunOptions = {}): Promise<Run<R>> {
    is.checkOptions("rerun", options, rerunRules);
    const { execution = newRunId(this.#host) } = options;
    const { connection } = await this.#host.link();
    await requestExecution(connection, "start", execution, { rerun_of: this.id }, options);
    return new Run(this.#host, execution, this.#codec);
  }

  toString(): string {
    return this.id;
  }

  toJSON(): string {
    return this.id;
  }
}
