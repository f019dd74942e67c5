// Code generated from pkg/protocol/option_definitions.go by `make generate`. DO NOT EDIT.
// biome-ignore-all format: the generator has no formatter

/** What a FIFO queue does with the rest of a group after one of its messages is dead-lettered. */
export type OnDeadLetter = "continue" | "block" | "divert";

/**
 * The options of any kind of queue, for `define`, `work` and `observe`. An omitted option keeps the value that the
 * queue has stored. In an app, it has its default instead. See docs/reference/queue-options.md.
 */
export interface QueueOptions {
  /**
   * Selects concurrent delivery, or `fifo` to deliver each message group in order, one message at a time. A route
   * is ordered within each execution. `standard` is a synonym for `concurrent`. Values: `concurrent`, `standard`,
   * `fifo`. Default: `concurrent`.
   */
  type?: "concurrent" | "standard" | "fifo" | undefined;
  /**
   * Takes each message's group from this field of its JSON payload. The value must be a non-empty string or a
   * number. Groups take turns. In the CLI and the SDKs, the option enables FIFO order unless `type` is
   * `concurrent`. Only for routes, named queues and observers.
   */
  groupField?: string | undefined;
  /**
   * Selects whether a FIFO queue treats all messages as one group (true) or uses the publishers' groups (false). A
   * named FIFO queue needs this option or `groupField`. In the CLI and the SDKs, either value enables FIFO order.
   * Only for routes, named queues and observers. Default: true for an observer and false for a route.
   */
  serial?: boolean | undefined;
  /**
   * Selects how a FIFO group proceeds after one of its messages is dead-lettered. `continue` delivers the next
   * message, `block` waits until the dead letter is handled or discarded, and `divert` dead-letters the group's
   * queued messages too. Values: `continue`, `block`, `divert`. Default: `continue`.
   */
  onDeadLetter?: OnDeadLetter | undefined;
  /**
   * Enables priorities up to this value. Messages with a higher priority are delivered first, and priorities above
   * the value count as the value. A FIFO queue ignores priorities. A definition cannot change the value of a named
   * queue. Values: 1 to 255. Default: no priorities.
   */
  maxPriority?: number | undefined;
  /**
   * Takes each message's priority from this field of its JSON payload. It has no effect without `maxPriority`.
   * Only for routes and named queues.
   */
  priorityField?: string | undefined;
  /**
   * Stores only the first message of an execution for each value of this top-level field of its JSON payload. The
   * value must be a string or an integer, unless the message has a once key of its own. Only for routes.
   */
  onceField?: string | undefined;
  /**
   * Limits the deliveries in flight across all workers. For a stage or a route in all executions, it limits all
   * executions together, and `runConcurrency` limits each of them. Each worker has its own limit too. Only for
   * routes, named queues and observers. Values: 1 to 65,536. Default: no limit, or 10 for a named queue that no
   * application declares.
   */
  queueConcurrency?: number | undefined;
  /**
   * Limits the deliveries in flight of each message group across all workers. For a stage or a route in all
   * executions, a group's limit spans all executions. The messages without a group form one group. A FIFO group
   * has one delivery at a time in each queue. Only for routes, named queues and observers. Values: 1 to 65,536.
   * Default: no limit.
   */
  groupConcurrency?: number | undefined;
  /**
   * Limits a route's deliveries in flight in each execution, across all workers. It keeps one run from taking all
   * workers, or all of `queueConcurrency`. Only for routes. Values: 1 to 65,536. Default: no limit.
   */
  runConcurrency?: number | undefined;
  /**
   * Limits the deliveries, including retries, that start in any period across all workers. They are spread evenly,
   * but with `100/1m,burst=20`, 20 of them can start at once. For a stage or a route in all executions, it limits
   * all executions together, which take turns. A limit of one execution's route applies in addition. Only for
   * routes, named queues and observers. Values: a rate such as `10/s` or `100/5m`, or `none`. Default: `none`.
   */
  rateLimit?: string | undefined;
  /**
   * Limits the delivery rate of each message group, as `rateLimit` does for the queue. For a stage or a route in
   * all executions, a group's limit spans all executions. The messages without a group form one group. Only for
   * routes, named queues and observers. Values: a rate such as `10/s` or `100/5m`, or `none`. Default: `none`.
   */
  groupRateLimit?: string | undefined;
  /**
   * Pauses a route's deliveries while a route that it feeds has a large backlog in the same execution. Only for
   * routes. Default: true for the stage of an application, and otherwise false.
   */
  backpressure?: boolean | undefined;
  /**
   * Sets the failure budget: the number of a route's failed items that each execution may skip without an
   * operator. An execution skips them once it has all of its input and nothing else to run. It fails instead, and
   * skips no item, if a failing route exceeds its budget or has had no success. Only for routes. Values: 0 to
   * 2,147,483,647. Default: 0.
   */
  maxFailed?: number | undefined;
  /**
   * Sets the minimum time between a publish and its first delivery. Only for routes, named queues and observers.
   * Values: 0s to 365d. Default: no delay. The unit is milliseconds.
   */
  delayMs?: number | undefined;
  /**
   * Limits the duration of one attempt. It is measured from the start of the handler. When it expires, the handler
   * is cancelled and the attempt fails. A subscriber's value applies only to its own deliveries. Values: 1ms to
   * 365d, and at most 30m for an observer. Default: 30m, or 30s for an observer or a webhook. The unit is
   * milliseconds.
   */
  timeoutMs?: number | undefined;
  /**
   * Sets the number of failed attempts, including the first, after which a message is dead-lettered. Without this
   * option, a webhook is retried for a day. Only for routes, named queues and observers. Values: 1 to 1,000,000.
   * Default: 3, unless the broker's configuration has another.
   */
  maxRetries?: number | undefined;
  /**
   * Sets the delay before the second attempt. `backoffType`, `backoffMaxMs` and `backoffJitter` determine the
   * later delays. Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1s. The unit is
   * milliseconds.
   */
  backoffMs?: number | undefined;
  /**
   * Selects how the retry delay grows from `backoffMs`. Only for routes, named queues and observers. Values:
   * `exponential`, `linear`, `fixed`. Default: `exponential`, which doubles the delay with each attempt.
   */
  backoffType?: "exponential" | "linear" | "fixed" | undefined;
  /**
   * Caps the retry delay. It must be at least `backoffMs`, and does not shorten a delay that a handler requests.
   * Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1h, or `backoffMs` if that is
   * longer. The unit is milliseconds.
   */
  backoffMaxMs?: number | undefined;
  /**
   * Shortens each retry delay at random: `equal` by up to a half, and `full` by up to seven eighths. Only for
   * routes, named queues and observers. Values: `none`, `equal`, `full`. Default: `none`, or `equal` for a webhook
   * without `maxRetries`.
   */
  backoffJitter?: "none" | "equal" | "full" | undefined;
  /**
   * Limits how long a message waits for a worker that can decode it, before it is dead-lettered. The period starts
   * when the first worker hands the message back. Only for routes, named queues and observers. Values: 1ms to
   * 365d. Default: 1h. The unit is milliseconds.
   */
  incompatibleGraceMs?: number | undefined;
  /**
   * Keeps the result or error of each finished message for this long. Waiting for a result requires this option.
   * Only for routes and named queues. Values: 1ms to 365d. Default: no results are kept. The unit is milliseconds.
   */
  resultTtlMs?: number | undefined;
  /**
   * Limits the total size of the kept results. Each result counts 200 extra bytes, and the results that expire
   * first are evicted. It requires `resultTtlMs`. Only for routes and named queues. Values: 1MiB to 1PiB. Default:
   * no limit.
   */
  resultMaxBytes?: number | undefined;
  /**
   * Sets how long an observer's queue keeps receiving its topic without a subscriber. Only for observers. Values:
   * a duration from 0s to 365d, or forever. Default: forever with an observer id, a consumer group or a webhook,
   * and otherwise the mesh's `subscriber_retention_ms` (30s). The unit is milliseconds, and Infinity means
   * forever.
   */
  retentionMs?: number | undefined;
}

/** The options of a named queue. They apply to all of its jobs together, across all workers. */
export type JobQueueOptions = Omit<QueueOptions,
  | "onceField"
  | "runConcurrency"
  | "backpressure"
  | "maxFailed"
  | "retentionMs"
>;

/** The queue options of a stage. */
export type RouteQueueOptions = Omit<QueueOptions,
  | "retentionMs"
>;

/** The queue options of a listener. */
export type ListenerQueueOptions = Pick<QueueOptions,
  | "type"
  | "onDeadLetter"
  | "maxPriority"
  | "timeoutMs"
>;

/** @internal */
export type QueueKind = "route" | "named queue" | "observer" | "listener";

/** @internal The valid values of an option. The bounds are in milliseconds or bytes. */
export interface Definition {
  readonly wireName: string;
  readonly form: "boolean" | "integer" | "duration" | "size" | "choice" | "field" | "rate" | "retention";
  readonly queues: readonly QueueKind[];
  readonly min?: number;
  readonly max?: number;
  readonly observerMax?: number;
  readonly choices?: readonly string[];
}

/** @internal */
export const definitions: Readonly<Record<keyof QueueOptions, Definition>> = {
  type: {
    wireName: "type", form: "choice", choices: ["concurrent", "standard", "fifo"],
    queues: ["route", "named queue", "observer", "listener"],
  },
  groupField: {
    wireName: "group_field", form: "field", min: 1, max: 256,
    queues: ["route", "named queue", "observer"],
  },
  serial: {
    wireName: "serial", form: "boolean",
    queues: ["route", "named queue", "observer"],
  },
  onDeadLetter: {
    wireName: "on_dead_letter", form: "choice", choices: ["continue", "block", "divert"],
    queues: ["route", "named queue", "observer", "listener"],
  },
  maxPriority: {
    wireName: "max_priority", form: "integer", min: 1, max: 255,
    queues: ["route", "named queue", "observer", "listener"],
  },
  priorityField: {
    wireName: "priority_field", form: "field", min: 1, max: 256,
    queues: ["route", "named queue"],
  },
  onceField: {
    wireName: "once_field", form: "field", min: 1, max: 256,
    queues: ["route"],
  },
  queueConcurrency: {
    wireName: "queue_concurrency", form: "integer", min: 1, max: 65536,
    queues: ["route", "named queue", "observer"],
  },
  groupConcurrency: {
    wireName: "group_concurrency", form: "integer", min: 1, max: 65536,
    queues: ["route", "named queue", "observer"],
  },
  runConcurrency: {
    wireName: "run_concurrency", form: "integer", min: 1, max: 65536,
    queues: ["route"],
  },
  rateLimit: {
    wireName: "rate_limit", form: "rate",
    queues: ["route", "named queue", "observer"],
  },
  groupRateLimit: {
    wireName: "group_rate_limit", form: "rate",
    queues: ["route", "named queue", "observer"],
  },
  backpressure: {
    wireName: "backpressure", form: "boolean",
    queues: ["route"],
  },
  maxFailed: {
    wireName: "max_failed", form: "integer", min: 0, max: 2147483647,
    queues: ["route"],
  },
  delayMs: {
    wireName: "delay_ms", form: "duration", min: 0, max: 31536000000,
    queues: ["route", "named queue", "observer"],
  },
  timeoutMs: {
    wireName: "timeout_ms", form: "duration", min: 1, max: 31536000000, observerMax: 1800000,
    queues: ["route", "named queue", "observer", "listener"],
  },
  maxRetries: {
    wireName: "max_retries", form: "integer", min: 1, max: 1000000,
    queues: ["route", "named queue", "observer"],
  },
  backoffMs: {
    wireName: "backoff_ms", form: "duration", min: 1, max: 31536000000,
    queues: ["route", "named queue", "observer"],
  },
  backoffType: {
    wireName: "backoff_type", form: "choice", choices: ["exponential", "linear", "fixed"],
    queues: ["route", "named queue", "observer"],
  },
  backoffMaxMs: {
    wireName: "backoff_max_ms", form: "duration", min: 1, max: 31536000000,
    queues: ["route", "named queue", "observer"],
  },
  backoffJitter: {
    wireName: "backoff_jitter", form: "choice", choices: ["none", "equal", "full"],
    queues: ["route", "named queue", "observer"],
  },
  incompatibleGraceMs: {
    wireName: "incompatible_grace_ms", form: "duration", min: 1, max: 31536000000,
    queues: ["route", "named queue", "observer"],
  },
  resultTtlMs: {
    wireName: "result_ttl_ms", form: "duration", min: 1, max: 31536000000,
    queues: ["route", "named queue"],
  },
  resultMaxBytes: {
    wireName: "result_max_bytes", form: "size", min: 1048576, max: 1125899906842624,
    queues: ["route", "named queue"],
  },
  retentionMs: {
    wireName: "retention", form: "retention", min: 0, max: 31536000000,
    queues: ["observer"],
  },
};
