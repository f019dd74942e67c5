// Prepares the encoded inputs of a job or stage for sending, and reads results.

import { IncompatibleError, type ReceivedDelivery } from "../client/delivery.js";
import { ResultPages, type WireResult } from "../client/result-pages.js";
import type { Limit } from "../wire/async.js";
import { errorText, invalidArgs, quote, RejectError, WaybillError } from "../wire/errors.js";
import { maxInlineBytes, onceKeyOf, type Packed, type Role } from "../wire/packed.js";
import { explain } from "../wire/values.js";
import { isReference } from "./blobs.js";
import type { ExactCodec } from "./exact-codec.js";
import { type LazyResult, Results } from "./results.js";
import type { Host, Spec } from "./spec.js";

const maxInlineFinalBytes = 16 << 10;
const joinRemedy = "pass it to after() or emitOn(), or as the option final of start() or closeExecution()";

/** @internal Adds the once key, and replaces a large input. It throws INVALID_ARGS if the stage cannot have the role. */
export function packInput(spec: Spec, data: Uint8Array, role: Role, maxInline = maxInlineBytes): Packed {
  const { name, results, host, queue } = spec;
  const { onceField: once, groupField, priorityField } = queue.options;
  if (results && role !== "join" && role !== "final") {
    throw invalidArgs(`${name} reads the results of a join: ${joinRemedy}; nothing was stored`);
  }
  if (once && role !== "item") {
    throw invalidArgs(`${name} has the option onceField, so it cannot wait for other messages: use another stage`);
  }
  const maxBytes = role === "final" ? maxInlineFinalBytes : maxInline;
  const packed = host.blobs.pack(data, maxBytes, [once, groupField, priorityField]);
  if (!once) return packed;
  const key = (spec.input.decode(data) as Record<string, unknown>)[once];
  if (typeof key !== "string" && typeof key !== "bigint" && !Number.isSafeInteger(key)) {
    const fault = `its once field ${quote(once)} must be a string or an integer`;
    throw invalidArgs(`invalid input for ${name}: ${fault}; nothing was stored`);
  }
  return { ...packed, onceKey: onceKeyOf(String(key)) };
}

/**
 * @internal Throws INVALID_ARGS if a stage cannot read a signal. The mesh reports the JSON value as a result of that stage,
 * so the stage's codec decodes it, and its resultSchema applies unless the option results is a schema.
 */
export function checkReadsSignals({ name, results, result, isExternal }: Spec): void {
  if (isExternal || !results || (result.isJson && !(results === true && result.schema))) return;
  const remedy = "declare it with jsonCodec, and with the schema of the value as the option results";
  throw invalidArgs(`${name} cannot read the value of a signal: ${remedy}`);
}

/**
 * @internal Decodes the result that a handle has received. owner names the job, stage or run in errors. Unknown fields
 * are ignored, because a caller cannot hand the result to a newer version, as a worker can.
 */
export async function readResult(host: Host, owner: string, codec: ExactCodec, data: Uint8Array, limit: Limit) {
  try {
    if (data.length === 0) return codec.decode(codec.emptyResult());
    return codec.decode(isReference(data) ? await host.blobs.read(data, limit) : data, { ignoresUnknown: true });
  } catch (error) {
    if (error instanceof WaybillError || limit.signal?.aborted) throw error;
    throw invalidArgs(`${owner} has succeeded, but this program cannot decode its result: ${explain(error)}`);
  }
}

/**
 * @internal Calls a handler with the results of its delivery's join, or throws a RejectError if it has no join. A failed
 * read ends the attempt even if the handler catches the error, so that partial data never becomes a result.
 */
export async function withResults(
  spec: Spec,
  delivery: ReceivedDelivery,
  handler: (results: Results) => Promise<unknown>,
): Promise<unknown> {
  const pages = new ResultPages(delivery, spec.host.link);
  if (pages.join === undefined) {
    const causes = "it is not the message of a join, or it ends a closed run in which a plain route kept no results";
    throw new RejectError(`${spec.name} reads results, but this message has none, because ${causes}: ${joinRemedy}`);
  }
  let failure: unknown;
  const fail = (error: unknown) => {
    failure ??= error;
    throw error;
  };
  const read = async function* () {
    try {
      for await (const page of pages) yield page.map((result) => lazyResult(spec, delivery, result, fail));
    } catch (error) {
      fail(error);
    }
  };
  const results = new Results(pages.count, pages.skipped, read, pages.signal);
  return handler(results).finally(() => failure && fail(failure));
}

function lazyResult(
  { host, name, results }: Spec,
  delivery: ReceivedDelivery,
  wire: WireResult,
  fail: (error: unknown) => never,
): LazyResult {
  const { route } = wire;
  const stage = route.startsWith(`${host.name}.`) ? route.slice(host.name.length + 1) : route;
  const decode = (data: Uint8Array, selected: ExactCodec | undefined) => {
    const declared = host.stage(route)?.result ?? host.result;
    try {
      return (selected ?? (results === true ? declared : declared.withSchema(results))).decode(data);
    } catch (error) {
      return fail(new IncompatibleError(`${name} cannot decode a result of ${stage}: ${errorText(error)}`));
    }
  };
  const read = (codec?: ExactCodec) => {
    const data = Buffer.from(wire.data, "base64");
    if (!isReference(data)) return decode(data, codec);
    return host.blobs.read(data, delivery.transferLimit()).then((value) => decode(value, codec), fail);
  };
  return { route, stage, read };
}
