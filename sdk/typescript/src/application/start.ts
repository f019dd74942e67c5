import { packEnding, requestExecution } from "../client/execution.js";
import { explicitLimit, type RequestOptions, rules } from "../client/options.js";
import { closeTx, insertRequest, type Transaction } from "../client/transaction.js";
import { limitOf } from "../wire/async.js";
import { invalidArgs, WaybillError } from "../wire/errors.js";
import { sizeOf } from "../wire/follow-ups.js";
import { type Labels, labelsRule } from "../wire/labels.js";
import { headerRecord } from "../wire/message.js";
import { queuePrefix } from "../wire/names.js";
import { maxInlineAfter, sizeRemedy, uploadBlobs } from "../wire/packed.js";
import { endFailed, withContext } from "../wire/tracing.js";
import * as is from "../wire/validate.js";
import { BoundStage, stageDestination } from "./bound-stage.js";
import { type EndingOptions, endingOf, endingRules } from "./ending.js";
import { packInput } from "./payloads.js";
import { recordingScope } from "./recording.js";
import { newRunId, type RerunOptions, Run, rerunRules } from "./run.js";
import type { Host } from "./spec.js";

const maxInputBytes = 512 << 10;

/** The options of a run that a transaction starts. Its result has the type R. */
export interface StartTxOptions<R = unknown> extends EndingOptions<R>, Pick<RerunOptions, "execution"> {
  /** Cancels the run if it is still running after this many milliseconds. The default is no limit. */
  deadlineMs?: number | undefined;
  /** How long a redrive or a skip can resume the run after each failure, from 1,000 ms. The default is seven days. */
  resumableMs?: number | undefined;
  /** How long the id, input and result are kept after the end, in milliseconds. The default is 24 hours. */
  retentionMs?: number | undefined;
  /** They reach each message, log record, span and dead letter of the run, and select it in listings. */
  labels?: Labels | undefined;
}

/** The options of a new run, whose result has the type R. `timeoutMs` limits only the request. */
export interface StartOptions<R = unknown> extends StartTxOptions<R>, RequestOptions {}

/** The options of `App.closeExecution`, for a run whose result has the type R. The default timeout is 25 s. */
export interface CloseRunOptions<R = unknown> extends EndingOptions<R>, RequestOptions {}

/** @internal */
export const startTxRules: is.Rules<StartTxOptions> = {
  ...endingRules,
  execution: rerunRules.execution,
  deadlineMs: is.duration,
  resumableMs: is.integer(1000, is.maxScheduleMs),
  retentionMs: is.duration,
  labels: labelsRule,
};

/** @internal Implements `App.start`. */
export async function startRun<R>(host: Host, inputs: readonly BoundStage[], options: StartOptions): Promise<Run<R>> {
  is.checkOptions("start", options, { ...rerunRules, ...startTxRules });
  const { run, route, encode } = planStart<R>(host, inputs, options);
  const recording = recordingScope.getStore();
  if (recording) {
    encode(); // validates the inputs
    recording.addStart(run.id, inputs, options);
    return run;
  }
  const size = inputs.reduce((sum, { message }) => sum + message.data.length, 0);
  const { ctx, span } = host.tracing.startPublish(`${queuePrefix}${run.id}/${route}`, size);
  try {
    const { request, messages } = withContext(ctx, encode);
    const { client, connection } = await host.link();
    await withContext(ctx, () => uploadBlobs(messages, explicitLimit(options)));
    await client.declareQueues(messages, options);
    await requestExecution(connection, "start", run.id, request, options);
  } catch (error) {
    endFailed(span, error);
    throw error;
  }
  span?.end();
  return run;
}

/** @internal Implements `App.startTx`. */
export async function startRunTx<R>(
  host: Host,
  tx: Transaction,
  inputs: readonly BoundStage[],
  options: StartTxOptions,
): Promise<Run<R>> {
  is.withMethods("query")(tx, "transaction");
  is.checkOptions("startTx", options, startTxRules);
  const { run, encode } = planStart<R>(host, inputs, options);
  const { request, messages, items } = encode();
  // The mesh would refuse the start only after the commit.
  let size = 0;
  for (const { data, wire } of items) size += sizeOf(run.id, wire.route, data, Object.entries(wire.headers));
  if (size > maxInputBytes) {
    const fault = `the inputs of ${size} bytes exceed the limit of ${maxInputBytes} and were not stored`;
    throw new WaybillError("PAYLOAD_TOO_LARGE", `${fault}: ${sizeRemedy}`);
  }
  await uploadBlobs(messages, limitOf(Infinity));
  await insertRequest(tx, run.id, request);
  return run;
}

/** @internal Implements `App.closeExecution`. */
export async function closeRun<R>(host: Host, id: string, options: CloseRunOptions): Promise<Run<R>> {
  is.checkOptions("closeExecution", options, { ...rules.request, ...endingRules });
  const { ending, finalSpec } = endingOf(id, options);
  const run = new Run<R>(host, id, finalSpec?.result);
  const { client } = await host.link();
  await client.closeExecution(id, { ...ending, timeoutMs: options.timeoutMs, signal: options.signal });
  return run;
}

/** @internal Implements `App.closeExecutionTx`. */
export async function closeRunTx<R>(host: Host, tx: Transaction, id: string, options: EndingOptions): Promise<Run<R>> {
  is.checkOptions("closeExecutionTx", options, endingRules);
  const { ending, finalSpec } = endingOf(id, options);
  await closeTx(tx, id, ending);
  return new Run<R>(host, id, finalSpec?.result);
}

/** Returns the handle of a new run and its first route. encode returns the request, with the current trace context. */
function planStart<R>(host: Host, inputs: readonly BoundStage[], options: StartTxOptions) {
  if (!Array.isArray(inputs) || !inputs.every((input) => input instanceof BoundStage)) {
    throw invalidArgs("invalid inputs for start: pass an array of the results of stage.bind()");
  }
  const { execution = newRunId(host) } = options;
  const { ending, finalSpec } = endingOf(execution, options);
  const firstSpec = inputs[0]?.message.spec;
  const encode = () => {
    const items = packItems(execution, inputs);
    const { wire, messages } = packEnding(execution, ending);
    const request = {
      input: items.map((item) => item.wire),
      ...wire,
      deadline_ms: options.deadlineMs,
      resumable_ms: options.resumableMs,
      retention_ms: options.retentionMs,
      labels: options.labels,
    };
    return { request, items, messages: [...items, ...messages] };
  };
  const lastSpec = finalSpec ?? (inputs.length === 1 ? firstSpec : undefined);
  const route = (firstSpec ?? finalSpec)?.fullName ?? host.name;
  return { run: new Run<R>(host, execution, lastSpec?.result), route, encode };
}

function packItems(execution: string, inputs: readonly BoundStage[]) {
  let used = 0; // omits the headers, so that a start that is repeated in another trace is equal
  return inputs.map(({ message: { spec, data, options } }) => {
    const to = stageDestination(spec, execution);
    const packed = packInput(spec, data, "item", maxInlineAfter(used, maxInputBytes));
    used += packed.data.length;
    const headers = headerRecord(to, options, packed.onceKey);
    return {
      ...packed,
      to,
      wire: { route: spec.fullName, data: packed.data.toBase64(), headers },
    };
  });
}
