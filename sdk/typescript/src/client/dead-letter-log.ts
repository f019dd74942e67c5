// The log record of a dead letter. Error trackers take the Error in its field err.

import { splitStack } from "../wire/failure.js";
import { decodeLabels, encodeLabels, type Labels } from "../wire/labels.js";
import type { Logger } from "../wire/logger.js";
import { queuePrefix } from "../wire/names.js";

/** Describes a dead letter that no handler's error has caused. */
export interface DeadLetterNotice {
  message_id: string;
  queue: string;
  function?: string;
  attempt: number;
  reason: string;
  error: string;
  labels?: Labels;
}

/** Logs a dead letter. The Error is rebuilt from the failure's text, because the handler may run in another process. */
export function logDeadLetter(log: Logger, fields: object, { error, stack }: ReturnType<typeof splitStack>): void {
  const err = Object.assign(new Error(error), { stack: stack ?? error });
  log.error("message is dead-lettered", { ...fields, error, ...(stack && { stack }), err });
}

export function logNotice(log: Logger, notice: DeadLetterNotice): void {
  const { message_id, queue, attempt, reason: outcome, labels = {} } = notice;
  const [execution, stage] = queue.slice(queuePrefix.length).split("/");
  const source = queue.startsWith(queuePrefix) ? { execution, stage } : { job: notice.function };
  const fields = { ...source, message_id, attempt, ...decodeLabels(encodeLabels(labels), "label."), outcome };
  logDeadLetter(log, fields, splitStack(notice.error));
}
