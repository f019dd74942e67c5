import { limitOf, sleep } from "../wire/async.js";
import type { Connection } from "../wire/connection.js";
import { invalidArgs, isTransient, WaybillError } from "../wire/errors.js";
import { requestService } from "../wire/request.js";
import type { ReceivedDelivery } from "./delivery.js";

const requestTimeoutMs = 25_000;
const pauseMs = 250;

/** The output of one member of a join, in Base64. */
export interface WireResult {
  readonly route: string;
  readonly data: string;
}

interface Page {
  results?: WireResult[];
  next?: string;
}

/** @internal Reads the results of the join whose message is being handled. */
export class ResultPages {
  readonly count: number;
  readonly skipped: number;
  readonly signal: string | undefined;
  /** It is undefined if the message does not belong to a join. */
  readonly join: string | undefined;

  constructor(
    private readonly delivery: ReceivedDelivery,
    private readonly link: () => Promise<{ connection: Connection }>,
  ) {
    this.join = delivery.meshHeader("Waybill-Results");
    this.count = Number(delivery.meshHeader("Waybill-Result-Count"));
    this.skipped = Number(delivery.meshHeader("Waybill-Skipped") ?? 0);
    this.signal = this.count > 0 ? delivery.meshHeader("Waybill-Signal") : undefined;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<readonly WireResult[]> {
    if (this.count === 0) return;
    let seen = 0;
    let cursor: string | undefined;
    do {
      const { results = [], next } = await this.#request(cursor);
      seen += results.length;
      if (next ? seen > this.count : seen !== this.count) {
        throw new WaybillError("INTERNAL", `the mesh returned ${seen} results for a join that has ${this.count}`);
      }
      yield results;
      cursor = next;
    } while (cursor);
  }

  /** Returns the page that came with the delivery, if any. Repeats the request during an outage, until the delivery ends. */
  async #request(cursor: string | undefined): Promise<Page> {
    const { execution, signal, followUps } = this.delivery;
    const action = `read the results of execution ${execution}`;
    const body = { join: this.join, cursor };
    for (; !followUps.hasEnded; await sleep(pauseMs, signal)) {
      signal.throwIfAborted();
      const delivered = this.delivery.meshHeader("Waybill-Results-Page");
      if (delivered) return JSON.parse(delivered) as Page;
      try {
        const { connection } = await this.link();
        const limit = limitOf(requestTimeoutMs, signal);
        return await requestService<Page>(connection, `execution.results.${execution}`, body, action, limit);
      } catch (error) {
        if (!isTransient(error)) throw error;
      }
    }
    throw invalidArgs("the handler has ended, so its results are not available: read them before it returns");
  }
}
