// The rules in this module are those of the Go package pkg/scope.

import { quote, WaybillError } from "./errors.js";

export const queuePrefix = "/queue/";
export const topicPrefix = "/topic/";

interface Grammar {
  label: string;
  maxLength: number;
  invalid: RegExp; // matches a disallowed character
  alphabet: string;
  allowsReservedSuffix?: true;
  allowsDoubleColon?: true;
}

const token = { maxLength: 64, invalid: /[^\w-]/u, alphabet: "_ and -", allowsReservedSuffix: true } as const;
const dotted = { maxLength: 200, invalid: /[^\w.-]/u, alphabet: "_, - and dots between tokens" };
const withColons = { maxLength: 200, invalid: /[^\w.:-]/u, alphabet: "_, -, : and dots between tokens" };

const grammars = {
  application: { label: "application name", ...token },
  execution: { label: "execution id", ...token },
  namespace: { label: "namespace", ...token },
  route: { label: "route", ...dotted },
  queue: { label: "queue name", ...dotted },
  topic: { label: "topic", ...withColons },
  observer: { label: "observer id", ...withColons },
  group: { label: "group", ...withColons },
  subscription: { label: "subscription name", ...withColons, allowsReservedSuffix: true },
  function: { label: "function id", ...withColons, allowsReservedSuffix: true, allowsDoubleColon: true },
} satisfies Record<string, Grammar>;

export type NameKind = keyof typeof grammars;

/** Returns name, or throws INVALID_NAME if it is not a valid name of its kind. */
export function checkName(kind: NameKind, name: unknown): string {
  const fault = typeof name === "string" ? findFault(kind, name) : "is not a string";
  if (fault) throw new WaybillError("INVALID_NAME", `${grammars[kind].label} ${quote(name)} ${fault}`);
  return name as string;
}

function findFault(kind: NameKind, name: string): string | undefined {
  const grammar: Grammar = grammars[kind];
  const invalid = grammar.invalid.exec(name);
  if (invalid)
    return `has ${quote(invalid[0])} at byte ${invalid.index}: use only letters, digits, ${grammar.alphabet}`;
  if (name === "") return "is empty";
  if (name.length > grammar.maxLength) return `is ${name.length} bytes long, more than ${grammar.maxLength}`;
  if (/^\.|\.\.|\.$/.test(name)) return "has an empty token: dots must separate non-empty tokens";
  if (!grammar.allowsDoubleColon && name.includes("::")) return "contains ::, which is allowed only in function ids";
  if (!grammar.allowsReservedSuffix && /([.-]dlq|\.retry\.\d+)$/.test(name)) {
    return "ends in .dlq, -dlq or .retry.<number>, which are reserved for dead-letter and retry queues";
  }
  if (kind === "topic" && /(^|\.)observer:/.test(name)) {
    return "has a token that begins with observer:, which is reserved for observer queues";
  }
  return undefined;
}

export function hasPrefix(name: unknown, prefix: string): boolean {
  return typeof name === "string" && name.startsWith(prefix);
}

/** Returns the route that `<route>`, `/queue/<route>` or `/queue/<execution>/<route>` names. */
export function parseRoute(execution: string, name: string): string {
  checkName("execution", execution);
  if (!hasPrefix(name, queuePrefix)) return checkName("route", name);
  const rest = name.slice(queuePrefix.length);
  const slash = rest.indexOf("/");
  if (slash >= 0 && rest.slice(0, slash) !== execution) {
    throw new WaybillError(
      "INVALID_NAME",
      `queue ${quote(name)} belongs to execution ${quote(rest.slice(0, slash))}: execution ${quote(execution)} can ` +
        `use only its own routes, or topics (${topicPrefix}…) to reach other executions`,
    );
  }
  return checkName("route", rest.slice(slash + 1));
}

/** Returns the route that `<route>` or `/queue/<route>` names. */
export function parseBareRoute(name: string): string {
  return checkName("route", hasPrefix(name, queuePrefix) ? name.slice(queuePrefix.length) : name);
}

/** Returns the topic that `<topic>` or `/topic/<topic>` names. */
export function parseTopic(name: string): string {
  return checkName("topic", hasPrefix(name, topicPrefix) ? name.slice(topicPrefix.length) : name);
}
