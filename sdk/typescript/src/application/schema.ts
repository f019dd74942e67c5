import { types } from "node:util";
import { errorText } from "../wire/errors.js";
import { memberAt, ValueError } from "../wire/values.js";

/**
 * A synchronous validator that implements Standard Schema, such as one of Zod, Valibot or ArkType. It may add defaults,
 * and restore a Date, a Uint8Array or a bigint from its JSON form. A value is refused if the schema would drop or change
 * any other part of it, for example by stripping an unknown field or trimming a string.
 *
 * The receiver applies the defaults. Only a default that is a Date or differs between calls, such as a random id, is
 * sent, so that all attempts get the same value.
 */
export interface Schema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly validate: (value: unknown) => Validation<Output> | Promise<Validation<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validation<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/**
 * @internal Returns the output of a schema, or throws a ValueError for its first issue. original is the sender's value
 * if value is its JSON form.
 */
export function applySchema(schema: Schema, value: unknown, original?: unknown): unknown {
  let validation: ReturnType<Schema["~standard"]["validate"]>;
  try {
    validation = schema["~standard"].validate(value);
  } catch (error) {
    throw new ValueError([], "makes the schema throw an error", errorText(error));
  }
  if ("then" in validation) {
    validation.catch(() => {}); // Zod reports a thrown error as a rejected promise
    throw new ValueError([], "makes the schema throw an error or return a promise: move such checks to the handler");
  }
  if (!validation.issues) return validation.value;
  const issue: (Issue & { keys?: string[] }) | undefined = validation.issues[0];
  const path = Array.from(issue?.path ?? [], (part) => (typeof part === "object" ? part.key : part));
  // A strict object of Zod reports its unknown fields outside the path.
  if (Array.isArray(issue?.keys))
    throw new ValueError([...path, ...issue.keys.slice(0, 1)], "is unknown to the schema");
  throw new ValueError(
    path,
    memberAt(value, path) === undefined ? "is missing" : "violates the schema",
    issue && issue.message + describeJsonForm(memberAt(original, path)),
  );
}

/** Returns the end of a hint for a value whose JSON form has another type. */
function describeJsonForm(value: unknown): string {
  if (types.isDate(value)) return "; a Date is sent as a string, which z.coerce.date() restores";
  if (typeof value === "bigint") return "; a bigint is sent as a number, which z.coerce.bigint() restores";
  return types.isUint8Array(value) ? "; bytes are sent as a Base64 string, which the schema must transform" : "";
}
