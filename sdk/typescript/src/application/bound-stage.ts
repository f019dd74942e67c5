import { type Destination, type MessageOptions, queue } from "../wire/message.js";
import { packInput } from "./payloads.js";
import type { ResultSource } from "./results.js";
import type { Spec } from "./spec.js";

/** A stage with its input. Create one with `Stage.bind`. */
export class BoundStage<R = unknown> {
  readonly stage: ResultSource<R>;
  /** @internal */
  readonly message: { spec: Spec; data: Uint8Array; options: MessageOptions };

  /** @internal */
  constructor(stage: ResultSource<R> & { spec: Spec }, data: Uint8Array, options: MessageOptions) {
    this.stage = stage;
    this.message = { spec: stage.spec, data, options };
  }
}

/** @internal Returns the destination of a stage in an execution. */
export function stageDestination(spec: Spec, execution: string): Destination {
  const to = queue(execution, spec.fullName);
  to.pack = (data, role) => packInput(spec, data, role);
  to.decode = (data) => spec.input.decode(data);
  return to;
}
