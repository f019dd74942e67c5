// The final stage and the end job of a run.

import type { EndReason } from "../client/execution-status.js";
import { isObject, parseVerbatim } from "../wire/codec.js";
import { errorText, invalidArgs } from "../wire/errors.js";
import { type EndJob, endJobOf, type Message, messageRules } from "../wire/message.js";
import * as is from "../wire/validate.js";
import { BoundStage, stageDestination } from "./bound-stage.js";
import type { Schema } from "./schema.js";

/** The input of an `onEnd` job, which reports the outcome of a run or a job. Later versions can add fields. */
export interface RunEnd {
  /** The id of the run, or the message id of the job. */
  readonly id: string;
  /** The full name of the job that has ended, such as `shop.index`. It is absent for a run. */
  readonly job?: string;
  readonly outcome: "succeeded" | "failed" | "cancelled";
  /** Absent for a success. A failed job has the reason of its dead letter. */
  readonly reason?: EndReason | "expired" | "replaced" | (string & {});
  /** Describes `reason` for people. */
  readonly cause?: string;
  /**
   * 1 for the first outcome, 2 for the outcome after a redrive, and so on. Jobs can run in any order, so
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
  job: isOptionalText,
  reason: isOptionalText,
  cause: isOptionalText,
  sequence: Number.isSafeInteger,
  untaken_signals: (value) => value === undefined || Number.isSafeInteger(value),
};

/** The schema of an `onEnd` job, as in `app.job("finished", { schema: RunEnd }, handler)`. It keeps unknown fields. */
export const RunEnd: Schema<RunEnd> & { with: typeof withArgs } = {
  with: withArgs,
  "~standard": {
    validate(value) {
      const fields = (isObject(value) ? value : {}) as Record<string, unknown>;
      const invalid = Object.entries(runEndChecks).filter(([field, isValid]) => !isValid(fields[field]));
      if (invalid.length === 0) return { value: value as RunEnd };
      return { issues: invalid.map(([field]) => ({ message: "invalid for a RunEnd", path: [field] })) };
    },
  },
};

/** Returns the schema of an `onEnd` job that takes arguments from its `bind`. The handler finds them in `args`. */
function withArgs<I, V>(schema: Schema<I, V>): Schema<RunEnd & { args: I }, RunEnd & { args: V }> {
  return {
    "~standard": {
      validate(value) {
        const end = RunEnd["~standard"].validate(value);
        if ("then" in end || end.issues) return end as never;
        const args = schema["~standard"].validate((value as { args?: unknown }).args);
        if ("then" in args) return args as never; // applySchema refuses it
        if (!args.issues) return { value: { ...end.value, args: args.value } };
        return { issues: args.issues.map((issue) => ({ ...issue, path: ["args", ...(issue.path ?? [])] })) };
      },
    },
  };
}

/** The options of a start or close that end a run, whose result has the type R. */
export interface EndingOptions<R = unknown> {
  /**
   * The stage that runs when all other messages have finished, and reads their results. Its result is that of the run.
   * If it needs an input, pass `stage.bind(input)`.
   */
  final?: BoundStage<R> | { start: unknown; bind: (input: Record<string, never>) => BoundStage<R> } | undefined;
  /**
   * A job with the schema `RunEnd`, or the result of its `bind`. The mesh stores it each time the run succeeds, fails or
   * is cancelled.
   */
  onEnd?: EndJob | { message: (input: RunEnd) => Message; bind: () => EndJob } | undefined;
}

/** @internal */
export const endingRules: is.Rules<EndingOptions> = {
  final: is.rule("a stage, or the result of stage.bind()", (v) => v instanceof BoundStage || "start" in Object(v)),
  onEnd: messageRules.onEnd,
};

/** @internal Converts validated options to those of `Client.closeExecution`, and returns the final stage's spec. */
export function endingOf(execution: string, { final, onEnd }: EndingOptions) {
  const bound = (final instanceof BoundStage ? final : final?.bind({}))?.message;
  const ending = {
    final: bound && { ...bound.options, to: stageDestination(bound.spec, execution), data: bound.data },
    onEnd: onEnd && endJobOf(onEnd),
  };
  return { ending, finalSpec: bound?.spec };
}

/** @internal Implements `Job.bind`. It refuses a job that cannot decode the reports, which would all stay unhandled. */
export function bindEnd(job: { message: (input: never) => Message }, args: unknown): EndJob {
  const check = (report: RunEnd) => {
    const { to, data } = job.message({ ...report, ...(args !== undefined && { args }) } as never);
    const { args: encoded, ...end } = parseVerbatim(Buffer.from(data)) as { args?: unknown };
    if (JSON.stringify(end) !== JSON.stringify(report)) throw new Error("its codec is not JSON");
    return { to, args: encoded };
  };
  try {
    check({ id: "run", outcome: "succeeded", sequence: 1 });
    return check({ id: "run", outcome: "failed", reason: "quota", cause: "cause", sequence: 1 });
  } catch (cause) {
    const remedy = "declare it with { schema: RunEnd, codec: jsonCodec }, or use RunEnd.with(schema) and bind()";
    throw invalidArgs(`the onEnd job cannot receive a RunEnd (${errorText(cause)}): ${remedy}`, { cause });
  }
}
