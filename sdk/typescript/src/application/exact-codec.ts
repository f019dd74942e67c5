import { isUtf8 } from "node:buffer";
import { isDeepStrictEqual, types } from "node:util";
import { type Codec, encodePayload, isObject, jsonCodec } from "../wire/codec.js";
import { errorText, RejectError } from "../wire/errors.js";
import {
  checkJson,
  checkParsed,
  checkPreserved,
  copyJson,
  memberAt,
  type Path,
  ValueError,
  withMember,
  writeJson,
} from "../wire/values.js";
import { isReference, referenceField } from "./blobs.js";
import { applySchema, type Schema } from "./schema.js";

/**
 * Combines a codec and a schema, so that a value arrives equal to what was sent or is refused with a ValueError. A
 * malformed payload causes a RejectError.
 */
export class ExactCodec implements Codec {
  readonly isJson: boolean;

  constructor(
    private readonly kind: "input" | "result",
    private readonly codec: Codec,
    readonly schema: Schema | undefined,
  ) {
    this.isJson = codec === jsonCodec;
  }

  withSchema(schema: Schema | undefined): ExactCodec {
    return new ExactCodec(this.kind, this.codec, schema);
  }

  /** Returns the payload for an empty result. The mesh stores neither undefined nor null, so the schema decides. */
  emptyResult(): Uint8Array {
    try {
      this.decode(new Uint8Array());
      return new Uint8Array();
    } catch {
      return this.#encodeCustom(null);
    }
  }

  /** Encodes a value with its generated defaults, and verifies that decode would return it. */
  encode(value: unknown): Uint8Array {
    const added: Path[] = [];
    let data = this.#encode(value, added);
    const completed = added.length > 0 ? this.#withGeneratedDefaults(value, data, added) : value;
    if (completed !== value) data = this.#encode(completed, []);
    if (isReference(data)) throw new ValueError([referenceField], "is reserved for references to blobs: rename it");
    return data;
  }

  /** Appends the paths of the schema's defaults to added. */
  #encode(value: unknown, added: Path[]): Uint8Array {
    const { schema } = this;
    const how = { agent: schema ? "schema" : "codec", added, isChecked: this.isJson } as const;
    if (this.kind === "input" && !isObject(value)) throw new ValueError([], "is not an object of named arguments");
    if (this.isJson && checkJson(value)) {
      if (schema) checkPreserved(value, applySchema(schema, copyJson(value)), how);
      return Buffer.from(JSON.stringify(value));
    }
    const data = this.isJson ? Buffer.from(writeJson(value)) : this.#encodeCustom(value);
    checkPreserved(value, this.#decode(data, this.isJson ? value : undefined, false), how);
    return data;
  }

  /** Standard Schema does not expose defaults, so two outputs show which of them are generated. */
  #withGeneratedDefaults(value: unknown, data: Uint8Array, added: readonly Path[]): unknown {
    const outputs = [0, 1].map(() => applySchema(this.schema as Schema, this.#parse(data)));
    return added.reduce((completed, path) => {
      const [first, second] = outputs.map((output) => memberAt(output, path));
      return types.isDate(first) || !isDeepStrictEqual(first, second) ? withMember(completed, path, first) : completed;
    }, value);
  }

  /** Decodes and validates a payload. An empty one has no arguments, or no result. */
  decode(data: Uint8Array, { ignoresUnknown = false } = {}): unknown {
    return this.#decode(data, undefined, ignoresUnknown);
  }

  #decode(data: Uint8Array, original: unknown, ignoresUnknown: boolean): unknown {
    const value = this.#parse(data);
    if (this.isJson) checkParsed(value);
    if (!this.schema) return value;
    const copy = this.isJson ? copyJson(value) : this.#parse(data); // the schema can modify its input
    const output = applySchema(this.schema, copy, original);
    checkPreserved(value, output, { agent: "schema", ignoresUnknown, isChecked: this.isJson });
    return output;
  }

  #encodeCustom(value: unknown): Uint8Array {
    try {
      return encodePayload(this.codec.encode(value));
    } catch (error) {
      throw new ValueError([], "cannot be encoded by the codec", errorText(error));
    }
  }

  #parse(data: Uint8Array): unknown {
    const value = data.length > 0 ? this.#decodeBytes(data) : undefined;
    if (this.kind === "result") return value;
    if (!isObject(value ?? {})) throw new RejectError("the payload is not an object of named arguments");
    return value ?? {};
  }

  #decodeBytes(data: Uint8Array): unknown {
    if (this.isJson && !isUtf8(data)) throw new RejectError("the payload is not JSON in UTF-8");
    try {
      return this.codec.decode(data);
    } catch (error) {
      if (this.isJson) throw new RejectError("the payload is not JSON");
      if (error instanceof RejectError) throw error;
      throw new ValueError([], "cannot be decoded by the codec", errorText(error));
    }
  }
}
