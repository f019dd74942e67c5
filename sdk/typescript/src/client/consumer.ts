import type { Connection } from "../wire/connection.js";
import { WaybillError } from "../wire/errors.js";
import { joinStack, splitStack } from "../wire/failure.js";
import type { Settlement, Timing } from "../wire/frames.js";
import { queuePrefix } from "../wire/names.js";
import { endProcess, type Subscriber, type Tracing, withContext } from "../wire/tracing.js";
import { maxTimerMs } from "../wire/validate.js";
import { Capacity } from "./capacity.js";
import { logDeadLetter } from "./dead-letter-log.js";
import { declined, type Origin, revoked, shuttingDown, timedOut } from "./delivery.js";
import { type Control, type Invocation, invoke, type Target } from "./invoke.js";
import type { PublishLate } from "./late-emits.js";
import { Running } from "./limiter.js";
import { Line, type LineOwner } from "./line.js";
import { type LoopMonitor, maxWaitMs } from "./loop-monitor.js";
import { Progress } from "./progress.js";
import { type Revalidator, revalidateIntervalMs } from "./revalidator.js";
import type { Scheduler } from "./scheduler.js";
import type { Attempt, Tracker } from "./tracker.js";

const warningShare = 0.8; // of the timeout
const handBackLogIntervalMs = 60_000;

/** Runs all handlers of a client in place of its consumers. */
export interface Executor {
  /** Whether the handlers run in other processes, where they cannot block the client's event loop. */
  readonly isIsolated: boolean;
  /** Returns the limits on the handler of a source, the most specific first. It is called once for each source. */
  limitsOf(source: string): readonly Capacity[];
  /**
   * Runs a handler. The promise is never rejected. suspendTimeout stops the timeout while no handler is running, and
   * its result starts the timeout anew. The settlement `declined` returns the delivery to its place in the line.
   */
  run(invocation: Invocation, control: Control, suspendTimeout: () => () => void): Promise<Settlement>;
}

/** The parts of a client that all of its consumers share. */
export interface Runtime {
  readonly connection: Connection;
  readonly tracker: Tracker;
  readonly revalidator: Revalidator;
  readonly scheduler: Scheduler;
  /** It is unset if handlers cannot block the event loop. */
  readonly loop: LoopMonitor | undefined;
  readonly tracing: Tracing;
  readonly drainTimeoutMs: number;
  readonly publishLate: PublishLate;
  readonly shared?: { readonly executor: Executor; readonly line: Line } | undefined;
}

export interface ConsumerOptions {
  /** The queue, topic or function, for logs, errors and spans. */
  source: string;
  origin: Origin & Subscriber;
  /** If it is unset, the mesh's default applies. */
  concurrency: number | undefined;
  isFifo: boolean;
}

/** Runs a handler for the deliveries of one subscription, or for the jobs of one function. */
export class Consumer {
  #isDraining = false;
  #isFifo: boolean;
  #handBackLoggedAt = -Infinity;
  readonly #line: Line;
  readonly #owner: LineOwner;
  readonly #running = new Running<Attempt>();

  constructor(
    private readonly runtime: Runtime,
    private readonly options: ConsumerOptions,
    private readonly target: Target,
  ) {
    this.#isFifo = options.isFifo;
    const { shared, tracker, scheduler } = runtime;
    this.#line = shared?.line ?? new Line(tracker, scheduler);
    this.#owner = {
      limits: shared?.executor.limitsOf(options.source) ?? [new Capacity(options.concurrency ?? Infinity)],
      admit: (attempt) => this.#admit(attempt),
      reportStart: (attempt) => this.#reportStart(attempt),
      run: (attempt, now) => this.#run(attempt, now),
      decline: (attempt) => this.#requeue(attempt),
    };
    this.#line.add(this.#owner);
  }

  get isDraining(): boolean {
    return this.#isDraining;
  }

  receive(attempt: Attempt): void {
    const { execution, isFifo, concurrency } = attempt.wire;
    if (concurrency && this.options.concurrency === undefined) this.#owner.limits[0]?.setAvailable(concurrency);
    // The queues of different executions can differ, so one FIFO delivery makes such a subscription count as FIFO.
    this.#isFifo = (execution ? this.#isFifo : this.options.isFifo) || isFifo;
    attempt.consumer = this.options;
    attempt.term = this.runtime.connection.lease.term;
    attempt.arrivedAt = performance.now();
    this.#submit(attempt, attempt.arrivedAt);
  }

  /** Requeues the deliveries that have not started, and all that arrive later. */
  beginDrain(): void {
    this.#isDraining = true;
    this.#line.remove(this.#owner);
  }

  /**
   * Requeues the deliveries that have not started, and waits for the running handlers.
   *
   * @throws TIMEOUT if a handler ignores its aborted signal.
   */
  async drain(signal: AbortSignal | undefined): Promise<void> {
    this.beginDrain();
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

  #submit(attempt: Attempt, now: number): void {
    if (this.isDraining) this.#requeue(attempt);
    else this.#line.submit(attempt, this.#owner, now);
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
      revalidator.defer(attempt, () => this.#submit(attempt, performance.now()));
    } else {
      return true;
    }
    return false;
  }

  #reportStart({ shard, wire }: Attempt): Promise<boolean> {
    const { connection, tracker } = this.runtime;
    tracker.signal(shard, wire.token, "started");
    tracker.flush();
    return connection.flush();
  }

  #run(attempt: Attempt, now: number): void {
    const { connection, loop, shared, tracing } = this.runtime;
    const { origin, source } = this.options;
    const { wire } = attempt;
    const name = wire.execution ? `${queuePrefix}${wire.execution}/${origin.route}` : source;
    const { ctx, span } = tracing.startProcess(name, origin, wire);
    let progress: Progress | undefined;
    const reportProgress = (json: string) => {
      progress ??= new Progress(connection, attempt);
      progress.report(json);
    };
    const reportStack = (stack: string) => {
      attempt.timeoutText = joinStack(timeoutSummary(attempt), stack);
    };
    const control = { abort: attempt, reportProgress, reportStack };
    attempt.context = ctx;
    const invocation = {
      source,
      origin,
      wire,
      maxPayload: connection.maxPayload,
      startBy: attempt.arrivedAt + maxWaitMs,
    };
    this.#running.add(attempt);
    attempt.isRunning = true;
    attempt.startedAt = now;
    attempt.checkAt = now + revalidateIntervalMs;
    this.#startTimeout(attempt, control, now);
    loop?.beginHandler(now);
    const ended = withContext(ctx, () =>
      shared
        ? shared.executor.run(invocation, control, () => this.#suspendTimeout(attempt, control))
        : invoke(this.target, invocation, control, connection.log, this.runtime.publishLate),
    );
    const finish = (settlement: Settlement) => {
      if (settlement === declined) return this.#putBack(attempt); // its span is never ended, so it is not exported
      this.#settle(attempt, settlement);
      endProcess(span, settlement);
      this.#running.finish(attempt);
      if (settlement.outcome !== "acknowledged") this.#logFailure(attempt, settlement);
    };
    // The consumer owns this promise: drain waits until the attempt has finished.
    void ended.then(finish);
  }

  #putBack(attempt: Attempt): void {
    clearTimeout(attempt.timer);
    attempt.timer = undefined;
    attempt.deadline = Infinity;
    attempt.isRunning = false;
    this.#running.finish(attempt);
    this.#line.putBack(attempt, this.#owner, performance.now());
  }

  /** Frees the slot of a handler that has ended, and sends its outcome. */
  #settle(attempt: Attempt, settlement: Settlement): void {
    const { loop, tracker } = this.runtime;
    const now = performance.now();
    const isLate = now >= attempt.deadline;
    loop?.endHandler(now);
    clearTimeout(attempt.timer);
    attempt.isRunning = false;
    if (isLate) this.#signalOverdue(attempt);
    this.#line.finish(attempt, this.#owner, now);
    if (isLate && settlement.outcome !== "revoked") settlement = { ...timedOut, text: attempt.timeoutText };
    // Without timings, the router stops prefetching for a worker that might be unable to decline in time.
    const isTimed = !loop?.wasRecentlyBlocked(now);
    if (attempt.isRevoked) tracker.discard(attempt);
    else tracker.settle(attempt, settlement, isTimed ? timingOf(attempt, now) : undefined);
  }

  #signalOverdue(attempt: Attempt): void {
    if (attempt.isOverdue) return;
    attempt.isOverdue = true;
    for (const limit of this.#owner.limits) limit.markOverdue(attempt);
    // Another worker may hold the token of a revoked delivery.
    if (attempt.isRevoked) return;
    this.runtime.tracker.signal(attempt.shard, attempt.wire.token, "overdue", attempt.timeoutText);
  }

  #startTimeout(attempt: Attempt, control: Control, now: number): void {
    if (attempt.wire.timeoutMs > 0) attempt.deadline = now + attempt.wire.timeoutMs;
    if (!attempt.timer) this.#watch(attempt, control, now, false);
  }

  /** Leaves the timer running, because that is cheaper. It checks the deadline again when it fires. */
  #suspendTimeout(attempt: Attempt, control: Control): () => void {
    attempt.deadline = Infinity;
    return () => {
      attempt.startedAt = performance.now();
      this.#startTimeout(attempt, control, attempt.startedAt);
    };
  }

  /** Logs a warning when a handler has used most of its timeout, and aborts the handler when the timeout expires. */
  #watch(attempt: Attempt, control: Control, now: number, hasWarned: boolean): void {
    if (attempt.deadline === Infinity) return;
    const { timeoutMs } = attempt.wire;
    const dueAt = () => (hasWarned ? attempt.deadline : attempt.deadline - (1 - warningShare) * timeoutMs);
    const onTimer = () => {
      const later = performance.now();
      attempt.timer = undefined;
      if (later < dueAt()) return this.#watch(attempt, control, later, hasWarned);
      if (!hasWarned) {
        const fields = { ...attempt.logFields(), timeout_ms: timeoutMs };
        this.runtime.connection.log.warn(
          "handler has used 80% of its timeout; raise timeoutMs if it needs longer",
          fields,
        );
        return this.#watch(attempt, control, later, true);
      }
      // After a stall of this process, the outcome from an executor's process can be waiting to be read.
      if (this.runtime.shared) setImmediate(expire);
      else expire();
    };
    const expire = () => {
      if (!attempt.isRunning || attempt.deadline === Infinity) return;
      this.#timeOut(attempt, control);
    };
    attempt.timer = setTimeout(onTimer, Math.min(Math.max(Math.ceil(dueAt() - now), 1), maxTimerMs));
  }

  /** The signal `overdue` ends the attempt, so it waits for the handler's stack if the executor can obtain one. */
  #timeOut(attempt: Attempt, control: Control): void {
    const abort = () => attempt.abort("timeout", timeoutSummary(attempt));
    const expire = () => {
      if (attempt.isRunning) this.#signalOverdue(attempt);
    };
    if (!control.onTimeout) {
      expire();
      abort();
      return;
    }
    void control.onTimeout(abort).then(() => {
      expire();
      const { stack } = splitStack(attempt.timeoutText);
      this.runtime.connection.log.warn("handler timed out", { ...attempt.logFields(), stack });
    });
  }

  #logFailure(attempt: Attempt, { outcome, text }: Settlement): void {
    const { log } = this.runtime.connection;
    const fields = { ...attempt.logFields(), outcome };
    const { attempt: number, maxRetries } = attempt.wire;
    const isLast = outcome === "rejected" || (maxRetries > 0 && number >= maxRetries);
    // The cause of a rejection can quote the payload, as that of Delivery.json does.
    const failure = splitStack(outcome === "rejected" ? (text.split("\ncaused by ")[0] as string) : text);
    if (outcome === "incompatible") this.#logHandBack({ ...fields, error: text });
    else if (outcome !== "failed" && outcome !== "rejected")
      log.debug("delivery not acknowledged", { ...fields, error: failure.error });
    // The mesh sends the notice of a timeout.
    else if (isLast && !attempt.isOverdue && !attempt.isRevoked) logDeadLetter(log, fields, failure);
    else log.warn("handler failed", { ...fields, ...failure });
  }

  #logHandBack(fields: Record<string, unknown>): void {
    const now = performance.now();
    if (now - this.#handBackLoggedAt < handBackLogIntervalMs) return;
    this.#handBackLoggedAt = now;
    this.runtime.connection.log.warn("handing back messages that this version cannot decode", fields);
  }
}

function timingOf({ arrivedAt, startedAt }: Attempt, endedAt: number): Timing {
  return { waitedMs: startedAt - arrivedAt, ranMs: endedAt - startedAt };
}

function timeoutSummary({ wire }: Attempt): string {
  return `delivery timed out after ${wire.timeoutMs} ms (set by timeoutMs)`;
}
