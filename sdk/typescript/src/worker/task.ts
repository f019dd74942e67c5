// The form in which a worker passes runs to a handler process. Serializing costs more per array, field name and buffer
// than per byte, so a run is one flat array, and the payloads of a batch share one buffer.

import type { Invocation } from "../client/invoke.js";
import { WireDelivery } from "../wire/frames.js";
import { isNode } from "./runtime.js";

/** The format of a process's channel. Bun and Deno cannot send Tinypool's own messages in the binary one. */
export const serialization = isNode ? "advanced" : "json";

/** One run of a handler. */
export interface Task {
  readonly id: number;
  /** The value of performance.now() in the process after which it must not start the run. It can be Infinity. */
  readonly startBy: number;
  readonly invocation: Invocation;
  readonly trace: Readonly<Record<string, string>> | undefined;
}

export type Batch = ReturnType<typeof encodeBatch>;

export function encodeBatch(tasks: readonly Task[]) {
  const payloads = Buffer.concat(tasks.map(({ invocation }) => invocation.wire.data));
  return { tasks: tasks.map(encodeTask), payloads: serialization === "json" ? payloads.toBase64() : payloads };
}

// biome-ignore format: each line is one group of fields
function encodeTask({ id, startBy, trace, invocation: { source, origin, wire, maxPayload } }: Task) {
  return [
    id, startBy === Infinity ? null : startBy, trace ?? null,
    source, origin.route ?? "", wire.execution ?? "",
    wire.id, wire.group, wire.priority, wire.headers, wire.data.length,
    wire.token, wire.attempt, wire.generation, wire.keepsResult === true, wire.joinRoute ?? "",
    wire.maxRetries, wire.timeoutMs, wire.payloadLimit ?? 0, maxPayload,
  ] as const;
}

/** Reverses encodeBatch. The fields that only the worker's main process reads are left empty. */
export function decodeBatch({ tasks, payloads }: Batch): Task[] {
  const bytes = typeof payloads === "string" ? Buffer.from(payloads, "base64") : payloads;
  let offset = 0;
  return tasks.map((task) => {
    // biome-ignore format: the lines match those of encodeTask
    const [
      runId, startBy, trace,
      source, route, execution,
      id, group, priority, headers, size,
      token, attempt, generation, keepsResult, joinRoute,
      maxRetries, timeoutMs, payloadLimit, maxPayload,
    ] = task;
    const data = bytes.subarray(offset, offset + size);
    offset += size;
    // biome-ignore format: one argument per line would hide the rest of the function
    const wire = new WireDelivery(
      "", token, id, attempt, generation, maxRetries, timeoutMs, priority, group, headers, data,
    );
    wire.keepsResult = keepsResult;
    wire.joinRoute = joinRoute || undefined;
    wire.execution = execution || undefined;
    wire.payloadLimit = payloadLimit || undefined;
    const invocation = { source, origin: { route: route || undefined }, wire, maxPayload };
    return { id: runId, startBy: startBy ?? Infinity, invocation, trace: trace ?? undefined };
  });
}
