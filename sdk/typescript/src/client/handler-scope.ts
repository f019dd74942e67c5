import { sharedStorage } from "../wire/shared.js";

/** @internal One run of a job's or stage's handler. */
export interface HandlerScope {
  readonly hasEnded: boolean;
  logFields(): Record<string, string | number>;
}

/** @internal Holds the run that has started the current callback. */
export const handlerScope = sharedStorage<HandlerScope>("handler");

/** @internal Returns the log attributes of the running job or stage, if there is one. */
export function runningHandlerFields(): Record<string, string | number> | undefined {
  const scope = handlerScope.getStore();
  // A connection or timer that a handler has created keeps that handler's scope.
  return scope && !scope.hasEnded ? scope.logFields() : undefined;
}
