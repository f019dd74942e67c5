import { type Limit, limitOf, within } from "../wire/async.js";
import type { Connection } from "../wire/connection.js";
import { type ErrorCode, WaybillError } from "../wire/errors.js";
import type { DeclaredQueue } from "../wire/message.js";
import { requestService } from "../wire/request.js";
import type { Receipt } from "./handle.js";
import { encodeQueueOptions } from "./queue-encoding.js";

type Send = (timeoutMs: number) => Promise<Receipt>;

/** @internal Creates the missing named queues of an application. It never changes an existing queue. */
export class Declarer {
  // The keys of these three collections are queue names.
  readonly #declared = new Set<string>();
  readonly #requests = new Map<string, Promise<unknown>>();
  readonly #waiting = new Map<string, PromiseWithResolvers<void>[]>(); // the publishes behind a queue's first one
  #pending = 0;
  #idle: PromiseWithResolvers<void> | undefined;

  constructor(private readonly connection: Connection) {}

  /**
   * Calls send, and if necessary declares the queue and that of the message's end job. Until the queue is known to exist,
   * one publish is sent alone. Otherwise a later message could overtake one that has to be sent again.
   */
  async publish(queue: DeclaredQueue, limit: Limit, send: Send, endQueue?: DeclaredQueue): Promise<Receipt> {
    const waiting = this.#waiting.get(queue.name);
    const isFirst = !waiting && !this.#declared.has(queue.name);
    if (isFirst) this.#waiting.set(queue.name, []);
    this.#pending++;
    try {
      // A publish that need not wait also yields, so that it follows those that have just been released.
      await (waiting && waitForTurn(waiting, queue, limit));
      return await this.#send(queue, limit, send, endQueue);
    } finally {
      if (isFirst) this.#release(queue);
      if (--this.#pending === 0) this.#idle?.resolve();
    }
  }

  /** Declares a queue, unless it is known to exist. */
  async declare(queue: DeclaredQueue, limit: Limit): Promise<void> {
    if (this.#declared.has(queue.name)) return;
    limit.signal?.throwIfAborted();
    try {
      await within(this.#requests.get(queue.name) ?? this.#request(queue, limit), limit, () => unconfirmed(queue));
    } catch (error) {
      throw hasCode(error, "TIMEOUT") ? unconfirmed(queue) : error;
    }
    this.#declared.add(queue.name);
  }

  /** Makes the next use declare a queue again, because it may have been deleted. */
  forget(queue: DeclaredQueue): void {
    this.#declared.delete(queue.name);
  }

  /** Returns a promise for the end of the pending publishes, or undefined if there are none. */
  idle(): Promise<void> | undefined {
    this.#idle = this.#pending > 0 ? Promise.withResolvers() : undefined;
    return this.#idle?.promise;
  }

  async #send(queue: DeclaredQueue, limit: Limit, send: Send, endQueue: DeclaredQueue | undefined): Promise<Receipt> {
    try {
      const receipt = await send(remainingMs(limit));
      this.#declared.add(queue.name);
      return receipt;
    } catch (error) {
      if (!hasCode(error, "NOT_FOUND")) throw error;
    }
    for (const missing of endQueue ? [queue, endQueue] : [queue]) {
      this.forget(missing);
      await this.declare(missing, limit);
    }
    return send(remainingMs(limit));
  }

  #release({ name }: DeclaredQueue): void {
    for (const turn of this.#waiting.get(name) ?? []) turn.resolve();
    this.#waiting.delete(name);
  }

  /** Starts a request that concurrent callers share. One caller's signal or short timeout therefore cannot end it. */
  #request({ name, application, options }: DeclaredQueue, callerLimit: Limit): Promise<unknown> {
    const { connection } = this;
    const body = { queue: name, application, options: encodeQueueOptions(options) };
    const limit = limitOf(Math.max(connection.defaultTimeoutMs, remainingMs(callerLimit)));
    const reply = requestService(connection, "registry.define", body, `declare the queue ${name}`, limit);
    const request = reply.finally(() => this.#requests.delete(name));
    this.#requests.set(name, request);
    return request;
  }
}

function waitForTurn(waiting: PromiseWithResolvers<void>[], queue: DeclaredQueue, limit: Limit): Promise<void> {
  const turn = Promise.withResolvers<void>();
  waiting.push(turn);
  within(turn.promise, limit, () => unconfirmed(queue)).catch(turn.reject);
  return turn.promise;
}

function remainingMs({ deadline }: Limit): number {
  return Math.max(Math.ceil(deadline - performance.now()), 1);
}

function hasCode(error: unknown, code: ErrorCode): boolean {
  return error instanceof WaybillError && error.code === code;
}

function unconfirmed({ name }: DeclaredQueue): WaybillError {
  const reason = `the mesh did not confirm the queue ${name} in time (check \`waybill cluster status\`)`;
  return new WaybillError("UNAVAILABLE", `the message was not stored, because ${reason}`);
}
