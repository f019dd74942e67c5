// A worker inside the app's own program. Unlike `waybill-worker`, it changes nothing global: it installs no signal
// handler, promise hook or watchdog thread.

import { Capacity } from "../client/capacity.js";
import type { Client, Link } from "../client/client.js";
import type { Executor } from "../client/consumer.js";
import { deliveryFields } from "../client/delivery.js";
import { handlerScope } from "../client/handler-scope.js";
import type { Control, Invocation } from "../client/invoke.js";
import { type AbortOptions, rules, type StopOptions } from "../client/options.js";
import { limitOf, within } from "../wire/async.js";
import type { WaybillError } from "../wire/errors.js";
import type { Settlement } from "../wire/frames.js";
import { activeContext } from "../wire/tracing.js";
import * as is from "../wire/validate.js";
import type { Declaration } from "./declaration.js";

const defaultConcurrency = 10;

/** The options of `App.serve`. `signal` aborts only the start. */
export interface ServeOptions extends AbortOptions {
  /** The most runs of all handlers together. The default is 10, or the highest `concurrency` that a handler sets. */
  concurrency?: number | undefined;
  /** The names of the jobs and stages to run. The default is all. */
  only?: readonly string[] | undefined;
  /** How long `stop` waits for running handlers, in milliseconds. The default is that of the app. */
  drainTimeoutMs?: number | undefined;
}

const serveRules: is.Rules<ServeOptions> = {
  ...rules.abort,
  concurrency: is.integer(1, 65_536),
  only: is.rule("an array of one or more names", (v) => Array.isArray(v) && v.length > 0),
  drainTimeoutMs: rules.connect.drainTimeoutMs,
};

/** A running worker, from `App.serve`. It keeps the process alive until it stops. */
export class AppWorker {
  readonly #client: Client;

  /** @internal */
  constructor(client: Client) {
    this.#client = client;
  }

  /**
   * Stops gracefully, as `Client.close` does: it waits up to `drainTimeoutMs` for running handlers, aborts the others and
   * requeues their messages. It is idempotent. The app can still enqueue, so call `App.close` before the program ends.
   */
  stop(options: StopOptions = {}): Promise<void> {
    return this.#client.close(options);
  }

  /** Resolves when the worker has stopped. The value is FORBIDDEN if its key is no longer valid. */
  closed(): Promise<WaybillError | undefined> {
    return this.#client.closed();
  }
}

/** The parts of an app that a worker uses. */
interface Servable {
  select(names?: readonly string[]): Declaration<never, unknown>[];
  open(executor: Executor, signal?: AbortSignal, drainTimeoutMs?: number): Promise<Link>;
  subscribe(client: Client, concurrency: number, names?: readonly string[]): Promise<void>;
  invoke(invocation: Invocation, control: Control): Promise<Settlement>;
}

/** @internal Implements `App.serve`. */
export async function serve(app: Servable, options: ServeOptions): Promise<AppWorker> {
  is.checkOptions("serve", options, serveRules);
  const { only, signal, drainTimeoutMs } = options;
  const served = app.select(only);
  const { concurrency = Math.max(defaultConcurrency, ...served.map(({ spec }) => spec.concurrency ?? 0)) } = options;
  const abortable = <T>(work: Promise<T>) => within(work, limitOf(Infinity, signal), () => signal?.reason);
  for (const declaration of served) {
    signal?.throwIfAborted();
    await abortable(setUp(declaration));
  }
  const { client } = await app.open(newExecutor(app, served, concurrency), signal, drainTimeoutMs);
  try {
    await abortable(app.subscribe(client, concurrency, only));
  } catch (error) {
    await client.close();
    throw error;
  }
  return new AppWorker(client);
}

/** @internal Runs the set-up hook of a job or stage in this process, if it has one. */
export async function setUp(declaration: Declaration<never, unknown>): Promise<void> {
  try {
    await declaration.setUp();
  } catch (cause) {
    throw new Error(`the set-up hook of ${declaration.name} failed`, { cause });
  }
}

function newExecutor(app: Servable, served: readonly Declaration<never, unknown>[], concurrency: number): Executor {
  const shared = new Capacity(concurrency);
  return {
    isIsolated: false,
    limitsOf(source) {
      const own = served.find(({ spec }) => spec.source === source)?.spec.concurrency ?? Infinity;
      return own < concurrency ? [new Capacity(own), shared] : [shared];
    },
    async run(invocation, control) {
      const context = activeContext();
      const scope = { hasEnded: false, logFields: () => deliveryFields(invocation, context) };
      const settlement = await handlerScope.run(scope, () => app.invoke(invocation, control));
      scope.hasEnded = true;
      return settlement;
    },
  };
}
