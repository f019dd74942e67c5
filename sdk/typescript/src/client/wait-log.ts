import type { Logger } from "../wire/logger.js";
import { runningHandlerFields } from "./handler-scope.js";

/** @internal Logs why one wait for a message or an execution does not end. */
export class WaitLog {
  #reported: readonly string[] = [];
  #isFirst = true;

  constructor(
    private readonly log: Logger,
    private readonly kind: "message" | "execution",
    private readonly id: string,
  ) {}

  /** Logs the reasons that are new. Call it after each status request that has not ended the wait. */
  report(reasons: readonly string[]): void {
    const { log, kind, id } = this;
    const handler = this.#isFirst && runningHandlerFields();
    if (handler) {
      log.warn(
        "a handler is waiting for a result and keeps its slot, which can deadlock the workers; use a stage with a join (after) instead",
        { ...handler, awaited: id },
      );
    }
    for (const reason of reasons.filter((reason) => !this.#reported.includes(reason))) {
      log.warn(`the ${kind} cannot finish yet`, { [kind === "message" ? "handle" : kind]: id, reason });
    }
    this.#isFirst = false;
    this.#reported = reasons;
  }
}
