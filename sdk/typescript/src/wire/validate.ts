// Options are validated at run time too, because JavaScript callers have no type checker.

import { invalidArgs, quote } from "./errors.js";
import { checkName, type NameKind } from "./names.js";

/** Throws a coded error if the value of the named option is invalid. */
export type Rule = (value: unknown, option: string) => void;

/** One rule for each option of T. */
export type Rules<T> = { readonly [K in keyof T]-?: Rule };

/** Throws if options has an invalid value, or a key without a rule. Undefined values count as unset. */
export function checkOptions(operation: string, options: unknown, rules: Readonly<Record<string, Rule>>): void {
  if (typeof options !== "object" || options === null) {
    throw invalidArgs(`invalid options ${quote(options)} for ${operation}: pass an object`);
  }
  for (const [option, value] of Object.entries(options)) {
    if (value === undefined) continue;
    if (!Object.hasOwn(rules, option)) {
      throw invalidArgs(`${operation} has no option ${quote(option)}: use ${Object.keys(rules).join(", ")}`);
    }
    rules[option]?.(value, option);
  }
}

export function rule(want: string, isValid: (value: unknown) => boolean): Rule {
  return (value, option) => {
    if (!isValid(value)) throw invalidArgs(`invalid ${option} ${quote(value)}: must be ${want}`);
  };
}

export function integer(min: number, max: number): Rule {
  return rule(`an integer from ${min} to ${max}`, (v) => Number.isInteger(v) && Number(v) >= min && Number(v) <= max);
}

export function oneOf(...values: string[]): Rule {
  return rule(`one of ${values.join(", ")}`, (v) => values.includes(v as string));
}

export function name(kind: NameKind): Rule {
  return (value) => void checkName(kind, value);
}

export function withMethods(...methods: string[]): Rule {
  const has = (v: unknown, method: string) => typeof (v as Record<string, unknown> | null)?.[method] === "function";
  return rule(`an object with the methods ${methods.join(", ")}`, (v) => methods.every((method) => has(v, method)));
}

/** The longest delay that setTimeout supports, about 25 days. */
export const maxTimerMs = 2 ** 31 - 1;
export const yearMs = 365 * 24 * 3600_000;
export const maxScheduleMs = 3653 * 24 * 3600_000;

export const text = rule("a non-empty string", (v) => typeof v === "string" && v !== "");
export const flag = rule("true or false", (v) => typeof v === "boolean");
export const record = rule("a plain object", (v) => Object.prototype.toString.call(v) === "[object Object]");
export const signal = rule("an AbortSignal", (v) => v instanceof AbortSignal);
export const timeout = integer(1, maxTimerMs);
export const duration = integer(1, maxScheduleMs);
export const signalName = rule(
  "1 to 128 printable ASCII characters without spaces",
  (v) => typeof v === "string" && /^[!-~]{1,128}$/.test(v),
);
export const handler = rule("a function", (v) => typeof v === "function");
// Unix seconds or a duration make a Date before 1973, at which a message would be delivered or discarded at once.
export const date = rule(
  "a Date after 1973; the Date constructor takes Unix milliseconds, not seconds or a duration",
  (v) => v instanceof Date && +v >= 1e11,
);
