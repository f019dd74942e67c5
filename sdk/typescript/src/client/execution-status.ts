/** The state of an execution. `succeeded` and `cancelled` are final, and a redrive or skip resumes `failed`. */
export type ExecutionState = "open" | "running" | "succeeded" | "failed" | "cancelled";

/** Why an execution has failed or was cancelled. Later versions can add values. */
export type EndReason = "failed_items" | "quota" | "deadline" | "requested";

/** What delays an execution. `room` is memory or storage that other executions hold. Later versions can add values. */
export type WaitReason = "worker" | "broker" | "pause" | "rate" | "concurrency" | "signal" | "room";

/** A message that is held until a signal. */
export interface AwaitedSignal {
  readonly name: string;
  /** The route of the held message. */
  readonly route: string;
  /** When the message is released without the signal. It is undefined if the wait has no timeout. */
  readonly deadline: Date | undefined;
}

/** Message counts. The first five are totals since the start, and the others describe the present. */
export interface ExecutionCounts {
  readonly published: number;
  readonly acknowledged: number;
  readonly failedAttempts: number;
  readonly discarded: number;
  /** The failed items for which no join waits anymore. */
  readonly skipped: number;
  readonly ready: number;
  readonly inFlight: number;
  readonly delayed: number;
  readonly inHandover: number;
  readonly dead: number;
  readonly consumers: number;
  /** The messages of waiting joins, which are not `published` yet. */
  readonly held: number;
  /** The failed items that wait for a redrive or a skip. */
  readonly failed: number;
}

/** The counts of one route of an execution. */
export interface RouteStatus extends ExecutionCounts {
  /** The routes to which this route's handlers have emitted or published messages. */
  readonly next: readonly string[];
  /** The routes whose backlog pauses this route's deliveries; see the option `backpressure`. */
  readonly waitsFor: readonly string[];
  /** The route's failure budget; see the option `maxFailed`. It is 0 in the summary of an ended execution. */
  readonly maxFailed: number;
  /** The start of the first acknowledged attempt. */
  readonly firstStartedAt: Date | undefined;
  /** The end of the last acknowledged attempt. */
  readonly lastFinishedAt: Date | undefined;
  /** The total duration of the acknowledged attempts, in milliseconds. */
  readonly handlerMs: number;
}

/** A message that is held until its members have finished. */
export interface JoinStatus {
  readonly route: string;
  /** It may be undefined for the final stage. */
  readonly messageId: string | undefined;
  /** Whether the held message is the final stage. */
  readonly final: boolean;
  /** The members that have neither finished nor failed, by route. */
  readonly pending: Readonly<Record<string, number>>;
  /** The members that wait for a redrive or a skip. */
  readonly failed: number;
  /** The skipped items, including those of inner joins. */
  readonly skipped: number;
  readonly results: number;
}

/** A message that has ended without an acknowledgment or a replacement. */
export interface FailedItem {
  /** It is undefined if the id was lost with the message. */
  readonly messageId: string | undefined;
  readonly route: string;
  /** Later versions can add values. */
  readonly kind: "dead" | "expired" | "cancelled" | "lost";
  /** The start of a dead letter's error text. */
  readonly error: string | undefined;
  readonly skipped: boolean;
  /** Whether the item is the final stage, which cannot be skipped. */
  readonly final: boolean;
}

/** A message with which a run was started. */
export interface StageMessage {
  readonly route: string;
  /** The encoded input, or its reference to a blob. */
  readonly data: Buffer;
  readonly headers: Readonly<Record<string, string>>;
}

/** The latest progress that a running handler of a run has reported. */
export interface StageProgress {
  readonly route: string;
  readonly messageId: string;
  readonly value: unknown;
}

/** The progress of an execution, or its summary once it has ended. */
export interface ExecutionStatus extends ExecutionCounts {
  readonly execution: string;
  /** The application that owns the execution: the text before the first dot of its first route, if there is one. */
  readonly application: string | undefined;
  readonly state: ExecutionState;
  readonly labels: Readonly<Record<string, string>>;
  /** The JSON value that the run's handlers have last set with `setState`. */
  readonly stateValue: unknown;
  /** Up to 10 running handlers that have reported progress, oldest first. */
  readonly progress: readonly StageProgress[];
  /** Whether the execution has ended, or is open and idle. Counts of zero do not imply it. */
  readonly finished: boolean;
  /** Set if the execution has failed or was cancelled. */
  readonly reason: EndReason | undefined;
  /** Describes `reason` for people. */
  readonly cause: string | undefined;
  readonly paused: boolean;
  /** Whether redrives cannot make the execution succeed, as after a discard. A skip still may. */
  readonly abandoned: boolean;
  /** Whether a service or broker may still hold messages of the cancelled execution. */
  readonly deletionPending: boolean;
  readonly startedAt: Date;
  readonly closedAt: Date | undefined;
  readonly endedAt: Date | undefined;
  /** When the execution is cancelled if it is still running. */
  readonly deadline: Date | undefined;
  /** When the id, input and result of an ended execution expire, unless its user's share fills first. */
  readonly keptUntil: Date | undefined;
  /** Until when a redrive or a skip resumes a failed execution. It then loses its results and waiting messages. */
  readonly resumableUntil: Date | undefined;
  /** What delays an execution that has not ended, apart from its handlers and retries. */
  readonly waitsFor: readonly WaitReason[];
  /** An estimate of the part of the memory quota that the execution holds. */
  readonly memoryBytes: number;
  /** An estimate of the part of the storage quota that the execution holds. */
  readonly storageBytes: number;
  /** The user whose share holds the execution. It is undefined on a mesh without authentication. */
  readonly user: string | undefined;
  /** Whether the execution was created by `start`, so that its input is stored. */
  readonly canRerun: boolean;
  /** The execution from whose input this one was started. */
  readonly rerunOf: string | undefined;
  /** The trace of the start, or else of the first message, if it was sampled. */
  readonly traceId: string | undefined;
  /** The first messages. It is empty unless `Run.status` has the option `input`. */
  readonly input: readonly StageMessage[];
  /** The final stage, if there is one and `input` was requested. */
  readonly final: StageMessage | undefined;
  /** @internal The encoded result, if it was requested and is not empty. */
  readonly result?: Uint8Array;
  /** Up to 20 waiting joins, first those with failed items. */
  readonly joins: readonly JoinStatus[];
  /** Up to 20 messages that wait for a signal. */
  readonly signals: readonly AwaitedSignal[];
  /** The number of signals that no wait has taken or read, for up to 20 names. */
  readonly untakenSignals: Readonly<Record<string, number>>;
  /** True only in the reply to a signal that the execution already had. */
  readonly duplicate: boolean;
  /** Up to 20 failed items, first those that are not skipped. */
  readonly failures: readonly FailedItem[];
  /** Up to 64 routes that have had a message, by name. */
  readonly routes: Readonly<Record<string, RouteStatus>>;
  /** Why the counts may be wrong. */
  readonly partialReason: string | undefined;
  /** The conditions that keep the execution from finishing, such as a paused queue. */
  readonly warnings: readonly string[];
}

type WireCounts = Omit<ExecutionCounts, "failedAttempts" | "inFlight" | "inHandover" | "skipped" | "held" | "failed"> &
  Partial<Record<"skipped" | "held" | "failed", number>> &
  Record<"failed_attempts" | "in_flight" | "in_handover", number>;

interface WireRoute extends WireCounts {
  route: string;
  next?: string[];
  waits_for?: string[];
  max_failed?: number;
  first_started_at?: string;
  last_finished_at?: string;
  handler_ms?: number;
}

interface WireMessage {
  route: string;
  data?: string;
  headers?: Record<string, string>;
}

type WireItem<T> = Partial<T> & { route: string; message_id?: string };

interface WireStatus extends WireCounts, Pick<ExecutionStatus, "execution" | "state" | "finished"> {
  application?: string;
  labels?: Record<string, string>;
  state_value?: unknown;
  progress?: { route: string; message_id: string; value: unknown }[];
  paused?: boolean;
  abandoned?: boolean;
  deletion_pending?: boolean;
  started_at: string;
  closed_at?: string;
  ended_at?: string;
  reason?: EndReason;
  cause?: string;
  deadline?: string;
  kept_until?: string;
  resumable_until?: string;
  waits_for?: WaitReason[];
  memory_bytes?: number;
  storage_bytes?: number;
  user?: string;
  can_rerun?: boolean;
  rerun_of?: string;
  trace_id?: string;
  input?: WireMessage[];
  final?: WireMessage;
  result?: string;
  routes?: WireRoute[];
  joins?: WireItem<JoinStatus>[];
  untaken_signals?: Record<string, number>;
  duplicate?: boolean;
  signals?: { name: string; route: string; deadline?: string }[];
  failures?: (WireItem<FailedItem> & Pick<FailedItem, "kind">)[];
  partial_reason?: string;
  warnings?: string[];
}

function decodeCounts(wire: WireCounts): ExecutionCounts {
  const {
    published,
    acknowledged,
    discarded,
    ready,
    delayed,
    dead,
    consumers,
    skipped = 0,
    held = 0,
    failed = 0,
  } = wire;
  const { failed_attempts: failedAttempts, in_flight: inFlight, in_handover: inHandover } = wire;
  const totals = { published, acknowledged, failedAttempts, discarded, skipped };
  return { ...totals, ready, inFlight, delayed, inHandover, dead, consumers, held, failed };
}

function decodeDate(text: string | undefined): Date | undefined {
  return text ? new Date(text) : undefined;
}

function decodeRoute(wire: WireRoute): RouteStatus {
  return {
    ...decodeCounts(wire),
    next: wire.next ?? [],
    waitsFor: wire.waits_for ?? [],
    maxFailed: wire.max_failed ?? 0,
    firstStartedAt: decodeDate(wire.first_started_at),
    lastFinishedAt: decodeDate(wire.last_finished_at),
    handlerMs: wire.handler_ms ?? 0,
  };
}

function decodeMessage({ route, data = "", headers = {} }: WireMessage): StageMessage {
  return { route, data: Buffer.from(data, "base64"), headers };
}

function decodeJoin(wire: WireItem<JoinStatus>): JoinStatus {
  const { route, message_id: messageId, final = false, pending = {}, failed = 0, skipped = 0, results = 0 } = wire;
  return { route, messageId, final, pending, failed, skipped, results };
}

function decodeFailure(wire: WireItem<FailedItem> & Pick<FailedItem, "kind">): FailedItem {
  const { route, message_id: messageId, kind, error, skipped = false, final = false } = wire;
  return { messageId, route, kind, error, skipped, final };
}

/** @internal */
export function decodeStatus(wire: WireStatus): ExecutionStatus {
  return {
    execution: wire.execution,
    application: wire.application,
    state: wire.state,
    labels: wire.labels ?? {},
    stateValue: wire.state_value,
    progress: (wire.progress ?? []).map(({ route, message_id: messageId, value }) => ({ route, messageId, value })),
    finished: wire.finished,
    paused: wire.paused ?? false,
    abandoned: wire.abandoned ?? false,
    deletionPending: wire.deletion_pending ?? false,
    startedAt: new Date(wire.started_at),
    closedAt: decodeDate(wire.closed_at),
    endedAt: decodeDate(wire.ended_at),
    reason: wire.reason,
    cause: wire.cause,
    deadline: decodeDate(wire.deadline),
    keptUntil: decodeDate(wire.kept_until),
    resumableUntil: decodeDate(wire.resumable_until),
    waitsFor: wire.waits_for ?? [],
    memoryBytes: wire.memory_bytes ?? 0,
    storageBytes: wire.storage_bytes ?? 0,
    user: wire.user,
    canRerun: wire.can_rerun ?? false,
    rerunOf: wire.rerun_of,
    traceId: wire.trace_id,
    input: (wire.input ?? []).map(decodeMessage),
    final: wire.final && decodeMessage(wire.final),
    ...(wire.result && { result: Buffer.from(wire.result, "base64") }),
    ...decodeCounts(wire),
    routes: Object.fromEntries((wire.routes ?? []).map((route) => [route.route, decodeRoute(route)])),
    joins: (wire.joins ?? []).map(decodeJoin),
    untakenSignals: wire.untaken_signals ?? {},
    duplicate: wire.duplicate ?? false,
    signals: (wire.signals ?? []).map(({ name, route, deadline }) => ({ name, route, deadline: decodeDate(deadline) })),
    failures: (wire.failures ?? []).map(decodeFailure),
    partialReason: wire.partial_reason,
    warnings: wire.warnings ?? [],
  };
}
