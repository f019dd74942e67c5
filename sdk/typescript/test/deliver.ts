import { LazyAbort } from "../src/client/delivery.js";
import { invoke } from "../src/client/invoke.js";
import type { PublishLate } from "../src/client/late-emits.js";
import type { Declaration } from "../src/index.js";
import type { Settlement, WireDelivery } from "../src/wire/frames.js";

export function wireDelivery(fields: Partial<WireDelivery>): WireDelivery {
  return {
    ...{ subscription: "", token: "", id: "", group: "", execution: "E", headers: {}, data: Buffer.alloc(0) },
    ...{ attempt: 1, generation: 0, maxRetries: 1, timeoutMs: 0, priority: 0 },
    ...{ isUnsampled: false, isFifo: false, isTraced: false, keepsResult: true },
    ...fields,
  };
}

/** Passes a delivery to a stage as a worker would, and returns what the worker would send to the mesh. */
export function deliver(
  { spec, target }: Declaration<never, unknown>,
  fields: Partial<WireDelivery> = {},
  publishLate: PublishLate = () => Promise.reject(new Error("got a late follow-up, want none")),
): Promise<Settlement> {
  const invocation = {
    source: spec.source,
    origin: { route: spec.fullName },
    wire: wireDelivery(fields),
    maxPayload: 1 << 20,
  };
  const control = { abort: new LazyAbort(), reportProgress() {}, reportStack() {} };
  return invoke(target, invocation, control, spec.host.log, publishLate);
}
