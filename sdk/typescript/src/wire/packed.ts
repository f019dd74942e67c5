// The form in which the inputs and results of an app are sent.

import { createHash } from "node:crypto";
import { type Limit, sleep } from "./async.js";
import { isTransient, WaybillError } from "./errors.js";

const parallelUploads = 8;
const [minUploadBackoffMs, maxUploadBackoffMs] = [250, 5000];
const maxInlineNearLimit = 2 << 10;

export const maxInlineBytes = 64 << 10;

/** Returns the largest inline size for the next value of an acknowledgment or start that has used some bytes. */
export function maxInlineAfter(used: number, limit: number): number {
  return used > limit / 2 ? maxInlineNearLimit : maxInlineBytes;
}

/** A large value, which must be stored before its reference is sent. */
export interface PendingBlob {
  readonly data: Uint8Array;
  upload(limit: Limit): Promise<void>;
}

/** A payload that is ready to be sent. If blob is set, data is a reference to it. */
export interface Packed {
  readonly data: Uint8Array;
  readonly blob?: PendingBlob | undefined;
  readonly onceKey?: string | undefined;
}

/** The purpose of a message. All but an item are held until other messages have finished. */
export type Role = "item" | "join" | "final";

/** A read from a blob store has failed because of an outage or the credentials. A handler that throws it is snoozed. */
export class BlobReadError extends WaybillError {
  constructor(detail: string, options?: ErrorOptions) {
    super("UNAVAILABLE", detail, options);
  }
}

export const sizeRemedy = "set the option blobs of createApp, or store the data elsewhere and send a reference";

export function sha256(data: string | Uint8Array): string {
  return createHash("sha256").update(data).digest("hex");
}

/** Returns the value of the header Waybill-Once-Key for any text. */
export function onceKeyOf(text: string): string {
  return /^[!-~]{1,256}$/.test(text) && !text.startsWith("sha256:") ? text : `sha256:${sha256(text)}`;
}

/**
 * Stores the blobs of the payloads, a few at a time. It returns undefined if there are none. If onRetry is set, a failed
 * upload is repeated until the limit.
 */
export function uploadBlobs(payloads: readonly Packed[], limit: Limit, onRetry?: OnRetry): Promise<void> | undefined {
  const blobs = payloads.flatMap(({ blob }) => blob ?? []);
  return blobs.length > 0 ? uploadAll(blobs, limit, onRetry) : undefined;
}

type OnRetry = (error: unknown) => void;

async function uploadAll(blobs: PendingBlob[], limit: Limit, onRetry: OnRetry | undefined): Promise<void> {
  const errors: unknown[] = [];
  const drain = async () => {
    for (let blob = blobs.pop(); blob && errors.length === 0; blob = blobs.pop()) {
      await upload(blob, limit, onRetry).catch((error: unknown) => errors.push(error));
    }
  };
  await Promise.all(Array.from({ length: parallelUploads }, drain));
  if (errors.length > 0) throw errors[0];
}

async function upload(blob: PendingBlob, limit: Limit, onRetry: OnRetry | undefined): Promise<void> {
  for (let backoffMs = minUploadBackoffMs; ; backoffMs = Math.min(2 * backoffMs, maxUploadBackoffMs)) {
    try {
      return await blob.upload(limit);
    } catch (error) {
      if (!onRetry || !isTransient(error) || performance.now() + backoffMs >= limit.deadline) throw error;
      onRetry(error);
    }
    await sleep(backoffMs, limit.signal);
  }
}
