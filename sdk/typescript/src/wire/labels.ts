// The labels of runs and messages, and their form in the header Waybill-Labels.

import { invalidArgs, quote, WaybillError } from "./errors.js";
import { record } from "./validate.js";

/**
 * Names and values by which runs and dead letters can be found: at most 8, of 256 bytes in total. A name has 1 to 63
 * letters, digits, `_`, `-` or `.`. A value is not empty, and has no control characters.
 */
export type Labels = Readonly<Record<string, string>>;

export const labelsHeader = "Waybill-Labels";

const maxLabels = 8;
const maxLabelBytes = 256;

export function labelsRule(labels: unknown, option: string): void {
  record(labels, option);
  const entries = Object.entries(labels as object);
  let size = 0;
  for (const [name, value] of entries) {
    if (!/^[\w.-]{1,63}$/.test(name)) {
      throw invalidArgs(`invalid label name ${quote(name)}: use 1 to 63 letters, digits, _, - or .`);
    }
    if (typeof value !== "string" || !/^[^\p{Cc}\p{Cs}]+$/u.test(value)) {
      const remedy = "use a string that is not empty and has no control characters";
      throw invalidArgs(`invalid value ${quote(value)} of the label ${name}: ${remedy}`);
    }
    size += name.length + Buffer.byteLength(value);
  }
  if (entries.length <= maxLabels && size <= maxLabelBytes) return;
  const fault = `${entries.length} labels of ${size} bytes exceed the limit of ${maxLabels} labels and ${maxLabelBytes} bytes`;
  throw new WaybillError("LIMIT_EXCEEDED", `${fault}: keep other data in the payload`);
}

/** Returns the value of the header, which is empty for no labels. */
export function encodeLabels(labels: Labels): string {
  return new URLSearchParams(labels).toString();
}

/** Returns the labels in the value of the header, with a prefix before each name. */
export function decodeLabels(text: string | undefined, prefix = ""): Record<string, string> {
  return text ? Object.fromEntries([...new URLSearchParams(text)].map(([name, value]) => [prefix + name, value])) : {};
}
