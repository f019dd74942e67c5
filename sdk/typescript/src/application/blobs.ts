// Replaces large values with references to a blob store, in the format that all SDKs share.

import { addAbortSignal } from "node:stream";
import { IncompatibleError } from "../client/delivery.js";
import { type Limit, within } from "../wire/async.js";
import { isObject, jsonCodec } from "../wire/codec.js";
import { errorText, RejectError, WaybillError } from "../wire/errors.js";
import { BlobReadError, type Packed, sha256 } from "../wire/packed.js";
import { maxTimerMs } from "../wire/validate.js";
import { type BlobStore, storeAt } from "./blob-stores.js";

export const referenceField = "$waybill_blob";

const referencePrefix = Buffer.from(`{"${referenceField}":`);
const maxCopyBytes = 1 << 10;
const maxCopiesBytes = 8 << 10;
// A transfer that takes longer than these two allow counts as an outage.
const baseTimeoutMs = 30_000;
const minBytesPerMs = 100;

export function isReference(data: Uint8Array): boolean {
  return data[2] === referencePrefix[2] && referencePrefix.equals(data.subarray(0, referencePrefix.length));
}

/** The blob store of an app. Without a location, all values stay inline. */
export class Blobs {
  readonly #store: BlobStore | undefined;

  constructor(private readonly location: string | undefined) {
    this.#store = location === undefined ? undefined : storeAt(location);
  }

  /** Throws UNSUPPORTED if the store's library is not installed. */
  async load(): Promise<void> {
    await this.#store?.load?.();
  }

  /**
   * Replaces data with a reference if it exceeds maxBytes. If keyFields is set, the reference has copies of those
   * fields and of other small ones, from which the mesh takes groups, priorities and keys.
   */
  pack(data: Uint8Array, maxBytes: number, keyFields?: readonly (string | undefined)[]): Packed {
    const store = this.#store;
    if (!store || data.length <= maxBytes) return { data };
    const value = Buffer.from(data); // a codec may reuse its buffer before the upload
    const name = sha256(value);
    const copies = keyFields ? copyFields(value, keyFields) : "";
    const upload = (limit: Limit) =>
      this.#transfer("write to", value.length, limit, (signal) => store.put(name, value, signal));
    return {
      data: Buffer.from(`${referencePrefix}{"sha256":"${name}","size":${value.length}}${copies}}`),
      blob: { data: value, upload },
    };
  }

  /**
   * Returns the verified value of a reference. It throws a BlobReadError during an outage, an IncompatibleError if
   * another program may be able to read the value, and a RejectError if none can.
   */
  async read(reference: Uint8Array, limit: Limit): Promise<Uint8Array> {
    const { name, size } = parseReference(reference);
    const store = this.#store;
    if (!store) throw new IncompatibleError("the value is in a blob store: set the option blobs of createApp");
    const data = await this.#transfer("read from", size, limit, (signal) => readObject(store, name, size, signal));
    if (!data) {
      const remedy = "give all programs the same store, and check its lifecycle rule";
      throw new IncompatibleError(`the blob ${name} is missing from ${this.location}: ${remedy}`);
    }
    if (data.length !== size || sha256(data) !== name) {
      const fault = "does not match the size and checksum of its reference";
      throw new RejectError(`the blob ${name} in ${this.location} ${fault}: restore it, or send the value again`);
    }
    return data;
  }

  async #transfer<T>(
    verb: "read from" | "write to",
    size: number,
    limit: Limit,
    run: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    await this.load();
    const timeoutMs = Math.min(baseTimeoutMs + size / minBytesPerMs, maxTimerMs);
    const deadline = Math.min(limit.deadline, performance.now() + timeoutMs);
    const transfer = new AbortController();
    try {
      return await within(run(transfer.signal), { ...limit, deadline }, () => new Error("timed out"));
    } catch (cause) {
      transfer.abort();
      limit.signal?.throwIfAborted();
      const remedy = "check the store and its credentials";
      const detail = `failed to ${verb} the blob store ${this.location} (${errorText(cause)}): ${remedy}`;
      throw verb === "read from"
        ? new BlobReadError(detail, { cause })
        : new WaybillError("UNAVAILABLE", detail, { cause });
    }
  }
}

/** Reads an object, but stops as soon as it exceeds size. */
async function readObject(store: BlobStore, name: string, size: number, signal: AbortSignal) {
  const stream = await store.get(name, signal);
  if (!stream) return undefined;
  const chunks: Buffer[] = [];
  let length = 0;
  for await (const chunk of addAbortSignal(signal, stream)) {
    chunks.push(chunk);
    length += chunk.length;
    if (length > size) break;
  }
  return Buffer.concat(chunks);
}

function parseReference(reference: Uint8Array): { name: string; size: number } {
  const { sha256: name, size } = (fieldsOf(reference)[referenceField] ?? {}) as Record<string, unknown>;
  const isName = typeof name === "string" && /^[\da-f]{64}$/.test(name);
  if (isName && typeof size === "number" && Number.isInteger(size) && size >= 0) return { name, size };
  throw new RejectError("the blob reference is malformed: it needs a sha256 of 64 hexadecimal digits, and a size");
}

/** Returns small scalar fields as JSON members, each preceded by a comma. */
function copyFields(data: Uint8Array, keyFields: readonly (string | undefined)[]): string {
  const fields = new Map(Object.entries(fieldsOf(data)));
  fields.delete(referenceField);
  let copies = "";
  let room = maxCopiesBytes;
  for (const name of new Set([...keyFields, ...fields.keys()])) {
    const value = name === undefined ? undefined : fields.get(name);
    if (value === undefined || (typeof value === "object" && value !== null)) continue;
    if (Buffer.byteLength(String(value)) > maxCopyBytes) continue;
    const member = `,${JSON.stringify(name)}:${jsonCodec.encode(value)}`;
    const size = Buffer.byteLength(member);
    if (size > room && !keyFields.includes(name)) continue;
    copies += member;
    room -= size;
  }
  return copies;
}

/** Returns the fields of a JSON object. Any other payload has none. */
function fieldsOf(data: Uint8Array): Record<string, unknown> {
  try {
    const value = jsonCodec.decode(data);
    return isObject(value) ? (value as Record<string, unknown>) : {};
  } catch {
    return {};
  }
}
