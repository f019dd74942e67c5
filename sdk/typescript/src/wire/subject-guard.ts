// See "Carriage returns" in docs/reference/protocol.md.

import type { NatsConnection } from "@nats-io/transport-node";
import { completes } from "./async.js";
import { WaybillError } from "./errors.js";

const [carriageReturn, lineFeed, space, zero, questionMark] = [13, 10, 32, 48, 63];
const [msg, hmsg] = ["MSG ", "HMSG"].map((word) => Buffer.from(word).readUInt32BE());

type Parse = (bytes: Buffer) => void;

/**
 * Protects a connection that has no subscriptions yet, and makes a round trip to verify the protection. nats.js has no
 * hook for its input, so this is the only function that relies on the internals of the version that package.json pins.
 *
 * @throws UNSUPPORTED if those internals have changed.
 */
export async function guardSubjects(nc: NatsConnection, timeoutMs: number, signal?: AbortSignal): Promise<void> {
  const parser = (nc as { protocol?: { parser?: { parse?: Parse } } }).protocol?.parser;
  if (typeof parser?.parse !== "function") throw unsupported("it lacks protocol.parser.parse");
  const original = parser.parse.bind(parser);
  const filtered = filterInput(original);
  let isGuarded = false;
  parser.parse = (bytes) => {
    isGuarded = Buffer.isBuffer(bytes);
    (isGuarded ? filtered : original)(bytes);
  };
  const hasEnded = await completes(Promise.race([nc.flush(), nc.closed()]), timeoutMs, signal);
  if (hasEnded && !nc.isClosed() && !isGuarded) throw unsupported("it passes no Buffer to protocol.parser.parse");
}

function unsupported(change: string): WaybillError {
  const remedy = "remove any override of the version that @waybill-mq/client requires, or upgrade that package";
  return new WaybillError("UNSUPPORTED", `the installed nats.js is not compatible, because ${change}: ${remedy}`);
}

/** Returns a function that passes a server's output to parse, with `?` for each carriage return in a subject. */
export function filterInput(parse: Parse): Parse {
  let payloadLeft = 0;
  let partialLine: Buffer | undefined;
  return (chunk) => {
    const bytes = partialLine ? Buffer.concat([partialLine, chunk]) : chunk;
    partialLine = undefined;
    let start = payloadLeft;
    while (start < bytes.length) {
      const end = bytes.indexOf(lineFeed, start);
      if (end < 0) {
        payloadLeft = 0;
        partialLine = bytes.subarray(start);
        return parse(bytes.subarray(0, start));
      }
      const operation = end - start > 4 ? bytes.readUInt32BE(start) : 0;
      start = end + 1 + (operation === msg || operation === hmsg ? cleanLine(bytes, start, end - 1) + 2 : 0);
    }
    payloadLeft = start - bytes.length;
    parse(bytes);
  };
}

/** Replaces the carriage returns in a message's control line, and returns its last field, the size of the message. */
function cleanLine(bytes: Buffer, start: number, end: number): number {
  let size = 0;
  for (let i = start; i < end; i++) {
    const byte = bytes[i] as number;
    if (byte === carriageReturn) bytes[i] = questionMark;
    size = byte === space ? 0 : size * 10 + byte - zero;
  }
  return size;
}
