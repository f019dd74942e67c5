import { headers as newHeaders } from "@nats-io/transport-node";
import { type Limit, limitOf, sleep } from "../wire/async.js";
import type { Connection } from "../wire/connection.js";
import { invalidArgs, isTransient, quote, WaybillError } from "../wire/errors.js";
import { destinationRule, type EndJob, encodeEndJob, headerRecord, heldRules, packPayload } from "../wire/message.js";
import { queuePrefix } from "../wire/names.js";
import { decodeReply, exchange, requestService } from "../wire/request.js";
import { checkOptions, signalName } from "../wire/validate.js";
import { decodeStatus, type ExecutionStatus } from "./execution-status.js";
import { awaited, outboxInputs, outlastRelay } from "./inserted.js";
import type { CloseExecutionOptions, RequestOptions, SignalOptions } from "./options.js";
import { WaitLog } from "./wait-log.js";

const requestTimeoutMs = 25_000;
const maxHoldMs = 5000; // how long a router holds back a status; a lost request is noticed only after that
const replyMarginMs = 1000; // lets the status that is due at the deadline arrive
const pauseMs = 50;

/**
 * @internal Validates the final stage and the end job of a start or close. It returns their fields of the request, and
 * the messages whose blobs and queues must exist before it is sent.
 */
export function packEnding(execution: string, options: CloseExecutionOptions) {
  const final = options.final && packFinal(execution, options.final);
  const onEnd = options.onEnd && packEndJob(options.onEnd);
  return { wire: { final: final?.wire, on_end: onEnd?.wire }, messages: [final ?? [], onEnd ?? []].flat() };
}

function packFinal(execution: string, message: NonNullable<CloseExecutionOptions["final"]>) {
  checkOptions("the final stage", message, { ...heldRules, to: destinationRule, data: () => {} });
  const { to } = message;
  const packed = packPayload(to, message.data, "final");
  const prefix = `${queuePrefix}${execution}/`;
  if (!to.name.startsWith(prefix)) throw invalidArgs(`invalid final stage ${to.name}: use a route of ${execution}`);
  const data = packed.data.toBase64();
  return { ...packed, to, wire: { route: to.name.slice(prefix.length), data, headers: headerRecord(to, message) } };
}

function packEndJob(endJob: EndJob) {
  return { wire: encodeEndJob(endJob, headerRecord), to: endJob.to, data: new Uint8Array() };
}

/** @internal Sends a signal whose value is encoded as JSON, and repeats the request during an outage. */
export async function sendSignal(
  { connection, name: actor }: { connection: Connection; name: string },
  execution: string,
  name: string,
  json: string,
  { timeoutMs = requestTimeoutMs, signal, id, replace }: SignalOptions,
): Promise<ExecutionStatus> {
  signalName(name, "signal name");
  const body = `${JSON.stringify({ name, id, replace: replace || undefined, actor }).slice(0, -1)},"value":${json}}`;
  const headers = newHeaders();
  headers.set("X-Waybill-Request-Id", crypto.randomUUID());
  const [verb, action] = [`execution.signal.${execution}`, `signal execution ${execution}`];
  return decodeStatus(
    await requestService(connection, verb, body, action, limitOf(timeoutMs, signal), { repeats: true, headers }),
  );
}

/** @internal Sends a request about an execution, and repeats it during an outage. */
export async function requestExecution(
  connection: Connection,
  verb: "status" | "close" | "cancel" | "start" | "skip",
  execution: string,
  body: { wait_ms?: number; all?: boolean; [field: string]: unknown },
  { timeoutMs = requestTimeoutMs, signal }: RequestOptions,
): Promise<ExecutionStatus> {
  if (verb === "close" && outboxInputs.has(execution)) {
    const cause = "the close could overtake its input in the table waybill_outbox";
    const remedy = "close it in a transaction too, with app.closeExecutionTx or closeTx";
    throw new WaybillError("CONFLICT", `execution ${execution} was not closed, because ${cause}: ${remedy}`);
  }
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
  const waitLog = new WaitLog(connection.log, "execution", execution);
  for (;;) {
    try {
      const hold = { holdMs: Math.min(maxHoldMs, remainingMs()), signal };
      const timeoutMs = Math.min(requestTimeoutMs, remainingMs() + replyMarginMs);
      const status = await outlastRelay(awaited.executions, execution, hold, (holdMs) =>
        requestExecution(connection, "status", execution, { ...wanted, wait_ms: holdMs }, { timeoutMs, signal }),
      );
      if (status.finished) return status;
      const { ready, inFlight, delayed, inHandover } = status;
      counts = `${ready} ready, ${inFlight} in flight, ${delayed} delayed, ${inHandover} in handover`;
      const signals = [...new Set(status.signals.map(({ name }) => quote(name)))].join(", ");
      const causes = status.waitsFor.map((cause) => (cause === "signal" ? `signal ${signals}` : cause));
      if (causes.length > 0) counts += ` (waits for: ${causes.join(", ")})`;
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
    waitLog.report(warnings);
  }
}
