// Follow-ups that a handler emits after it has returned. See "Late messages" in docs/how-to/pipelines.md.

import { limitOf, sleep } from "../wire/async.js";
import { errorText, isTransient } from "../wire/errors.js";
import { type FollowUp, type Headers, lateHeaders } from "../wire/follow-ups.js";
import type { Logger } from "../wire/logger.js";
import { type Destination, queue } from "../wire/message.js";

const uploadTimeoutMs = 60_000;
const connectTimeoutMs = 25_000;
const connectPauseMs = 250;

/** A late follow-up in the form of a publish. */
export interface LateMessage {
  readonly to: Destination;
  readonly data: Uint8Array;
  readonly headers: Headers;
}

export type PublishLate = (message: LateMessage) => Promise<unknown>;

/** Returns a PublishLate that connects at its first use. It outlasts an outage for as long as a publish does. */
export function publishThrough(connect: () => Promise<{ publishLate: PublishLate }>): PublishLate {
  return async (message) => {
    const deadline = performance.now() + connectTimeoutMs;
    for (;;) {
      const client = await connect().catch((error: unknown) => {
        if (!isTransient(error) || performance.now() >= deadline) throw error;
      });
      if (client) return client.publishLate(message);
      await sleep(connectPauseMs, undefined);
    }
  };
}

/** Sends the late follow-ups of one acknowledged delivery to the mesh, which stores each as a dead letter. */
export class LateEmits {
  #hasLogged = false;

  constructor(
    private readonly delivery: { readonly execution: string; readonly token: string },
    private readonly publish: PublishLate,
    private readonly log: Logger,
    private readonly logFields: Record<string, unknown>,
  ) {}

  /** The promise is never rejected, because the code that has emitted does not wait for it. */
  async send(followUp: FollowUp): Promise<void> {
    const { route, data, blob } = followUp;
    const fields = { ...this.logFields, to: route };
    try {
      if (blob) await blob.upload(limitOf(uploadTimeoutMs));
      const { execution, token } = this.delivery;
      await this.publish({ to: queue(execution, route), data, headers: lateHeaders(followUp, token) });
    } catch (error) {
      const text = "failed to store a message that was emitted after its handler had returned";
      return this.log.error(text, { ...fields, error: errorText(error) });
    }
    if (this.#hasLogged) return;
    this.#hasLogged = true;
    const remedy = "await every promise, timer and thread that emits";
    this.log.error(`a message was emitted after its handler had returned, and is a dead letter; ${remedy}`, fields);
  }
}
