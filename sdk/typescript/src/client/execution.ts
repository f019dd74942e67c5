import { type Limit, limitOf, sleep } from "../wire/async.js";
import type { Connection } from "../wire/connection.js";
import { invalidArgs, isTransient, WaybillError } from "../wire/errors.js";
import { destinationRule, encodePayload, headerRecord } from "../wire/message.js";
import { requestService } from "../wire/request.js";
import { checkOptions } from "../wire/validate.js";
import { type CloseExecutionOptions, type RequestOptions, rules } from "./options.js";

const requestTimeoutMs = 25_000;
const maxHoldMs = 5000; // how long a router holds back a status; a lost request is noticed only after that
const replyMarginMs = 1000; // lets the status that is due at the deadline arrive
const pauseMs = 50;

/** The lifecycle state of an execution. `succeeded` and `cancelled` are final, and a redrive resumes `failed`. */
export type ExecutionState = "open" | "closed" | "succeeded" | "failed" | "cancelled";

/** Message counts. The first four are totals since the start, and the others describe the present. */
export interface ExecutionCounts {
  readonly published: number;
  readonly acknowledged: number;
  readonly failedAttempts: number;
  readonly discarded: number;
  readonly ready: number;
  readonly inFlight: number;
  readonly delayed: number;
  readonly inHandover: number;
  readonly dead: number;
  readonly consumers: number;
}

/** The counts of one route of an execution. */
export interface RouteStatus extends ExecutionCounts {
  /** The routes to which this route's handlers have emitted or published messages. */
  readonly next: readonly string[];
}

/** The progress of an execution, or its summary once it has ended. */
export interface ExecutionStatus extends ExecutionCounts {
  readonly execution: string;
  readonly state: ExecutionState;
  /** Whether the execution has ended, or is open and idle. Counts of zero do not imply it. */
  readonly finished: boolean;
  readonly paused: boolean;
  /** Whether the execution can no longer succeed, for example because a dead letter was discarded. */
  readonly abandoned: boolean;
  /** Whether the execution has a completion message that is not published yet. */
  readonly completionPending: boolean;
  /** Whether a service or broker may still hold messages of the cancelled execution. */
  readonly deletionPending: boolean;
  readonly startedAt: Date;
  readonly closedAt: Date | undefined;
  readonly endedAt: Date | undefined;
  /** Up to 64 routes that have had a message, by name. */
  readonly routes: Readonly<Record<string, RouteStatus>>;
  /** Why the counts may be wrong. */
  readonly partialReason: string | undefined;
  /** The conditions that keep the execution from finishing, such as a paused queue. */
  readonly warnings: readonly string[];
}

type WireCounts = Omit<ExecutionCounts, "failedAttempts" | "inFlight" | "inHandover"> &
  Record<"failed_attempts" | "in_flight" | "in_handover", number>;

interface WireStatus extends WireCounts, Pick<ExecutionStatus, "execution" | "state" | "finished"> {
  paused?: boolean;
  abandoned?: boolean;
  completion_pending?: boolean;
  deletion_pending?: boolean;
  started_at: string;
  closed_at?: string;
  ended_at?: string;
  routes?: (WireCounts & { route: string; next?: string[] })[];
  partial_reason?: string;
  warnings?: string[];
}

function decodeCounts(wire: WireCounts): ExecutionCounts {
  const { published, acknowledged, discarded, ready, delayed, dead, consumers } = wire;
  const { failed_attempts: failedAttempts, in_flight: inFlight, in_handover: inHandover } = wire;
  return { published, acknowledged, failedAttempts, discarded, ready, inFlight, delayed, inHandover, dead, consumers };
}

function decodeStatus(wire: WireStatus): ExecutionStatus {
  return {
    execution: wire.execution,
    state: wire.state,
    finished: wire.finished,
    paused: wire.paused ?? false,
    abandoned: wire.abandoned ?? false,
    completionPending: wire.completion_pending ?? false,
    deletionPending: wire.deletion_pending ?? false,
    startedAt: new Date(wire.started_at),
    closedAt: wire.closed_at ? new Date(wire.closed_at) : undefined,
    endedAt: wire.ended_at ? new Date(wire.ended_at) : undefined,
    ...decodeCounts(wire),
    routes: Object.fromEntries((wire.routes ?? []).map((r) => [r.route, { ...decodeCounts(r), next: r.next ?? [] }])),
    partialReason: wire.partial_reason,
    warnings: wire.warnings ?? [],
  };
}

/** Validates the completion message of a close, and returns its wire form. */
export function encodeCompletion(execution: string, { onSuccess, onEnd }: CloseExecutionOptions): object | undefined {
  if (onSuccess && onEnd) throw invalidArgs("both onSuccess and onEnd are set: use only one");
  const message = onSuccess ?? onEnd;
  if (!message) return undefined;
  checkOptions("the completion message", message, rules.message);
  const { to } = message;
  destinationRule(to, "destination");
  const { "Waybill-Function": functionId, ...headers } = headerRecord(to, message);
  const data = Buffer.from(encodePayload(message.data)).toString("base64");
  const content = { data, headers, always: onEnd !== undefined };
  const [kind, owner, ...name] = to.path.split(".");
  if (kind === "job") return { ...content, queue: name.join("."), namespace: owner, function: functionId };
  if (kind === "queue" && owner === execution) return { ...content, route: name.join(".") };
  throw invalidArgs(`invalid completion destination ${to.name}: use a route of ${execution}, or a job`);
}

/** @internal Sends a request about an execution, and repeats it during an outage. */
export async function requestExecution(
  connection: Connection,
  verb: "status" | "close" | "cancel",
  execution: string,
  body: { wait_ms?: number; completion?: object | undefined; actor?: string },
  { timeoutMs = requestTimeoutMs, signal }: RequestOptions,
): Promise<ExecutionStatus> {
  const action = `${verb === "status" ? "read the status of" : verb} execution ${execution}`;
  const limit = limitOf(timeoutMs, signal);
  const policy = { repeats: true, holdMs: body.wait_ms ?? 0 };
  return decodeStatus(await requestService(connection, `execution.${verb}.${execution}`, body, action, limit, policy));
}

/** @internal Renews a long status request until the execution has finished. The deadline may be Infinity. */
export async function awaitFinished(connection: Connection, execution: string, limit: Limit): Promise<ExecutionStatus> {
  const { deadline, signal } = limit;
  const remainingMs = () => Math.max(Math.ceil(deadline - performance.now()), 0);
  let counts = "its status is unknown";
  let warnings: readonly string[] = [];
  for (;;) {
    const reported = warnings;
    try {
      const body = { wait_ms: Math.min(maxHoldMs, remainingMs()) };
      const timeoutMs = Math.min(requestTimeoutMs, remainingMs() + replyMarginMs);
      const status = await requestExecution(connection, "status", execution, body, { timeoutMs, signal });
      if (status.finished) return status;
      const { ready, inFlight, delayed, inHandover } = status;
      counts = `${ready} ready, ${inFlight} in flight, ${delayed} delayed, ${inHandover} in handover`;
      warnings = status.warnings;
    } catch (error) {
      if (connection.endError || !isTransient(error)) throw error;
      warnings = [(error as WaybillError).detail];
    }
    await sleep(Math.min(pauseMs, remainingMs()), signal);
    signal?.throwIfAborted();
    if (remainingMs() === 0) {
      throw new WaybillError("TIMEOUT", [`execution ${execution} has not finished: ${counts}`, ...warnings].join("; "));
    }
    for (const reason of warnings.filter((warning) => !reported.includes(warning))) {
      connection.log.warn("the execution cannot finish yet", { execution, reason });
    }
  }
}
