// See docs/how-to/transactions.md.

import { limitOf } from "../wire/async.js";
import { invalidArgs } from "../wire/errors.js";
import type { Destination, MessageOptions, Payload } from "../wire/message.js";
import { handleOf, headerRecord, messageRules, packPayload } from "../wire/message.js";
import { uuidV7 } from "../wire/uuid.js";
import { checkOptions, withMethods } from "../wire/validate.js";

/** The connection of an open PostgreSQL transaction, such as a client of `pg`. A pool is outside the transaction. */
export interface Transaction {
  query(text: string, values: unknown[]): PromiseLike<unknown>;
}

// The headers are passed as text, which drivers do not encode as JSON a second time.
const insert =
  "INSERT INTO waybill_outbox (destination, namespace, function, payload, message_group, dedup_id, headers) " +
  "VALUES ($1, $2, $3, $4, $5, $6, $7::text::jsonb)";

/**
 * Inserts a message into the table `waybill_outbox`. `waybill relay` publishes it if the transaction commits. No
 * connection to the mesh is needed. The message continues the current trace, and its `delayMs` and `ttlMs` count from
 * the insert. Resolves with the message's handle, which is empty for a topic, for a stage with `onceField`, with
 * `dedupId`, and with `uniqueKey` unless it replaces. A large input of an app is uploaded before the insert.
 *
 * The driver's errors pass through. Errors that only the mesh can detect are later stored in the row.
 *
 * @throws the same errors as `Client.publish` for an invalid option or job input. The transaction is unchanged.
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
  await tx.query(insert, [to.name, namespace, functionId, payload, group, dedupId, JSON.stringify(headers)]);
  const mayBeDropped = !dedupId.endsWith(messageId) || packed.onceKey || (options.uniqueKey && !options.replace);
  return mayBeDropped ? "" : handleOf(to, messageId);
}

function checkJson(payload: Uint8Array): void {
  try {
    JSON.parse(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(payload));
  } catch (cause) {
    throw invalidArgs("the job data is not valid JSON: pass JSON.stringify(input)", { cause });
  }
}
