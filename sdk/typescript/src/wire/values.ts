// Converts values to the JSON forms that all SDKs share, and detects a value that has changed.

import { isDeepStrictEqual, types } from "node:util";
import { isObject, jsonCodec } from "./codec.js";
import { errorText, invalidArgs, truncate } from "./errors.js";

export type Path = PropertyKey[];
type Fields = Record<string, unknown>;

const hasOwn = Object.prototype.hasOwnProperty; // unlike Object.hasOwn, it costs nothing inside for-in
const maxDepth = 200;
const maxPathBytes = 200;
const rfc3339 = /^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.\d+)?(?:Z|[+-]\d\d:\d\d)$/;

/** Explains why a value cannot be transferred exactly. Its message names the field, and never quotes a value. */
export class ValueError extends Error {
  constructor(
    path: Path,
    fault: string,
    /** The explanation of a schema or codec, which can quote a value. */
    readonly hint?: string,
  ) {
    const parts = path.map((key, i) => (typeof key === "number" ? `[${key}]` : `${i ? "." : ""}${String(key)}`));
    super(`${truncate(parts.join(""), maxPathBytes) || "the value"} ${fault}`);
  }
}

/** Describes an error for the caller who has the value. The text can quote it. */
export function explain(error: unknown): string {
  return error instanceof ValueError && error.hint ? `${error.message} (${error.hint})` : errorText(error);
}

/**
 * Throws a ValueError for a value without an exact JSON form. It reports whether the value is native, which means that
 * JSON.stringify and JSON.parse preserve it. An undefined property counts as absent.
 */
export function checkJson(value: unknown, path: Path = []): boolean {
  if (isNativeScalar(value)) return true;
  if (isList(value) || isRecord(value)) return checkMembers(value, path);
  if (typeof value === "string") throw new ValueError(path, "has a lone surrogate, which is not valid Unicode");
  if (typeof value === "number" && !Number.isFinite(value)) throw new ValueError(path, "is not a finite number");
  if (typeof value === "number" || typeof value === "bigint" || types.isUint8Array(value)) return false;
  if (!types.isDate(value)) {
    throw new ValueError(path, `has the type ${typeOf(value)}, which JSON lacks: convert it, or use another codec`);
  }
  const year = value.getUTCFullYear();
  if (!(year >= 1 && year <= 9999)) throw new ValueError(path, "is not a valid Date in the years 1 to 9999");
  return false;
}

function isNativeScalar(value: unknown): boolean {
  if (typeof value === "string") return value.isWellFormed();
  if (typeof value === "number") return Math.abs(value) <= Number.MAX_SAFE_INTEGER && !Object.is(value, -0);
  return typeof value === "boolean" || value === null;
}

// The walks of this module use for-in, for which V8 neither lists nor looks up the keys.
function checkMembers(container: unknown[] | Fields, path: Path): boolean {
  checkContainer(container, path);
  let isNative = typeof (container as Fields).toJSON !== "function";
  if (Array.isArray(container)) {
    for (let i = 0; i < container.length; i++) {
      if (!isNativeScalar(container[i]) && !checkMember(container[i], i, path)) isNative = false;
    }
    return isNative;
  }
  for (const key in container) {
    if (!hasOwn.call(container, key)) continue;
    const member = container[key];
    if (member === undefined) continue;
    if (!key.isWellFormed()) checkMember(key, key, path);
    if (!isNativeScalar(member) && !checkMember(member, key, path)) isNative = false;
  }
  return isNative;
}

function checkMember(member: unknown, key: PropertyKey, path: Path): boolean {
  path.push(key);
  const isNative = checkJson(member, path);
  path.pop();
  return isNative;
}

/** Like checkJson for the output of a JSON parser, of which only the scalars, the keys and the depth can be invalid. */
export function checkParsed(value: unknown): void {
  if (!hasOnlyValidParts(value, 0)) checkJson(value);
}

function hasOnlyValidParts(value: unknown, depth: number): boolean {
  if (typeof value === "string") return value.isWellFormed();
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value !== "object" || value === null) return true;
  if (depth >= maxDepth) return false;
  if (Array.isArray(value)) {
    for (const member of value) if (!hasOnlyValidParts(member, depth + 1)) return false;
    return true;
  }
  for (const key in value) {
    if (!key.isWellFormed() || !hasOnlyValidParts((value as Fields)[key], depth + 1)) return false;
  }
  return true;
}

/** Copies a parsed or native value. The result equals that of writing and parsing it, which takes much longer. */
export function copyJson(value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) {
    const copy = [...value];
    for (let i = 0; i < copy.length; i++) if (typeof copy[i] === "object") copy[i] = copyJson(copy[i]);
    return copy;
  }
  const copy: Fields = { ...value };
  for (const key in copy) {
    if (!hasOwn.call(copy, key)) continue;
    const member = copy[key];
    if (member === undefined) delete copy[key];
    else if (typeof member === "object") copy[key] = copyJson(member);
    else if (key === "rawJSON" && JSON.isRawJSON(value)) return JSON.parse(member as string);
  }
  return copy;
}

/** Refuses the parts of an array or object that a walk over its indexes or keys would miss or never finish. */
function checkContainer(container: object, path: Path): void {
  if (path.length >= maxDepth) throw new ValueError(path, `is circular, or nested more than ${maxDepth} levels deep`);
  if (Array.isArray(container) && Object.values(container).length > container.length) {
    throw new ValueError(path, "is an array with named properties: copy it with [...array]");
  }
  for (const key of Object.getOwnPropertySymbols(container)) {
    if (Object.prototype.propertyIsEnumerable.call(container, key)) throw new ValueError(path, "has a symbol as a key");
  }
}

/** Encodes a value that has passed checkJson. JSON.stringify is faster for a native one. */
export function writeJson(value: unknown): string {
  if (typeof value === "bigint") return String(value);
  // These two forms keep a receiver from reading the number as an integer.
  if (Object.is(value, -0)) return "-0.0";
  if (typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER) return value.toExponential();
  if (types.isUint8Array(value)) return `"${value.toBase64()}"`;
  if (isList(value)) return `[${value.map(writeJson).join(",")}]`;
  if (!isRecord(value)) return JSON.stringify(value);
  const fields = Object.entries(value).filter(([, member]) => member !== undefined);
  return `{${fields.map(([key, member]) => `${JSON.stringify(key)}:${writeJson(member)}`).join(",")}}`;
}

/**
 * Encodes a value that is read without a schema, so that `jsonCodec` decodes an equal one. Otherwise it throws
 * INVALID_ARGS, with `what` as the value's description.
 */
export function encodeExactly(what: string, value: unknown): Buffer {
  try {
    if (checkJson(value)) return Buffer.from(JSON.stringify(value));
    const data = Buffer.from(writeJson(value));
    checkPreserved(value, jsonCodec.decode(data), { agent: "JSON" });
    return data;
  } catch (error) {
    throw invalidArgs(`invalid ${what}: ${explain(error)}`);
  }
}

/** Describes how a value is compared with the output of a codec or schema. */
export interface Comparison {
  readonly agent: "codec" | "schema" | "JSON";
  /** Whether the value has passed checkJson or checkParsed. */
  readonly isChecked?: boolean;
  /** Whether the agent may drop fields. */
  readonly ignoresUnknown?: boolean;
  /** Receives the path of each field that a schema has added. */
  readonly added?: Path[];
}

/**
 * Throws a ValueError unless a codec or schema has preserved a value. A schema may also add fields, and restore a Date,
 * bytes or an integer from its JSON form.
 */
export function checkPreserved(before: unknown, after: unknown, how: Comparison, path: Path = []): void {
  if (Object.is(before, after)) return;
  if (isList(before) && isList(after) && before.length === after.length) {
    if (!how.isChecked) checkContainer(before, path);
    for (let i = 0; i < before.length; i++) {
      if (Object.is(before[i], after[i])) continue;
      path.push(i);
      checkPreserved(before[i], after[i], how, path);
      path.pop();
    }
  } else if (isRecord(before) && isObject(after)) {
    checkFieldsPreserved(before, after as Fields, how, path);
  } else if (!isEqual(before, after) && !(how.agent === "schema" && isRestored(before, after))) {
    throw new ValueError(path, describeChange(before, after, how.agent));
  }
}

function checkFieldsPreserved(before: Fields, after: Fields, how: Comparison, path: Path): void {
  if (!how.isChecked) checkContainer(before, path);
  const [keys, members] = [Object.keys(after), Object.values(after)];
  let inOrder = 0; // the leading fields of after that before has in the same order, which need no lookup
  for (const key in before) {
    if (!hasOwn.call(before, key)) continue;
    const member = before[key];
    if (member === undefined) continue;
    const isNext = keys[inOrder] === key;
    if (!isNext && !Object.hasOwn(after, key)) {
      if (how.ignoresUnknown) continue;
      throw new ValueError([...path, key], `is unknown to the ${how.agent}`);
    }
    const output = isNext ? members[inOrder++] : after[key];
    if (Object.is(member, output)) continue;
    path.push(key);
    checkPreserved(member, output, how, path);
    path.pop();
  }
  if (inOrder === keys.length || (how.agent === "schema" && !how.added)) return;
  for (const key of keys) {
    if (before[key] !== undefined || after[key] === undefined) continue;
    if (how.agent === "codec") throw new ValueError([...path, key], "would be added by the codec");
    how.added?.push([...path, key]);
  }
}

/** Returns the member of a value at a path, or undefined. */
export function memberAt(value: unknown, path: Path): unknown {
  return path.reduce((parent, key) => (parent as Record<PropertyKey, unknown> | undefined)?.[key], value);
}

/** Returns a copy of a value in which the member at a path is set. */
export function withMember(value: unknown, [key, ...rest]: Path, member: unknown): unknown {
  if (key === undefined) return member;
  const child = withMember(memberAt(value, [key]), rest, member);
  return Array.isArray(value) ? value.with(key as number, child) : { ...(value as Fields), [key]: child };
}

function isEqual(a: unknown, b: unknown): boolean {
  return types.isUint8Array(a) && types.isUint8Array(b) ? Buffer.compare(a, b) === 0 : isDeepStrictEqual(a, b);
}

/** Reports whether value is what a JSON value represents. A Date truncates a time to milliseconds. */
function isRestored(json: unknown, value: unknown): boolean {
  if (typeof json === "bigint" && Number.isSafeInteger(value)) return false; // JSON has lost the sender's type
  if (isInteger(json) && isInteger(value)) return typeof json !== typeof value && BigInt(json) === BigInt(value);
  if (typeof json !== "string") return false;
  if (types.isUint8Array(value)) return value.toBase64() === json;
  const localTime = rfc3339.exec(json)?.[1];
  if (!localTime || !types.isDate(value) || Date.parse(json) !== value.getTime()) return false;
  return new Date(`${localTime}Z`).toISOString().startsWith(localTime); // Date.parse turns February 30 into March
}

function describeChange(before: unknown, after: unknown, agent: string): string {
  const [from, to] = [typeOf(before), typeOf(after)];
  if (agent === "schema" && from === "string") {
    if (types.isDate(after)) return "is not an RFC 3339 timestamp, which a Date requires";
    if (types.isUint8Array(after)) return "is not the standard, padded Base64 form of the schema's bytes";
  }
  if (from === to) return `would be changed by the ${agent}`;
  return `would change from ${from} to ${to}: ${agent === "JSON" ? "convert it" : "declare a schema that preserves it"}`;
}

function isInteger(value: unknown): value is number | bigint {
  return typeof value === "bigint" || Number.isInteger(value);
}

// isList and isRecord exclude subclasses, but accept the values of another realm, such as that of a Jest test.
function isList(value: unknown): value is unknown[] {
  return Array.isArray(value) && Array.isArray(Object.getPrototypeOf(value));
}

function isRecord(value: unknown): value is Fields {
  if (!isObject(value)) return false;
  const prototype = Object.getPrototypeOf(value);
  if (prototype === Object.prototype || prototype === null) return true;
  return Object.getPrototypeOf(prototype) === null && Object.keys(prototype).length === 0;
}

function typeOf(value: unknown): string {
  if (value === null) return "null";
  return (typeof value === "object" && Object.getPrototypeOf(value)?.constructor?.name) || typeof value;
}
