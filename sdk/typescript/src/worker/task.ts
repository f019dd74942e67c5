// The form in which a worker passes an invocation to a handler process. It has no field names, because
// they would be most of the bytes for a small message.

import type { Invocation } from "../client/invoke.js";
import { isNode } from "./runtime.js";

/** The format of a process's channel. Bun and Deno cannot send Tinypool's own messages in the binary one. */
export const serialization = isNode ? "advanced" : "json";

export type Task = ReturnType<typeof encodeTask>;

export function encodeTask({ source, origin, wire, maxPayload }: Invocation) {
  return [
    [source, origin.route ?? "", wire.execution ?? ""],
    [wire.id, wire.group, wire.priority, wire.headers, serialization === "json" ? wire.data.toBase64() : wire.data],
    [wire.token, wire.attempt, wire.generation, wire.keepsResult === true, wire.joinRoute ?? ""],
    [wire.maxRetries, wire.timeoutMs, wire.payloadLimit ?? 0, maxPayload],
  ] as const;
}

/** Reverses encodeTask. The fields that only the worker's main process reads are left empty. */
export function decodeTask([queue, message, delivery, limits]: Task): Invocation {
  const [source, route, execution] = queue;
  const [id, group, priority, headers, data] = message;
  const [token, attempt, generation, keepsResult, joinRoute] = delivery;
  const [maxRetries, timeoutMs, payloadLimit, maxPayload] = limits;
  const wire = {
    subscription: "",
    token,
    id,
    attempt,
    generation,
    maxRetries,
    timeoutMs,
    priority,
    group,
    headers,
    data: typeof data === "string" ? Buffer.from(data, "base64") : data,
    isUnsampled: false,
    isFifo: false,
    isTraced: false,
    keepsResult,
    joinRoute: joinRoute || undefined,
    execution: execution || undefined,
    payloadLimit: payloadLimit || undefined,
  };
  return { source, origin: { route: route || undefined }, wire, maxPayload };
}
