// The named queues of an app's jobs.

import { encodeQueueOptions } from "../client/queue-encoding.js";
import type { QueueOptions } from "../client/queue-options.js";
import { invalidArgs, quote } from "../wire/errors.js";
import { checkName } from "../wire/names.js";
import { QueueControl } from "./queue-control.js";
import type { Host, Spec } from "./spec.js";

/** A named queue that several jobs share. Create one with `App.queue`. */
export class JobQueue extends QueueControl {
  /** The name of the queue, without the app's name. */
  readonly name: string;
  /** @internal */
  readonly declared: Spec["queue"];

  /** @internal */
  constructor(host: Host, name: string, declared: Spec["queue"]) {
    super(host, declared);
    this.name = name;
    this.declared = declared;
  }
}

/** @internal Gives each named queue of an app one declaration: that of a job, or that of a queue object. */
export class JobQueues {
  readonly #byName = new Map<string, Spec["queue"]>();

  constructor(private readonly application: string) {}

  declare(name: string, options: QueueOptions): Spec["queue"] {
    const { application } = this;
    const fullName = checkName("queue", `${application}.${checkName("queue", name)}`);
    if (this.#byName.has(name)) {
      const remedy = "use another name, or pass one result of app.queue() to all jobs of the queue";
      throw invalidArgs(`the queue ${quote(name)} is already declared, by app.queue() or by a job: ${remedy}`);
    }
    encodeQueueOptions(options); // rejects a contradictory order
    const queue = { application, name: fullName, options: { ...options } };
    this.#byName.set(name, queue);
    return queue;
  }

  /** Returns the queue of a job: the shared one, or else a new one with the job's name and options. */
  forJob(job: string, options: QueueOptions, shared: JobQueue | undefined): Spec["queue"] {
    if (!shared) return this.declare(job, options);
    if (this.#byName.get(shared.name) !== shared.declared) {
      throw invalidArgs(`the queue of job ${quote(job)} belongs to another app: declare it with this app's queue()`);
    }
    const [option] = Object.entries(options).find(([, value]) => value !== undefined) ?? [];
    if (!option) return shared.declared;
    const fault = `job ${quote(job)} has the option ${option}, which would apply to all jobs of the queue ${quote(shared.name)}`;
    throw invalidArgs(`${fault}: move it to app.queue(), or omit the option queue`);
  }
}
