/** Receives the client's log entries. `console` implements it. Payloads are never logged. */
export interface Logger {
  debug(message: string, fields: Record<string, unknown>): void;
  info(message: string, fields: Record<string, unknown>): void;
  warn(message: string, fields: Record<string, unknown>): void;
  error(message: string, fields: Record<string, unknown>): void;
}

function write(message: string, fields: Record<string, unknown>): void {
  console.error(`waybill: ${message}`, JSON.stringify(fields));
}

export const defaultLogger: Logger = { debug() {}, info() {}, warn: write, error: write };
