import { setTimeout as sleep } from "node:timers/promises";
import type { Connection } from "./connection.js";
import {
  acknowledgmentOf,
  declined,
  type Handler,
  type Origin,
  ReceivedDelivery,
  resultOmitted,
  revoked,
  settlementOf,
  shuttingDown,
  timedOut,
} from "./delivery.js";
import { errorText, WaybillError } from "./errors.js";
import { splitStack } from "./failure.js";
import { FollowUps, maxAttachedBytes } from "./follow-ups.js";
import type { Settlement } from "./frames.js";
import { Running } from "./limiter.js";
import { Line } from "./line.js";
import { queuePrefix } from "./names.js";
import { Progress } from "./progress.js";
import { revalidateIntervalMs, type Revalidator } from "./revalidator.js";
import type { Scheduler } from "./scheduler.js";
import { endProcess, type Subscriber, type Tracing, withContext } from "./tracing.js";
import type { Attempt, Tracker } from "./tracker.js";
import { maxTimerMs } from "./validate.js";

const warningShare = 0.8; // of the timeout

/** The parts of a client that all of its consumers share. */
export interface Runtime {
  readonly connection: Connection;
  readonly tracker: Tracker;
  readonly revalidator: Revalidator;
  readonly scheduler: Scheduler;
  readonly tracing: Tracing;
  readonly drainTimeoutMs: number;
}

export interface ConsumerOptions {
  /** The queue, topic or function, for logs, errors and spans. */
  source: string;
  origin: Origin & Subscriber;
  /** If it is unset, only the router limits the concurrency. */
  concurrency: number | undefined;
  isFifo: boolean;
  /** Whether a returned string is a JSON value, as the output of a function is, rather than the result itself. */
  returnsJson?: boolean;
}

/** Runs a handler for the deliveries of one subscription, or for the jobs of one function. */
export class Consumer {
  isDraining = false;
  #isFifo: boolean;
  readonly #line: Line;
  readonly #running = new Running<Attempt>();

  constructor(
    private readonly runtime: Runtime,
    private readonly options: ConsumerOptions,
    private readonly handler: Handler,
  ) {
    this.#isFifo = options.isFifo;
    this.#line = new Line(options.concurrency ?? Infinity, runtime.tracker, runtime.scheduler, {
      admit: (attempt) => this.#admit(attempt),
      run: (attempt, now) => this.#run(attempt, now),
      decline: (attempt) => this.#requeue(attempt),
    });
  }

  receive(attempt: Attempt): void {
    const { execution, isFifo } = attempt.wire;
    // The queues of different executions can differ, so one FIFO delivery makes such a subscription count as FIFO.
    this.#isFifo = (execution ? this.#isFifo : this.options.isFifo) || isFifo;
    attempt.term = this.runtime.connection.lease.term;
    this.#submit(attempt);
  }

  /**
   * Requeues the deliveries that have not started, and waits for the running handlers.
   *
   * @throws TIMEOUT if a handler ignores its aborted signal.
   */
  async drain(signal: AbortSignal | undefined): Promise<void> {
    this.isDraining = true;
    this.#line.close();
    const running = this.#running;
    const abort = (attempt: Attempt) => attempt.abort("shutdown", shuttingDown.text);
    if (await running.drain(this.runtime.drainTimeoutMs, signal, abort)) return;
    for (const attempt of running) {
      clearTimeout(attempt.timer);
      if (!this.#isFifo) this.#requeue(attempt); // a requeued FIFO message could run twice concurrently
    }
    const result = this.#isFifo
      ? "their FIFO message groups are blocked until they end or the client closes"
      : "their messages were requeued";
    throw new WaybillError(
      "TIMEOUT",
      `${running.size} handlers of ${this.options.source} are still running after their signal was aborted; ${result}`,
    );
  }

  #submit(attempt: Attempt): void {
    if (this.isDraining) return this.#requeue(attempt);
    this.#line.submit(attempt);
  }

  #requeue(attempt: Attempt): void {
    const { connection, tracker } = this.runtime;
    // An unconfirmed delivery may have been reassigned under the same token, and an outcome would affect that worker.
    if (attempt.isRevoked || !connection.lease.covers(attempt.term)) tracker.drop(attempt);
    else tracker.settle(attempt, attempt.isRunning ? shuttingDown : declined);
  }

  #admit(attempt: Attempt): boolean {
    const { connection, tracker, revalidator } = this.runtime;
    if (this.isDraining) {
      this.#requeue(attempt);
    } else if (attempt.reason) {
      tracker.settle(attempt, revoked); // an operator has cancelled the message
    } else if (!connection.lease.covers(attempt.term)) {
      revalidator.defer(attempt, () => this.#submit(attempt));
    } else {
      return true;
    }
    return false;
  }

  #run(attempt: Attempt, now: number): void {
    const { handler, options, runtime } = this;
    const { execution } = attempt.wire;
    const source = execution ? `${queuePrefix}${execution}/${options.origin.route}` : options.source;
    const { ctx, span } = runtime.tracing.startProcess(source, options.origin, attempt.wire);
    const emitted = this.#newFollowUps(attempt);
    let progress: Progress | undefined;
    const report = (json: string) => (progress ??= new Progress(runtime.connection, attempt)).report(json);
    const delivery = new ReceivedDelivery(options.origin, attempt.wire, attempt, emitted, report);
    attempt.start(now);
    this.#running.add(attempt);
    attempt.checkAt = now + revalidateIntervalMs;
    this.#watch(attempt, now, false);
    const finish = (settlement: Settlement) => {
      const endedAt = performance.now();
      if (!attempt.isOverdue) this.#line.finish(attempt, endedAt);
      clearTimeout(attempt.timer);
      attempt.isRunning = false;
      const isLate = endedAt >= attempt.deadline && settlement !== revoked;
      if (attempt.isRevoked) runtime.tracker.discard(attempt);
      else runtime.tracker.settle(attempt, isLate ? timedOut : settlement);
      endProcess(span, settlement);
      this.#running.finish(attempt);
    };
    let result: unknown;
    try {
      const run = () => withContext(ctx, () => handler(delivery));
      result = emitted ? emitted.run(run) : run();
    } catch (error) {
      result = Promise.reject(error);
    }
    // The consumer owns this promise: drain waits until finish has been called.
    Promise.resolve(result).then(
      (output) => finish(this.#acknowledge(attempt, output, emitted?.end())),
      async (error: unknown) => {
        emitted?.end();
        let settlement = settlementOf(error, attempt);
        if (settlement.outcome === "snoozed" && !attempt.wire.canSnooze) {
          settlement = await this.#snoozeLocally(attempt, settlement);
        }
        finish(settlement);
        this.#logFailure(attempt, settlement, error);
      },
    );
  }

  #acknowledge(attempt: Attempt, output: unknown, followUps = ""): Settlement {
    const { log, maxPayload } = this.runtime.connection;
    const room = maxAttachedBytes(maxPayload) - followUps.length;
    let settlement = resultOmitted;
    try {
      settlement = acknowledgmentOf(output, attempt.wire.keepsResult === true, room, this.options.returnsJson === true);
    } catch (error) {
      // The handler has succeeded, so it must not run again.
      log.warn("failed to encode the result; not keeping it", { ...this.#logFields(attempt), error: errorText(error) });
    }
    return followUps ? { ...settlement, followUps } : settlement;
  }

  /** Replaces a snooze that the mesh would count as an incomplete delivery, and finally dead-letter. */
  async #snoozeLocally(attempt: Attempt, { text, retryAfterMs = 0 }: Settlement): Promise<Settlement> {
    this.runtime.connection.log.warn(
      "the mesh cannot snooze until its upgrade is finalized; keeping the message in this worker, and then requeuing it",
      this.#logFields(attempt),
    );
    const delayMs = Math.max(Math.min(retryAfterMs, (attempt.deadline - performance.now()) / 2, maxTimerMs), 0);
    await sleep(delayMs, undefined, { signal: attempt.signal }).catch(() => {}); // an abort only ends the wait
    return { outcome: "cancelled", text };
  }

  #newFollowUps({ wire }: Attempt): FollowUps | undefined {
    const { route, execution = wire.execution } = this.options.origin;
    const { maxPayload } = this.runtime.connection;
    return route && execution ? new FollowUps(execution, wire.token, maxPayload, wire.payloadLimit) : undefined;
  }

  /** Logs a warning when a handler has used most of its timeout, and aborts the handler when the timeout expires. */
  #watch(attempt: Attempt, now: number, hasWarned: boolean): void {
    if (attempt.deadline === Infinity) return;
    const { timeoutMs } = attempt.wire;
    const dueAt = hasWarned ? attempt.deadline : attempt.deadline - (1 - warningShare) * timeoutMs;
    const onTimer = () => {
      const later = performance.now();
      if (later < dueAt) return this.#watch(attempt, later, hasWarned);
      if (!hasWarned) {
        const fields = { ...this.#logFields(attempt), timeout_ms: timeoutMs };
        this.runtime.connection.log.warn(
          "handler has used 80% of its timeout; raise timeoutMs if it needs longer",
          fields,
        );
        return this.#watch(attempt, later, true);
      }
      attempt.isOverdue = true;
      attempt.abort("timeout", `delivery timed out after ${timeoutMs} ms (set by timeoutMs)`);
      this.#line.finish(attempt, later);
    };
    attempt.timer = setTimeout(onTimer, Math.min(Math.max(Math.ceil(dueAt - now), 1), maxTimerMs));
  }

  #logFailure(attempt: Attempt, { outcome, text }: Settlement, error: unknown): void {
    const { log } = this.runtime.connection;
    const fields = { ...this.#logFields(attempt), outcome };
    if (outcome === "failed") log.warn("handler failed", { ...fields, ...splitStack(text) });
    // The cause of a rejection can quote the payload, as that of Delivery.json does.
    else if (outcome === "rejected") log.warn("handler failed", { ...fields, error: splitStack(text).error });
    else log.debug("delivery not acknowledged", { ...fields, error });
  }

  #logFields({ wire }: Attempt) {
    return { queue: this.options.source, message_id: wire.id, attempt: wire.attempt };
  }
}
