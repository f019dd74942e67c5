import type { Msg, MsgHdrs } from "@nats-io/transport-node";
import { completes, type Limit, sleep, within } from "./async.js";
import { jsonCodec } from "./codec.js";
import type { Connection, Route } from "./connection.js";
import { isTransient, replyError, WaybillError } from "./errors.js";
import { Inbox, type Waiter } from "./inbox.js";

const repeatIntervalMs = 2000;
export const retryDelayMs = 250;

export interface Request {
  subject: string;
  data: string | Uint8Array;
  /** Describes the request in a FORBIDDEN error, such as "register as a worker". */
  action: string;
  headers?: MsgHdrs;
  /** The default is a new subject in the connection's inbox. */
  reply?: string | undefined;
  /**
   * Marks the request as idempotent. It is sent again at this interval, which may be Infinity, and after a reconnect.
   */
  repeatMs?: number;
}

export function isNoResponders(msg: Msg): boolean {
  return msg.headers?.code === 503 && msg.data.length === 0;
}

/** Sends a request as soon as the client is connected, and returns the first reply, which may have status 503. */
export async function exchange(connection: Connection, request: Request, limit: Limit): Promise<Msg> {
  limit.signal?.throwIfAborted();
  if (connection.endError) throw connection.endError;
  const { subject, repeatMs } = request;
  const result = Promise.withResolvers<Msg>();
  let wasSent = false;
  const send = () => {
    if ((wasSent && repeatMs === undefined) || performance.now() >= limit.deadline) return;
    try {
      wasSent = connection.publish(subject, request.data, reply, request.headers) || wasSent;
    } catch (error) {
      result.reject(error);
    }
  };
  const unanswered = (event: string) =>
    new WaybillError("TIMEOUT", `the request to ${subject} ${event} and may have taken effect`);
  const waiter: Waiter = {
    onReply: result.resolve,
    onConnected: send,
    onDenied: (denied) => denied === subject && result.reject(connection.forbidden(request.action)),
    onEnded: () => result.reject(wasSent ? unanswered("had no reply when the client closed") : connection.endError),
  };
  const { reply, remove } = Inbox.of(connection).add(waiter, request.reply);
  const timer = Number.isFinite(repeatMs) ? setInterval(send, repeatMs) : undefined;
  try {
    send();
    return await within(result.promise, limit, () => (wasSent ? unanswered("timed out") : connection.notConnected()));
  } finally {
    clearInterval(timer);
    remove();
  }
}

/** Decodes the JSON reply of a service, and throws the error that it contains. */
export function decodeReply<T>(msg: Msg, subject: string): T {
  if (isNoResponders(msg)) {
    const remedy = "check `waybill mesh stats` or run `waybill up`";
    throw new WaybillError("UNAVAILABLE", `no service is available for ${subject} (${remedy})`);
  }
  let body: unknown;
  try {
    body = msg.json();
  } catch (cause) {
    throw new WaybillError("INTERNAL", `invalid reply on ${subject}: it is not JSON`, { cause });
  }
  const error = replyError(body);
  if (error) throw error;
  // These values belong to the application, so their large integers must not be rounded.
  const status = body as { state_value?: unknown; progress?: unknown } | null;
  if (!status?.state_value && !status?.progress) return body as T;
  const { state_value, progress } = jsonCodec.decode(msg.data) as typeof status;
  return { ...status, state_value, progress } as T;
}

/**
 * Sends an idempotent JSON request to a service. If repeats is set, as it is by default on a cluster, it repeats the
 * request until a failover is over. holdMs is the time for which the service may hold back its reply. A string body is
 * already JSON.
 */
export async function requestService<T>(
  connection: Connection,
  verb: string,
  body: unknown,
  action: string,
  limit: Limit,
  {
    repeats = connection.isClustered,
    holdMs = 0,
    headers,
  }: { repeats?: boolean; holdMs?: number; headers?: MsgHdrs } = {},
): Promise<T> {
  const subject = connection.prefix + verb;
  const repeatMs = repeats ? holdMs + repeatIntervalMs : Infinity;
  const data = typeof body === "string" ? body : JSON.stringify(body);
  const request = { subject, data, action, repeatMs, ...(headers && { headers }) };
  const began = performance.now();
  for (;;) {
    let isRestart = false;
    try {
      const reply = await exchange(connection, request, limit);
      isRestart = isNoResponders(reply) && connection.mayBeRestarting(began);
      return decodeReply<T>(reply, subject);
    } catch (error) {
      const hasTime = limit.deadline - performance.now() > 2 * retryDelayMs;
      if (!(repeats || isRestart) || !isTransient(error) || !hasTime || connection.endError) throw error;
    }
    await sleep(retryDelayMs, limit.signal);
  }
}

/** Reports whether NATS denies a new subscription. That takes a round trip on a server with authentication. */
export async function isDenied(connection: Connection, route: Route, limit: Limit): Promise<boolean> {
  while (connection.isSecured) {
    const flushed = connection.flush();
    if ((await completes(flushed, limit.deadline - performance.now(), limit.signal)) && (await flushed)) break;
    await sleep(retryDelayMs, limit.signal);
    limit.signal?.throwIfAborted();
    if (connection.endError || performance.now() >= limit.deadline)
      throw connection.endError ?? connection.notConnected();
  }
  return route.isDenied;
}

/**
 * Reports whether the client may reply to a request. The sender chooses the reply subject, so an unchecked one would
 * let it publish to the mesh's own subjects with this client's permissions.
 */
export function hasSafeReply({ reply = "" }: Msg): boolean {
  return Buffer.byteLength(reply) <= 1024 && !/^(wb\.|\$)/.test(reply);
}
