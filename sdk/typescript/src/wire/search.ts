import { sleep } from "./async.js";

const headStartMs = 200;
const maxBackoffMs = 2000;
const backoffDoublings = 4;

/** Returns the delay before a connection attempt, counted from 0. It doubles from 125 ms to 2 s, and half is random. */
export function backoffMs(attempt: number): number {
  const delayMs = maxBackoffMs / 2 ** Math.max(backoffDoublings - attempt, 0);
  return (delayMs * (1 + Math.random())) / 2;
}

/**
 * Returns the first address whose probe succeeds, or undefined once the signal aborts. Each address has a head start
 * over the next and is retried independently, so one that drops packets delays no other.
 */
export async function search(
  addresses: readonly string[],
  firstAttempt: number,
  probe: (address: string, signal: AbortSignal) => Promise<void>,
  signal: AbortSignal,
): Promise<string | undefined> {
  const success = new AbortController();
  const ended = AbortSignal.any([signal, success.signal]);
  let found: string | undefined;
  const retry = async (address: string, delayMs: number) => {
    await sleep(delayMs, ended);
    for (let attempt = firstAttempt; !ended.aborted; attempt++) {
      try {
        await probe(address, ended);
        found ??= address;
        success.abort();
      } catch {
        await sleep(backoffMs(attempt + 1), ended);
      }
    }
  };
  const firstMs = backoffMs(firstAttempt);
  await Promise.all(addresses.map((address, i) => retry(address, firstMs + i * headStartMs)));
  return found;
}
