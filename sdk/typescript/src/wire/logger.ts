/** Receives the client's log entries. `console` implements it. Payloads are never logged. */
export interface Logger {
  debug(message: string, fields: Record<string, unknown>): void;
  info(message: string, fields: Record<string, unknown>): void;
  warn(message: string, fields: Record<string, unknown>): void;
  error(message: string, fields: Record<string, unknown>): void;
}

/** Returns a record as one line. It escapes control characters, with which a payload could forge lines or drive a terminal. */
export function logLine(message: string, fields: object): string {
  const json = JSON.stringify(fields, (name, value: unknown) => {
    if (name === "err" && value instanceof Error) return undefined; // the fields error and stack have its text
    return typeof value === "bigint" ? String(value) : value;
  });
  const escaped = (char: string) => `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return `waybill: ${message} ${json}`.replace(/[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_Control}]/gu, escaped);
}

function write(message: string, fields: Record<string, unknown>): void {
  console.error(logLine(message, fields));
}

export const defaultLogger: Logger = { debug() {}, info() {}, warn: write, error: write };
