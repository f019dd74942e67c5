// See "Carriage returns" in docs/reference/protocol.md.

import type { NatsConnection } from "@nats-io/transport-node";

const [carriageReturn, lineFeed, space, zero, questionMark] = [13, 10, 32, 48, 63];
const [msg, hmsg] = ["MSG ", "HMSG"].map((word) => Buffer.from(word).readUInt32BE());

type Parse = (bytes: Buffer) => void;

/**
 * Protects a connection that has no subscriptions yet. nats.js has no hook for its input, so this relies on the
 * internals of the version that package.json pins.
 */
export function guardSubjects(nc: NatsConnection): void {
  const { parser } = (nc as unknown as { protocol: { parser: { parse: Parse } } }).protocol;
  parser.parse = filterInput(parser.parse.bind(parser));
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
