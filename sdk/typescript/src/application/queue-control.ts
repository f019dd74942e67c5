// Counts, pauses, resumes and purges the queues of an app.

import { type RequestOptions, rules } from "../client/options.js";
import { limitOf } from "../wire/async.js";
import { WaybillError } from "../wire/errors.js";
import { decodeReply, exchange, requestService } from "../wire/request.js";
import * as is from "../wire/validate.js";
import type { Host, Spec } from "./spec.js";

const requestTimeoutMs = 25_000;
const purgeTimeoutMs = 60_000;
const holdMs = 5000; // an earlier copy of a request would add to the load that delays its reply

/** The numbers of a queue's messages by their state. */
export interface QueueCounts {
  readonly ready: number;
  readonly inFlight: number;
  /** The messages that await a retry or a scheduled time. */
  readonly delayed: number;
  /** The messages in transit between two services, or between a service and a broker. */
  readonly inHandover: number;
  readonly dead: number;
  /** A stage's messages that wait for a join or a signal, including final stages. */
  readonly held: number;
  /** Whether the queue is paused. For a stage in all runs, at least one of its queues is. */
  readonly paused: boolean;
}

/** The options of `QueueControl.purge`. The default timeout is one minute. */
export interface PurgeOptions extends RequestOptions {
  /** Also deletes the retries and the scheduled messages. */
  delayed?: boolean | undefined;
}

type WireCounts = Omit<QueueCounts, "inFlight" | "inHandover"> & { in_flight: number; in_handover: number };

/** @internal Sends an idempotent request that may visit every shard, and repeats it during a failover. */
export async function requestManagement<T>(
  host: Host,
  verb: string,
  body: object,
  action: string,
  { timeoutMs = requestTimeoutMs, signal }: RequestOptions,
): Promise<T> {
  const { connection } = await host.link();
  return requestService<T>(connection, verb, body, action, limitOf(timeoutMs, signal), { holdMs });
}

/**
 * A queue of an app, from `Job.queue` or `Stage.queueIn`. The methods need the role `operator`, which may be restricted
 * to the app, and time out after 25 s by default. They create the queue of a job if no worker has done so. For a stage
 * that has had no message in its run, all but `counts` reject with NOT_FOUND.
 */
export class QueueControl {
  /** The queue's name in the mesh, such as `/jobs/shop.send`. */
  readonly fullName: string;
  readonly #host: Host;
  readonly #declared: Spec["queue"] | undefined;

  /** @internal queue is the declaration of a named queue, or the full name of a stage's queue. */
  constructor(host: Host, queue: Spec["queue"] | string) {
    this.fullName = typeof queue === "string" ? queue : `/jobs/${queue.name}`;
    this.#host = host;
    this.#declared = typeof queue === "string" ? undefined : queue;
  }

  /**
   * Resolves with the numbers of messages.
   *
   * @throws UNAVAILABLE instead of returning a count that may be too low.
   */
  async counts(options: RequestOptions = {}): Promise<QueueCounts> {
    is.checkOptions("counts", options, rules.request);
    const [body, action] = [{ queue: this.fullName }, `count the messages of ${this.fullName}`];
    const wire = await requestManagement<WireCounts>(this.#host, "registry.queue.counts", body, action, options);
    const { ready, in_flight: inFlight, delayed, in_handover: inHandover, dead, held, paused } = wire;
    return { ready, inFlight, delayed, inHandover, dead, held, paused };
  }

  /** Stops the deliveries until `resume`, even across restarts. The queue still accepts messages. */
  async pause(options: RequestOptions = {}): Promise<void> {
    await this.#setPaused("pause", options);
  }

  /**
   * Restarts the deliveries.
   *
   * @throws CONFLICT if the queue's whole run is paused.
   */
  async resume(options: RequestOptions = {}): Promise<void> {
    await this.#setPaused("resume", options);
  }

  /**
   * Deletes the ready messages permanently, and resolves with their number. Running messages and dead letters remain.
   * The request is sent only once, because a copy would delete later messages.
   *
   * @throws TIMEOUT if the purge may still be running.
   */
  async purge(options: PurgeOptions = {}): Promise<number> {
    is.checkOptions("purge", options, { ...rules.request, delayed: is.flag });
    const { timeoutMs = purgeTimeoutMs, signal, delayed } = options;
    const { connection, name: actor } = await this.#host.link();
    const subject = `${connection.prefix}router.queue.purge`;
    const data = JSON.stringify({ queue: this.fullName, delayed, actor });
    const purged = await this.#withQueue({ timeoutMs, signal }, async () => {
      const reply = await exchange(
        connection,
        { subject, data, action: `purge ${this.fullName}` },
        limitOf(timeoutMs, signal),
      );
      return decodeReply<{ ready: number; delayed: number }>(reply, subject);
    });
    return purged.ready + purged.delayed;
  }

  async #setPaused(verb: "pause" | "resume", options: RequestOptions): Promise<void> {
    is.checkOptions(verb, options, rules.request);
    const body = { queue: this.fullName, actor: (await this.#host.link()).name };
    const action = `${verb} ${this.fullName}`;
    await this.#withQueue(options, () => requestManagement(this.#host, `router.queue.${verb}`, body, action, options));
  }

  /** Calls send, and creates the queue of a job if it does not exist. */
  async #withQueue<T>(options: RequestOptions, send: () => Promise<T>): Promise<T> {
    const declared = this.#declared;
    try {
      return await send();
    } catch (error) {
      if (!declared || !(error instanceof WaybillError) || error.code !== "NOT_FOUND") throw error;
      await (await this.#host.link()).client.redeclareQueue(declared, options);
      return send();
    }
  }
}
