// Validates the queue options by their definitions, and converts them to the wire form.

import { invalidArgs } from "../wire/errors.js";
import { choice, parse, rate } from "../wire/text.js";
import * as is from "../wire/validate.js";
import { type Definition, definitions, type QueueKind, type QueueOptions } from "./queue-options.js";

const entries = Object.entries(definitions) as [keyof QueueOptions, Definition][];

/** @internal The rules for the options of any kind of queue. */
export const queueRules = queueRulesOf() as is.Rules<QueueOptions>;

/** @internal Returns the rules for the options that a kind of queue accepts, or for all of them without a kind. */
export function queueRulesOf(kind?: QueueKind): Readonly<Record<string, is.Rule>> {
  const accepted = entries.filter(([, { queues }]) => !kind || queues.includes(kind));
  return Object.fromEntries(accepted.map(([name, definition]) => [name, ruleOf(definition, kind)]));
}

function ruleOf(definition: Definition, kind: QueueKind | undefined): is.Rule {
  const { form, min = 0 } = definition;
  const max = (kind === "observer" ? definition.observerMax : undefined) ?? definition.max ?? 0;
  switch (form) {
    case "boolean":
      return is.flag;
    case "integer":
    case "duration":
    case "size":
      return is.integer(min, max);
    case "retention":
      return (value, option) => value === Infinity || is.integer(min, max)(value, option);
    case "field":
      return is.rule(
        `a string of ${min} to ${max} bytes without surrounding space`,
        (v) =>
          typeof v === "string" &&
          v !== "" &&
          Buffer.byteLength(v) <= max &&
          !/^\p{White_Space}|\p{White_Space}$/u.test(v),
      );
    case "choice":
    case "rate":
      return (value, option) => wireValue(definition, value, option);
  }
}

function wireValue({ form, choices = [] }: Definition, value: unknown, option: string): unknown {
  if (form === "retention") return value === Infinity ? "forever" : `${value}ms`;
  if (form === "choice") return parse(choice(...choices), value, option);
  return form === "rate" ? parse(rate, value, option) : value;
}

/** @internal Returns the wire form of validated queue options. Unset options in reset have the value null. */
export function encodeQueueOptions(o: QueueOptions, reset: readonly string[] = []) {
  const fields: Record<string, unknown> = {};
  for (const [name, definition] of entries) {
    if (o[name] !== undefined) fields[definition.wireName] = wireValue(definition, o[name], name);
    else if (reset.includes(name)) fields[definition.wireName] = null;
  }
  if (o.serial !== undefined || o.groupField !== undefined) fields.type ??= "fifo";
  if (o.serial !== undefined && fields.type !== "fifo")
    throw invalidArgs(`type is ${fields.type}, but serial requests FIFO order: remove one of them`);
  return { ...fields, type: fields.type as string | undefined };
}
