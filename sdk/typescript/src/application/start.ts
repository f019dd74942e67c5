import { requestExecution } from "../client/execution.js";
import { explicitLimit } from "../client/options.js";
import { invalidArgs } from "../wire/errors.js";
import { checkHeldOptions, type Destination, headerRecord, type MessageOptions, queue } from "../wire/message.js";
import { queuePrefix } from "../wire/names.js";
import { maxInlineAfter, type Role, uploadBlobs } from "../wire/packed.js";
import { endFailed, withContext } from "../wire/tracing.js";
import * as is from "../wire/validate.js";
import { packInput } from "./payloads.js";
import type { ResultSource } from "./results.js";
import { newRunId, type RerunOptions, Run, rerunRules } from "./run.js";
import type { Host, Spec } from "./spec.js";

const maxInputBytes = 512 << 10;

/** A stage with its input. Create one with `Stage.with`. */
export class BoundStage<R = unknown> {
  readonly stage: ResultSource<R>;
  /** @internal */
  readonly message: { spec: Spec; data: Uint8Array; options: MessageOptions };

  /** @internal */
  constructor(stage: ResultSource<R> & { spec: Spec }, data: Uint8Array, options: MessageOptions) {
    this.stage = stage;
    this.message = { spec: stage.spec, data, options };
  }
}

/** The options of a new run, whose result has the type R. `timeoutMs` limits only the request. */
export interface StartOptions<R = unknown> extends RerunOptions {
  /**
   * The stage that runs when all other messages have finished, and reads their results. Its result is that of the run.
   * If it needs an input, pass `stage.with(input)`.
   */
  final?: BoundStage<R> | { with: (input: Record<string, never>) => BoundStage<R> } | undefined;
  /** Cancels the run if it is still running after this many milliseconds. The default is no limit. */
  deadlineMs?: number | undefined;
  /** The number of failed items that are skipped without an operator. The default is 0. */
  maxFailed?: number | undefined;
  /** How long the id, input and result are kept after the end, in milliseconds. The default is 24 hours. */
  retentionMs?: number | undefined;
}

const startRules: is.Rules<StartOptions> = {
  ...rerunRules,
  final: is.rule("a stage, or the result of stage.with()", (v) => v instanceof BoundStage || "start" in Object(v)),
  deadlineMs: is.duration,
  maxFailed: is.integer(0, Number.MAX_SAFE_INTEGER),
  retentionMs: is.duration,
};

/** @internal Returns the destination of a stage in an execution. */
export function stageDestination(spec: Spec, execution: string): Destination {
  const to = queue(execution, spec.fullName);
  if (Object.keys(spec.queue.options).length > 0) to.declaredQueue = spec.queue;
  to.pack = (data, role) => packInput(spec, data, role);
  return to;
}

/** @internal Implements `App.start`. */
export async function startRun<R>(host: Host, inputs: readonly BoundStage[], options: StartOptions): Promise<Run<R>> {
  is.checkOptions("start", options, startRules);
  if (!Array.isArray(inputs) || !inputs.every((input) => input instanceof BoundStage)) {
    throw invalidArgs("invalid inputs for start: pass an array of the results of stage.with()");
  }
  const { execution = newRunId(host) } = options;
  const final = options.final instanceof BoundStage ? options.final : options.final?.with({});
  if (final) checkHeldOptions(final.message.options);
  const route = (inputs[0] ?? final)?.message.spec.fullName ?? host.name;
  const size = inputs.reduce((sum, { message }) => sum + message.data.length, 0);
  const { ctx, span } = host.tracing.startPublish(`${queuePrefix}${execution}/${route}`, size);
  try {
    await withContext(ctx, () => sendStart(host, execution, inputs, final, options));
  } catch (error) {
    endFailed(span, error);
    throw error;
  }
  span?.end();
  const last = final ?? (inputs.length === 1 ? inputs[0] : undefined);
  return new Run(host, execution, last?.message.spec.result);
}

async function sendStart(
  host: Host,
  execution: string,
  inputs: readonly BoundStage[],
  finalStage: BoundStage | undefined,
  options: StartOptions,
): Promise<void> {
  let used = 0; // omits the headers, so that a start that is repeated in another trace is equal
  const items = inputs.map((input) => {
    const item = prepare(execution, input, "item", maxInlineAfter(used, maxInputBytes));
    used += item.data.length;
    return item;
  });
  const final = finalStage && prepare(execution, finalStage, "final");
  const messages = final ? [...items, final] : items;
  const { client, connection } = await host.link();
  const limit = explicitLimit(options);
  await uploadBlobs(messages, () => limit);
  await client.declareQueues(messages, options);
  const request = {
    input: items.map(({ wire }) => wire),
    final: final?.wire,
    deadline_ms: options.deadlineMs,
    max_failed: options.maxFailed,
    retention_ms: options.retentionMs,
  };
  await requestExecution(connection, "start", execution, request, options);
}

function prepare(execution: string, { message: { spec, data, options } }: BoundStage, role: Role, maxInline?: number) {
  const to = stageDestination(spec, execution);
  const packed = packInput(spec, data, role, maxInline);
  const headers = headerRecord(to, options, packed.onceKey);
  return { ...packed, to, wire: { route: spec.fullName, data: Buffer.from(packed.data).toString("base64"), headers } };
}
