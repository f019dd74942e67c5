// See docs/how-to/transactions.md.

import { limitOf } from "../wire/async.js";
import type { Payload } from "../wire/codec.js";
import { invalidArgs } from "../wire/errors.js";
import type { Destination, MessageOptions } from "../wire/message.js";
import { handleOf, headerRecord, messageRules, packPayload } from "../wire/message.js";
import { checkName, queuePrefix } from "../wire/names.js";
import { uploadBlobs } from "../wire/packed.js";
import { uuidV7 } from "../wire/uuid.js";
import { checkOptions, withMethods } from "../wire/validate.js";
import { packEnding } from "./execution.js";
import { awaited, outboxInputs } from "./inserted.js";
import { type CloseExecutionOptions, rules } from "./options.js";

/** The connection of an open PostgreSQL transaction, such as a client of `pg`. A pool is refused. */
export interface Transaction {
  query(text: string, values: unknown[]): PromiseLike<unknown>;
}

// The headers are passed as text, which drivers do not encode as JSON a second time.
const insert =
  "INSERT INTO waybill_outbox (destination, namespace, function, payload, message_group, dedup_id, headers) " +
  "VALUES ($1, $2, $3, $4, $5, $6, $7::text::jsonb)";
const insertRequestRow = "INSERT INTO waybill_outbox (destination, payload) VALUES ($1, $2)";
// An insert takes this lock anyway. Outside a transaction, PostgreSQL refuses it with the SQLSTATE below.
const requireTransaction = "LOCK TABLE waybill_outbox IN ROW EXCLUSIVE MODE";
const noActiveTransaction = "25P01";

/**
 * Inserts a message into the table `waybill_outbox`. `waybill relay` publishes it if the transaction commits. No
 * connection to the mesh is needed. The message continues the current trace, and its `delayMs` and `ttlMs` count from
 * the insert. Resolves with the message's handle, which is empty for a topic, for a stage with `onceField`, with
 * `dedupId`, and with `uniqueKey` unless it replaces. A large input of an app is uploaded before the insert.
 *
 * The driver's errors pass through. Errors that only the mesh can detect are later stored in the row.
 *
 * @throws the same errors as `Client.publish` for an invalid option or job input, and INVALID_ARGS for a pool or a
 * connection without a transaction. The transaction is unchanged.
 */
export async function publishTx(
  tx: Transaction,
  to: Destination,
  data: Payload,
  options: MessageOptions = {},
): Promise<string> {
  withMethods("query")(tx, "transaction");
  const packed = packPayload(to, data);
  checkOptions("publishTx", options, messageRules);
  const messageId = uuidV7();
  const {
    "Waybill-Function": functionId = null,
    "Waybill-Group": group = null,
    "Nats-Msg-Id": dedupId = `waybill-id:${messageId}`,
    ...headers
  } = headerRecord(to, options, packed.onceKey);
  if (Object.values(headers).some((value) => /\p{Surrogate}/u.test(value))) {
    throw invalidArgs("a header has a lone surrogate, which PostgreSQL cannot store: encode it");
  }
  const namespace = functionId && to.path.split(".")[1];
  const payload = Buffer.from(packed.data);
  if (functionId && payload.length > 0) checkJson(payload);
  await packed.blob?.upload(limitOf(Infinity));
  await insertRow(tx, insert, [to.name, namespace, functionId, payload, group, dedupId, JSON.stringify(headers)]);
  if (to.name.startsWith(queuePrefix)) outboxInputs.add(to.name.slice(queuePrefix.length, to.name.lastIndexOf("/")));
  const mayBeDropped = !dedupId.endsWith(messageId) || packed.onceKey || (options.uniqueKey && !options.replace);
  if (mayBeDropped) return "";
  const handle = handleOf(to, messageId);
  if (handle) awaited.handles.add(handle);
  return handle;
}

/**
 * Like `publishTx`, for `Client.closeExecution`. The relay sends the close once no row with input for the execution is
 * left, so it follows every `publishTx` of this transaction and of those that have committed earlier.
 */
export async function closeTx(
  tx: Transaction,
  execution: string,
  options: Pick<CloseExecutionOptions, "final" | "onEnd"> = {},
): Promise<void> {
  withMethods("query")(tx, "transaction");
  checkOptions("closeTx", options, { final: rules.closeExecution.final, onEnd: rules.closeExecution.onEnd });
  const { wire, messages } = packEnding(checkName("execution", execution), options);
  await uploadBlobs(messages, limitOf(Infinity));
  await insertRequest(tx, execution, wire, "/close");
}

/** @internal Inserts the row that starts an execution or, with the suffix, closes it. */
export async function insertRequest(
  tx: Transaction,
  execution: string,
  request: object,
  suffix: "" | "/close" = "",
): Promise<void> {
  await insertRow(tx, insertRequestRow, [`/start/${execution}${suffix}`, Buffer.from(JSON.stringify(request))]);
  awaited.executions.add(execution);
}

/** Runs an insert, unless tx would commit it by itself. */
async function insertRow(tx: Transaction, text: string, values: unknown[]): Promise<void> {
  try {
    await tx.query(requireTransaction, []);
  } catch (cause) {
    if ((cause as { code?: unknown } | undefined)?.code !== noActiveTransaction) throw cause;
    const remedy = "pass the client that has run BEGIN, not the pool";
    throw invalidArgs(`nothing was inserted, because the connection is in no transaction: ${remedy}`, { cause });
  }
  await tx.query(text, values);
}

function checkJson(payload: Uint8Array): void {
  try {
    JSON.parse(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(payload));
  } catch (cause) {
    throw invalidArgs("the job data is not valid JSON: pass JSON.stringify(input)", { cause });
  }
}
