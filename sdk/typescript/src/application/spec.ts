// What an app knows about one job or stage.

import type { Link } from "../client/client.js";
import type { QueueOptions } from "../client/queue-options.js";
import type { Logger } from "../wire/logger.js";
import type { DeclaredQueue, MessageOptions } from "../wire/message.js";
import type { Tracing } from "../wire/tracing.js";
import type { Blobs } from "./blobs.js";
import type { ExactCodec } from "./exact-codec.js";
import type { Schema } from "./schema.js";
import type { WorkerOptions } from "./setup.js";

/** @internal The parts of an app that its declarations and runs use. */
export interface Host {
  readonly name: string;
  readonly log: Logger;
  readonly blobs: Blobs;
  readonly tracing: Tracing;
  /** Decodes the result of a stage that is not known. */
  readonly result: ExactCodec;
  link(): Promise<Link>;
  stage(route: string): Spec | undefined;
}

/** @internal */
export interface Spec extends WorkerOptions {
  readonly host: Host;
  readonly name: string;
  /** The function id or route, which starts with the app's name. */
  readonly fullName: string;
  /** The `source` of its invocations. */
  readonly source: string;
  readonly queue: DeclaredQueue & { readonly options: QueueOptions };
  readonly input: ExactCodec;
  readonly result: ExactCodec;
  /** Whether another program has the handler. */
  readonly isExternal: boolean;
  readonly onEnd: MessageOptions["onEnd"];
  readonly results: Schema | true | undefined;
}
