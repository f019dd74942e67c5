// The final stage and the end job of a run.

import { isDeepStrictEqual } from "node:util";
import type { EndReason } from "../client/execution-status.js";
import { isObject, jsonCodec } from "../wire/codec.js";
import { errorText, invalidArgs } from "../wire/errors.js";
import type { Destination, Message } from "../wire/message.js";
import * as is from "../wire/validate.js";
import { BoundStage, stageDestination } from "./bound-stage.js";
import type { Schema } from "./schema.js";

/** The input of an `onEnd` job. Later versions can add fields. */
export interface RunEnd {
  /** The id of the run. */
  readonly id: string;
  readonly outcome: "succeeded" | "failed" | "cancelled";
  /** Absent for a success. */
  readonly reason?: EndReason;
  /** Describes `reason` for people. */
  readonly cause?: string;
  /**
   * 1 for the run's first outcome, 2 for the outcome after it was resumed, and so on. Jobs can run in any order, so
   * ignore a number below the highest that you have recorded.
   */
  readonly sequence: number;
  /** The number of signals that no wait has taken or read, if there are any. The run's status has their names. */
  readonly untaken_signals?: number;
}

const isOptionalText = (value: unknown) => value === undefined || typeof value === "string";
const runEndChecks: Record<keyof RunEnd, (value: unknown) => boolean> = {
  id: (value) => typeof value === "string",
  outcome: (value) => value === "succeeded" || value === "failed" || value === "cancelled",
  reason: isOptionalText,
  cause: isOptionalText,
  sequence: Number.isSafeInteger,
  untaken_signals: (value) => value === undefined || Number.isSafeInteger(value),
};

/** The schema of an `onEnd` job, as in `app.job("finished", { schema: RunEnd }, handler)`. It keeps unknown fields. */
export const RunEnd: Schema<RunEnd> = {
  "~standard": {
    validate(value) {
      const fields = (isObject(value) ? value : {}) as Record<string, unknown>;
      const invalid = Object.entries(runEndChecks).filter(([field, isValid]) => !isValid(fields[field]));
      if (invalid.length === 0) return { value: value as RunEnd };
      return { issues: invalid.map(([field]) => ({ message: "invalid for a RunEnd", path: [field] })) };
    },
  },
};

/** The options of a start or close that end a run, whose result has the type R. */
export interface EndingOptions<R = unknown> {
  /**
   * The stage that runs when all other messages have finished, and reads their results. Its result is that of the run.
   * If it needs an input, pass `stage.bind(input)`.
   */
  final?: BoundStage<R> | { start: unknown; bind: (input: Record<string, never>) => BoundStage<R> } | undefined;
  /** A job with the schema `RunEnd`. The mesh stores it each time the run succeeds, fails or is cancelled. */
  onEnd?: { message: (input: RunEnd) => Message } | undefined;
}

/** @internal */
export const endingRules: is.Rules<EndingOptions> = {
  final: is.rule("a stage, or the result of stage.bind()", (v) => v instanceof BoundStage || "start" in Object(v)),
  onEnd: is.rule("a job of an app", (v) => "enqueue" in Object(v) && !("start" in Object(v))),
};

/** @internal Converts validated options to those of `Client.closeExecution`, and returns the final stage's spec. */
export function endingOf(execution: string, { final, onEnd }: EndingOptions) {
  const bound = (final instanceof BoundStage ? final : final?.bind({}))?.message;
  const ending = {
    final: bound && { ...bound.options, to: stageDestination(bound.spec, execution), data: bound.data },
    onEnd: onEnd && { to: endDestination(onEnd) },
  };
  return { ending, finalSpec: bound?.spec };
}

/** Returns the destination of a job that can decode the payloads of the mesh. Otherwise no outcome would be handled. */
function endDestination(job: NonNullable<EndingOptions["onEnd"]>): Destination {
  const check = (end: RunEnd) => {
    const { to, data } = job.message(end);
    if (!isDeepStrictEqual(jsonCodec.decode(data as Uint8Array), end)) throw new Error("its codec is not JSON");
    return to;
  };
  try {
    check({ id: "run", outcome: "succeeded", sequence: 1 });
    return check({ id: "run", outcome: "failed", reason: "quota", cause: "cause", sequence: 1 });
  } catch (cause) {
    const remedy = "declare it with { schema: RunEnd, codec: jsonCodec }";
    throw invalidArgs(`the onEnd job cannot receive a RunEnd (${errorText(cause)}): ${remedy}`, { cause });
  }
}
