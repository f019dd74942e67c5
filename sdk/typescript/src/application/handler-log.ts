import { handlerScope, runningHandlerFields } from "../client/handler-scope.js";
import { defaultLogger, type Logger } from "../wire/logger.js";

/** A logger that adds the {@link logFields} of one attempt to each record. */
export type HandlerLogger = Record<keyof Logger, (message: string, fields?: Record<string, unknown>) => void>;

/**
 * Returns a new object with the `message_id`, `attempt`, `job` or `stage` and `execution`, and any `trace_id` of the
 * running job or stage. Elsewhere, the object is empty. The names of jobs and stages begin with the application's.
 *
 * ```ts
 * pino({ mixin: logFields });
 * winston.format((record) => Object.assign(record, logFields()))();
 * ```
 */
export function logFields(): Record<string, string | number> {
  return runningHandlerFields() ?? {};
}

/** @internal Returns the logger for the running handler. */
export function handlerLogger(log: Logger): HandlerLogger {
  const scope = handlerScope.getStore();
  const method = (level: keyof Logger) => (message: string, fields?: Record<string, unknown>) =>
    log[level](message, { ...scope?.logFields(), ...fields });
  // The default logger discards the level info, which suits only the SDK's own records.
  const info = method(log === defaultLogger ? "warn" : "info");
  return { debug: method("debug"), info, warn: method("warn"), error: method("error") };
}
