// The form in which the inputs and results of an app are sent.

import { createHash } from "node:crypto";
import type { Limit } from "./async.js";
import { WaybillError } from "./errors.js";

const parallelUploads = 8;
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

/** A blob store is unreachable or refuses the credentials. A handler that fails with it is snoozed. */
export class BlobStoreError extends WaybillError {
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

/** Stores the blobs of the payloads, a few at a time, and calls limit for each. It returns undefined if there are none. */
export function uploadBlobs(payloads: readonly Packed[], limit: () => Limit): Promise<void> | undefined {
  const blobs = payloads.flatMap(({ blob }) => blob ?? []);
  return blobs.length > 0 ? uploadAll(blobs, limit) : undefined;
}

async function uploadAll(blobs: PendingBlob[], limit: () => Limit): Promise<void> {
  const errors: unknown[] = [];
  const drain = async () => {
    for (let blob = blobs.pop(); blob && errors.length === 0; blob = blobs.pop()) {
      await blob.upload(limit()).catch((error: unknown) => errors.push(error));
    }
  };
  await Promise.all(Array.from({ length: parallelUploads }, drain));
  if (errors.length > 0) throw errors[0];
}
