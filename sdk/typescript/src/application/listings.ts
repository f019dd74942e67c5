// Lists the runs and dead letters of an app. The services select and merge them.

import { decodeStatus, type ExecutionState, type ExecutionStatus } from "../client/execution-status.js";
import { type RequestOptions, rules } from "../client/options.js";
import { WaybillError } from "../wire/errors.js";
import { type Labels, labelsRule } from "../wire/labels.js";
import * as is from "../wire/validate.js";
import { QueueControl, requestManagement } from "./queue-control.js";
import type { Host } from "./spec.js";

const pageSize = 200;

/** Selects runs. A run must match every filter that is set. `timeoutMs` applies to each page, and defaults to 25 s. */
export interface RunFilter extends RequestOptions {
  state?: ExecutionState | undefined;
  /** Selects the runs whose ids start with it. */
  prefix?: string | undefined;
  /** Selects the runs that have all of them. */
  labels?: Labels | undefined;
}

/** Selects dead letters, like {@link RunFilter}. */
export interface DeadLetterFilter extends RequestOptions {
  /** A queue, such as `job.queue`. It cannot be combined with `execution`. */
  queue?: QueueControl | undefined;
  /** The id of a run. */
  execution?: string | undefined;
  /** Selects the dead letters whose error contains this text, ignoring case. */
  error?: string | undefined;
  /** Selects the dead letters that have all of them. */
  labels?: Labels | undefined;
  /** The earliest time of the last failure. */
  since?: Date | undefined;
  /** The time before which the last failure has occurred. */
  until?: Date | undefined;
}

/** A dead-lettered message and the cause of its failure. */
export interface DeadLetter {
  readonly messageId: string;
  /** The full name, such as `/jobs/shop.send`. */
  readonly queue: string;
  /** The full name of a job, such as `shop.send`. */
  readonly functionId: string | undefined;
  /** The run of a stage's message, whose full name is `route`. */
  readonly execution: string | undefined;
  readonly route: string | undefined;
  readonly reason: string;
  readonly error: string;
  readonly stack: string | undefined;
  readonly attempts: number;
  readonly publishedAt: Date;
  readonly firstFailure: Date;
  readonly lastFailure: Date;
  readonly headers: Readonly<Record<string, string>>;
  readonly labels: Labels;
  /** The encoded input, or a reference to its blob. */
  readonly payload: Uint8Array;
  readonly traceId: string | undefined;
  /** Whether the run has continued without this message, which cannot be redriven. */
  readonly skipped: boolean;
}

interface WireDeadLetter extends Pick<DeadLetter, "queue" | "reason" | "error" | "attempts"> {
  message_id: string;
  function?: string;
  execution?: string;
  route?: string;
  stack?: string;
  published_at: string;
  first_failure: string;
  last_failure: string;
  headers?: Record<string, string[]>;
  labels?: Labels;
  payload?: string;
  trace_id?: string;
  skipped?: boolean;
}

interface Page {
  executions?: Parameters<typeof decodeStatus>[0][];
  dead_letters?: WireDeadLetter[];
  unavailable_brokers?: string[];
  next?: string;
}

// Each filter has the name of its field in the request.
const runRules: is.Rules<RunFilter> = { ...rules.request, state: is.text, prefix: is.text, labels: labelsRule };
const deadLetterRules: is.Rules<DeadLetterFilter> = {
  ...rules.request,
  queue: is.rule("a queue of the app, such as job.queue", (v) => v instanceof QueueControl),
  execution: is.text,
  error: is.text,
  labels: labelsRule,
  since: is.date,
  until: is.date,
};

/** @internal Implements `App.runs`. */
export async function* listRuns(host: Host, options: RunFilter): AsyncGenerator<ExecutionStatus, void> {
  is.checkOptions("runs", options, runRules);
  const { timeoutMs, signal, ...filters } = options;
  const body = { ...filters, applications: [host.name], newest: true };
  for await (const page of pagesOf(host, "registry.executions", body, "runs", { timeoutMs, signal })) {
    for (const status of page.executions ?? []) yield decodeStatus(status);
  }
}

/** @internal Implements `App.deadLetters`. */
export async function* listDeadLetters(host: Host, options: DeadLetterFilter): AsyncGenerator<DeadLetter, void> {
  is.checkOptions("deadLetters", options, deadLetterRules);
  const { timeoutMs, signal, queue, ...filters } = options;
  const body = { selector: { ...filters, queue: queue?.fullName, applications: [host.name] }, full: true };
  for await (const page of pagesOf(host, "dlq.search", body, "dead letters", { timeoutMs, signal })) {
    for (const letter of page.dead_letters ?? []) yield decodeDeadLetter(letter);
  }
}

async function* pagesOf(host: Host, verb: string, body: object, what: string, options: RequestOptions) {
  const action = `list the ${what} of ${host.name}`;
  let after: string | undefined;
  do {
    const page: Page = await requestManagement(host, verb, { ...body, after, limit: pageSize }, action, options);
    const brokers = page.unavailable_brokers;
    if (brokers?.length) throw new WaybillError("UNAVAILABLE", `failed to ${action}: ${brokers.join("; ")}`);
    yield page;
    after = page.next;
  } while (after);
}

function decodeDeadLetter(wire: WireDeadLetter): DeadLetter {
  const { queue, execution, route, reason, error, stack, attempts, headers = {}, labels = {}, skipped = false } = wire;
  return {
    ...{ queue, execution, route, reason, error, stack, attempts, labels, skipped },
    messageId: wire.message_id,
    functionId: wire.function,
    publishedAt: new Date(wire.published_at),
    firstFailure: new Date(wire.first_failure),
    lastFailure: new Date(wire.last_failure),
    headers: Object.fromEntries(Object.entries(headers).map(([name, [value = ""]]) => [name, value])),
    payload: Buffer.from(wire.payload ?? "", "base64"),
    traceId: wire.trace_id,
  };
}
