// The cron schedules that an app declares.

import { packEnding } from "../client/execution.js";
import { rules } from "../client/options.js";
import { errorText, invalidArgs, quote } from "../wire/errors.js";
import { headerRecord, type Message, packPayload } from "../wire/message.js";
import * as is from "../wire/validate.js";
import { BoundStage, stageDestination } from "./bound-stage.js";
import { endingOf } from "./ending.js";
import { packInput } from "./payloads.js";
import { type StartTxOptions, startTxRules } from "./start.js";

/** Defines when a schedule ticks. */
export interface CronOptions {
  /**
   * A cron expression with five fields, such as `30 2 * * mon-fri`, or six of which the first is the second. It may also
   * be `@hourly`, `@daily`, `@weekly`, `@monthly` or `@yearly`. On a job or stage, it declares a schedule with the same
   * name and the input `{}`; see `App.schedule`.
   */
  cron?: string | undefined;
  /** The IANA name of the zone in which `cron` is evaluated. The default is UTC. */
  timeZone?: string | undefined;
  /** Skips a tick while the previous job or run is unfinished. For a job, it needs the builtin broker. */
  skipIfPending?: boolean | undefined;
}

/** The options of `App.schedule`. Only a stage can have the options of a run. */
export interface ScheduleOptions extends CronOptions, Omit<StartTxOptions, "execution"> {
  cron: string;
}

/** @internal */
export const cronRules: is.Rules<CronOptions> = { cron: is.text, timeZone: is.text, skipIfPending: is.flag };
const { execution: _, ...runRules } = startTxRules;

/** Each tick replaces this id with that of its own run. */
const anyRun = "scheduled";

interface WireSchedule {
  name: string;
  queue?: string;
  headers: Record<string, string>;
  on_end?: { queue: string } | undefined;
}

/** @internal Collects the schedules of a program in their wire form. */
export class Schedules {
  readonly all: WireSchedule[] = [];

  /** Adds a schedule. messageOf returns a job's message or a bound stage. */
  add(name: string, messageOf: () => Message | BoundStage, options: CronOptions): void {
    is.text(name, "schedule name");
    if (this.all.some((schedule) => schedule.name === name)) {
      throw invalidArgs(`the schedule ${quote(name)} is already declared: use another name with app.schedule()`);
    }
    try {
      const message = messageOf();
      const isStage = message instanceof BoundStage;
      is.checkOptions("the schedule", options, isStage ? { ...cronRules, ...runRules } : cronRules);
      const { cron, timeZone, skipIfPending, ...ofRun } = options;
      is.text(cron, "cron");
      const ticks = { name, cron, time_zone: timeZone, skip_if_pending: skipIfPending };
      this.all.push({ ...ticks, ...(isStage ? encodeStart(message, ofRun) : encodeJob(message)) });
    } catch (cause) {
      const detail = (cause as { detail?: string }).detail ?? errorText(cause);
      throw invalidArgs(`invalid schedule ${quote(name)}: ${detail}`, { cause });
    }
  }

  /** Reports whether a schedule sends jobs to a named queue. */
  usesQueue(queue: string): boolean {
    const endOf = ({ on_end: ofRun, headers }: WireSchedule) => ofRun ?? JSON.parse(headers["Waybill-On-End"] ?? "{}");
    return this.all.some((schedule) => schedule.queue === queue || endOf(schedule).queue === queue);
  }
}

function encodeJob(message: Message) {
  if (!message?.to?.declaredQueue) throw invalidArgs("pass job.message(input) or stage.bind(input)");
  is.checkOptions("a message", message, rules.message);
  const { to } = message;
  const { "Waybill-Function": functionId, ...headers } = headerRecord(to, message);
  const payload = inline(packPayload(to, message.data, "item"));
  return { queue: to.declaredQueue?.name as string, function: functionId, payload, headers: withoutTrace(headers) };
}

function encodeStart({ message: { spec, data, options } }: BoundStage, ofRun: StartTxOptions) {
  const packed = packInput(spec, data, "item");
  const { wire, messages } = packEnding(anyRun, endingOf(anyRun, ofRun).ending);
  for (const message of messages) inline(message);
  const { final, on_end: onEnd } = wire;
  const labels = ofRun.labels ?? options.labels; // a run takes the labels of its input
  return {
    start: spec.fullName,
    payload: inline(packed),
    headers: withoutTrace(headerRecord(stageDestination(spec, anyRun), { ...options, labels }, packed.onceKey)),
    final: final && { ...final, headers: withoutTrace(final.headers) },
    on_end: onEnd && { ...onEnd, headers: withoutTrace(onEnd.headers) },
    deadline_ms: ofRun.deadlineMs,
    resumable_ms: ofRun.resumableMs,
    retention_ms: ofRun.retentionMs,
  };
}

/** Returns a payload in base64. A schedule cannot refer to a blob, which no producer would upload. */
function inline(packed: { data: Uint8Array; blob?: unknown }): string {
  if (packed.blob) throw invalidArgs("its input exceeds the limit of 16 KiB: pass a reference to the data");
  return packed.data.toBase64();
}

/** Removes the trace of the program's start, which would also make each worker's definition a new version. */
function withoutTrace(headers: Record<string, string>): Record<string, string> {
  const { traceparent: _parent, tracestate: _state, baggage: _baggage, ...others } = headers;
  return others;
}
