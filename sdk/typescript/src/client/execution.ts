import { type Limit, limitOf, sleep } from "../wire/async.js";
import type { Connection } from "../wire/connection.js";
import { invalidArgs, isTransient, WaybillError } from "../wire/errors.js";
import { headerRecord, type Message, packPayload } from "../wire/message.js";
import type { Packed } from "../wire/packed.js";
import { decodeReply, exchange, requestService } from "../wire/request.js";
import { checkOptions } from "../wire/validate.js";
import { decodeStatus, type ExecutionStatus } from "./execution-status.js";
import { type CloseExecutionOptions, type RequestOptions, rules } from "./options.js";

const requestTimeoutMs = 25_000;
const maxHoldMs = 5000; // how long a router holds back a status; a lost request is noticed only after that
const replyMarginMs = 1000; // lets the status that is due at the deadline arrive
const pauseMs = 50;

/** @internal Validates the completion message of a close. The field wire is its form in the request. */
export function packCompletion(execution: string, { onSuccess, onEnd }: CloseExecutionOptions) {
  if (onSuccess && onEnd) throw invalidArgs("both onSuccess and onEnd are set: use only one");
  const message = onSuccess ?? onEnd;
  if (!message) return undefined;
  checkOptions("the completion message", message, rules.message);
  const packed = packPayload(message.to, message.data, "completion");
  return { ...packed, to: message.to, wire: encodeCompletion(execution, message, packed, onEnd !== undefined) };
}

function encodeCompletion(execution: string, message: Message, packed: Packed, always: boolean): object {
  const { to } = message;
  const { "Waybill-Function": functionId, ...headers } = headerRecord(to, message);
  const data = Buffer.from(packed.data).toString("base64");
  const content = { data, headers, always };
  const [kind, owner, ...name] = to.path.split(".");
  if (kind === "job") return { ...content, queue: name.join("."), namespace: owner, function: functionId };
  if (kind === "queue" && owner === execution) return { ...content, route: name.join(".") };
  throw invalidArgs(`invalid completion destination ${to.name}: use a route of ${execution}, or a job`);
}

/** @internal Sends a request about an execution, and repeats it during an outage. */
export async function requestExecution(
  connection: Connection,
  verb: "status" | "close" | "cancel" | "start" | "skip",
  execution: string,
  body: { wait_ms?: number; all?: boolean; [field: string]: unknown },
  { timeoutMs = requestTimeoutMs, signal }: RequestOptions,
): Promise<ExecutionStatus> {
  const action = `${verb === "status" ? "read the status of" : verb} execution ${execution}`;
  const limit = limitOf(timeoutMs, signal);
  const policy = { repeats: true, holdMs: body.wait_ms ?? 0 };
  if (body.all) {
    // A second request could skip items that have failed since the first.
    const subject = `${connection.prefix}execution.${verb}.${execution}`;
    const reply = await exchange(connection, { subject, data: JSON.stringify(body), action }, limit);
    return decodeStatus(decodeReply(reply, subject));
  }
  return decodeStatus(await requestService(connection, `execution.${verb}.${execution}`, body, action, limit, policy));
}

/** @internal Renews a long status request until the execution has finished. The deadline may be Infinity. */
export async function awaitFinished(
  connection: Connection,
  execution: string,
  limit: Limit,
  wanted: { result?: true } = {},
): Promise<ExecutionStatus> {
  const { deadline, signal } = limit;
  const remainingMs = () => Math.max(Math.ceil(deadline - performance.now()), 0);
  let counts = "its status is unknown";
  let warnings: readonly string[] = [];
  for (;;) {
    const reported = warnings;
    try {
      const body = { ...wanted, wait_ms: Math.min(maxHoldMs, remainingMs()) };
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
