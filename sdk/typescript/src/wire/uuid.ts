import { randomUUID } from "node:crypto";

/**
 * Returns a UUID of version 7, which starts with the current time. It does not use `randomUUIDv7` of `node:crypto`,
 * because Deno 2.9.10 and Node.js 26.0 lack that function.
 */
export function uuidV7(): string {
  const milliseconds = Date.now().toString(16).padStart(12, "0");
  return `${milliseconds.slice(0, 8)}-${milliseconds.slice(8)}-7${randomUUID().slice(15)}`;
}
