// Parses the text forms of values, which all SDKs share. See docs/reference/value-formats.md.

import { errorText, invalidArgs, quote } from "./errors.js";

/** Returns the value of a text, or throws an Error with the cause. {@link parse} adds the option and the code. */
export type Parser<T> = (text: string) => T;

/** Parses the value of the named option, flag or variable. It throws INVALID_ARGS. */
export function parse<T>(parser: Parser<T>, value: unknown, option: string): T {
  try {
    if (typeof value !== "string") throw new Error("must be a string");
    return parser(value.trim());
  } catch (error) {
    throw invalidArgs(`invalid ${option} ${quote(value)}: ${errorText(error)}`);
  }
}

export function choice<T extends string>(...values: T[]): Parser<T> {
  return (text) => values.find((value) => value === text.toLowerCase()) ?? refuse(`use one of ${values.join(", ")}`);
}

export function boolean(text: string): boolean {
  if (/^(true|t|1|yes|on)$/i.test(text)) return true;
  return /^(false|f|0|no|off)$/i.test(text) ? false : refuse("use true or false");
}

export function integer(text: string): number {
  if (/^[+-]?0[xob]/i.test(text)) refuse("use a decimal number");
  const digits = withoutSeparators(text);
  if (!/^[+-]?\d+$/.test(digits)) refuse("use a whole number");
  return Number.isSafeInteger(Number(digits)) ? Number(digits) : refuse("the number is too large");
}

const [secondMs, minuteMs, hourMs, dayMs] = [1000, 60_000, 3600_000, 86_400_000];
const maxDurationMs = 2 ** 63 / 1e6;
const durationUnits: readonly (readonly [RegExp, number])[] = [
  [/^ns$/i, 1e-6],
  [/^[uµμ]s$/i, 1e-3],
  [/^ms$/i, 1],
  [/^(s|secs?|seconds?)$/i, secondMs],
  [/^(m|mins?|minutes?)$/i, minuteMs],
  [/^(h|hrs?|hours?)$/i, hourMs],
  [/^(d|days?)$/i, dayMs],
  [/^(w|weeks?)$/i, 7 * dayMs],
];
const durationForm = "use numbers with a unit, such as 500ms, 30s, 5m, 1h30m or 7d";

/** Returns milliseconds. */
export function duration(text: string): number {
  if (text === "0") return 0;
  if (text.startsWith("-")) refuse("a duration cannot be negative");
  if (text.includes(",")) refuse("a comma is ambiguous: write 1.5h or 1500ms");
  let [ms, rest] = [0, text.replace(/^\+/, "")];
  do {
    const [term = "", amount, unit = ""] = /^(\d+(?:\.\d*)?|\.\d+)\s*(\p{L}+)\s*/u.exec(rest) ?? refuse(durationForm);
    ms += Number(amount) * millisecondsOf(unit);
    rest = rest.slice(term.length);
  } while (rest);
  return ms < maxDurationMs ? ms : refuse("the duration is too long");
}

function millisecondsOf(unit: string): number {
  if (unit === "M" || /^(mo|months?)$/i.test(unit)) refuse("a month has no fixed length: use m for minutes, or 30d");
  if (/^(y|yrs?|years?)$/i.test(unit)) refuse("a year has no fixed length: use 365d");
  return durationUnits.find(([names]) => names.test(unit))?.[1] ?? refuse(durationForm);
}

/** Returns bytes. */
export function size(text: string): number {
  const form = "use a number of bytes, or one with the unit KiB, MiB, GiB or TiB";
  if (text.startsWith("-")) refuse("a size cannot be negative");
  const [, digits = "", unit = ""] = /^\+?([\d,_.]+)\s*([a-z]*)$/.exec(text.toLowerCase()) ?? refuse(form);
  if (/^[kmgtpe]b?$/.test(unit))
    refuse("the unit is ambiguous, as it can count in 1000s or 1024s: use KiB, MiB or GiB");
  if (/^(b|bytes?)?$/.test(unit)) return integer(digits);
  const amount = Number(withoutSeparators(digits));
  if (!/^[kmgtpe]ib?$/.test(unit) || Number.isNaN(amount)) refuse(form);
  const bytes = Math.floor(amount * 1024 ** (1 + "kmgtpe".indexOf(unit.charAt(0))));
  return Number.isSafeInteger(bytes) ? bytes : refuse("the size is too large");
}

/** Returns the wire form of a rate limit, in which the period is a whole number of s, m or h. */
export function rate(text: string): string {
  if (text.toLowerCase() === "none") return "none";
  const [, countText = "", periodText = "", burstText] =
    /^([^/]*?)\s*\/\s*(\S.*?)(?:\s*,\s*burst\s*=\s*(.*))?$/i.exec(text) ??
    refuse('use a count and a period, such as 10/s, 100/1m or 1000/24h,burst=30, or "none"');
  const count = integerWithin(countText, 1, 1_000_000, "the count must be a whole number from 1 to 1000000");
  const periodMs = duration(/^\p{L}/u.test(periodText) ? `1${periodText}` : periodText);
  if (periodMs < secondMs || periodMs > dayMs || periodMs % secondMs !== 0) {
    refuse("the period must be a whole number of seconds, from 1s to 24h");
  }
  const burstRange = "the burst must be a whole number from 2 to half the count";
  const burst = burstText === undefined ? "" : `,burst=${integerWithin(burstText, 2, count / 2, burstRange)}`;
  if (/^[1-9]\d*\/[1-9]\d*[smh](,burst=[1-9]\d*)?$/.test(text)) return text; // stored options are compared as text
  const [unitMs, unit] =
    periodMs % hourMs === 0 ? [hourMs, "h"] : periodMs % minuteMs === 0 ? [minuteMs, "m"] : [secondMs, "s"];
  return `${count}/${periodMs / unitMs}${unit}${burst}`;
}

function integerWithin(text: string, min: number, max: number, fault: string): number {
  const value = /^\+?[\d,_]+$/.test(text) ? integer(text) : NaN;
  return value >= min && value <= max ? value : refuse(fault);
}

/** Removes the separators of 1,000 and 1_000. It refuses any other comma, which may be a decimal point. */
function withoutSeparators(text: string): string {
  if (/^[+-]?[1-9]\d{0,2}(,\d{3})+(\.\d+)?$/.test(text)) return text.replaceAll(",", "");
  if (text.includes(",")) refuse("a comma may only separate thousands, as in 1,000");
  return text.replace(/(?<=\d)_(?=\d)/g, "");
}

function refuse(cause: string): never {
  throw new Error(cause);
}

/**
 * Returns an environment variable, or undefined if it is empty. It throws INVALID_ARGS for an invisible character, which
 * would select another file or user. The error does not quote the value, which may be a secret.
 */
export function variable(name: string, env: Readonly<Record<string, string | undefined>> = process.env) {
  const [character] = /[\p{Cc}\uFEFF]/u.exec(env[name] ?? "") ?? [];
  if (!character) return env[name] || undefined;
  const code = `U+${character.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0")}`;
  const fault =
    character === "\r"
      ? `a carriage return (\\r, ${code}): save the file that sets it with LF instead of CRLF line endings`
      : `the invisible character ${code}: remove it`;
  throw invalidArgs(`invalid environment variable ${name}: it contains ${fault}`);
}
