// The form in which a worker passes an invocation to a handler process. It has no field names, because
// they would be most of the JSON for a small message.

import type { Invocation } from "../client/invoke.js";

export type Task = ReturnType<typeof encodeTask>;

export function encodeTask({ source, origin, wire, maxPayload }: Invocation) {
  return [
    [source, origin.route ?? "", wire.execution ?? ""],
    [wire.id, wire.group, wire.priority, wire.headers, wire.data.toString("base64")],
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
    data: Buffer.from(data, "base64"),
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
