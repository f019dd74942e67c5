import { isUtf8 } from "node:buffer";
import { errorText, invalidArgs, quote } from "./errors.js";

/** A message's payload. A string is sent as UTF-8. Do not modify a byte array until its publish has settled. */
export type Payload = string | Uint8Array;

export function encodePayload(data: Payload): Uint8Array {
  if (data instanceof Uint8Array) return data;
  if (typeof data === "string") return Buffer.from(data);
  throw invalidArgs(`invalid payload ${quote(data)}: pass a string or Uint8Array, such as JSON.stringify(value)`);
}

/**
 * Converts inputs and results. An app's codec can use any format. The mesh stores a job as JSON, so an input that is
 * not encoded as a JSON object travels as a Base64 string. The queue options `groupField` and `priorityField` then do
 * not work: pass `group` and `priority` to `enqueue` instead. The codec of `connect` must return JSON.
 *
 * An app refuses a value that its codec does not decode to an equal one. If `decode` throws in a worker, the message
 * is handed back for another version, unless the error is a `RejectError`.
 */
export interface Codec {
  encode(value: unknown): Payload;
  decode(data: Uint8Array): unknown;
}

const longNumber = new RegExp("\\d".repeat(16)); // V8 searches for this much faster than for \d{16}
const longInteger = /(?:^|[\s,:[])-?\d{16}/; // excludes fractions and most strings

/** Returns the text of a JSON payload without its byte-order mark, which `JSON.parse` refuses. */
function textOf(data: Uint8Array): string {
  const text = Buffer.from(data.buffer, data.byteOffset, data.length).toString();
  return text.startsWith("\uFEFF") ? text.slice(1) : text;
}

/** JSON as JavaScript implements it, which rounds large integers. */
export const nativeCodec: Codec = {
  encode(value) {
    const json = JSON.stringify(value ?? null) as string | undefined;
    if (json === undefined) throw new Error(`it is a ${typeof value}`);
    return json;
  },
  decode: (data) => JSON.parse(textOf(data)),
};

/** JSON without rounding: an integer beyond `Number.MAX_SAFE_INTEGER` corresponds to a bigint. */
export const jsonCodec: Codec = {
  encode(value) {
    try {
      return nativeCodec.encode(value);
    } catch {
      // A replacer is much slower, so it is used only for a value that may contain a bigint.
      const json = JSON.stringify(value, (_, v: unknown) => (typeof v === "bigint" ? JSON.rawJSON(String(v)) : v));
      return json ?? nativeCodec.encode(value);
    }
  },
  decode(data) {
    const text = textOf(data);
    // A reviver is much slower, so it is used only for a text that may contain an unsafe integer.
    if (!longNumber.test(text) || !longInteger.test(text)) return JSON.parse(text);
    return JSON.parse(text, (_, v: unknown, { source = "" }) =>
      !Number.isSafeInteger(v) && /^-?\d+$/.test(source) ? BigInt(source) : v,
    );
  },
};

/** Parses JSON so that JSON.stringify repeats each number as it was written, and a bigint keeps its digits. */
export function parseVerbatim(data: Uint8Array): unknown {
  return JSON.parse(textOf(data), (_, v: unknown, { source = "" }) =>
    typeof v === "number" ? JSON.rawJSON(source) : v,
  );
}

/** Returns a codec's output unchanged if it is a JSON object, and otherwise as a JSON string in Base64. */
export function toJobPayload(data: Uint8Array): Uint8Array {
  try {
    if (isUtf8(data) && isObject(nativeCodec.decode(data))) return data;
  } catch {
    // It is not JSON.
  }
  return Buffer.from(`"${data.toBase64()}"`);
}

/** Reverses toJobPayload. */
export function fromJobPayload(data: Uint8Array): Uint8Array {
  return data[0] === 0x22 ? Buffer.from(nativeCodec.decode(data) as string, "base64") : data;
}

export function isObject(value: unknown): boolean {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Encodes a value, or throws INVALID_ARGS with `what` as its description. */
export function encodeWith(codec: Codec, what: string, value: unknown): Uint8Array {
  try {
    return encodePayload(codec.encode(value));
  } catch (cause) {
    const format = codec === nativeCodec || codec === jsonCodec ? "as JSON" : "by the codec";
    throw invalidArgs(`${what} cannot be encoded ${format}: ${errorText(cause)}`, { cause });
  }
}
