// The error text of a failed delivery: a summary with the chain of causes, and the stack.

import { errorText, maxErrorBytes, RejectError, RetryAfterError, truncate } from "./errors.js";

const separator = "\n\n--- stack ---\n";
const maxStackBytes = 4 << 10;
const maxCauses = 8;

/** Returns the summary of a thrown value, followed by as much of its stack as the mesh stores. */
export function failureText(error: unknown): string {
  let text = errorText(error);
  try {
    const chain = chainOf(error);
    // The text of a RejectError or RetryAfterError is the handler's own choice.
    if (!(error instanceof RejectError || error instanceof RetryAfterError)) {
      for (const cause of chain.slice(1).map(errorText)) if (!text.includes(cause)) text += `: ${cause}`;
    }
    const room = Math.min(maxStackBytes, maxErrorBytes - Buffer.byteLength(text) - separator.length);
    if (error instanceof Error && room > 0) {
      // Each error gets an equal share, so that a long stack does not displace the root cause.
      const share = Math.floor(room / chain.length) - 1;
      text +=
        separator + chain.map((link, i) => truncate(`${i ? "caused by " : ""}${stackOf(link)}`, share)).join("\n");
    }
  } catch {
    // A getter of the thrown value has thrown. The text so far still describes the failure.
  }
  return truncate(text, maxErrorBytes);
}

/** Returns a failure text with a short summary and as much of the stack as the mesh stores. */
export function joinStack(summary: string, stack: string): string {
  return summary + separator + truncate(stack, maxStackBytes);
}

/** Returns the summary and the stack in a result of {@link failureText}. */
export function splitStack(text: string): { error: string; stack?: string } {
  const at = text.indexOf(separator);
  return at < 0 ? { error: text } : { error: text.slice(0, at), stack: text.slice(at + separator.length) };
}

/** Returns a thrown value, its causes, and the members of each AggregateError among them. */
function chainOf(error: unknown): unknown[] {
  const chain = new Set([error]);
  for (const link of chain) {
    if (!(link instanceof Error)) continue;
    for (const cause of [link.cause, ...(link instanceof AggregateError ? (link.errors as unknown[]) : [])]) {
      if (cause !== undefined && cause !== null && chain.size <= maxCauses) chain.add(cause);
    }
  }
  return [...chain];
}

function stackOf(value: unknown): string {
  if (!(value instanceof Error)) return errorText(value);
  const { code } = value as { code?: unknown };
  return (typeof code === "string" ? `[${code}] ` : "") + (value.stack ?? errorText(value));
}
