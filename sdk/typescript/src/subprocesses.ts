// Tinypool cannot start a process group, so the subprocesses of a handler are found by their parents.

import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";

/** Returns the ids of all descendants of a process. On Windows it returns none, because they end with their parent. */
export function subprocessesOf(root: number): number[] {
  const processes = listProcesses();
  const found = new Set([root]);
  for (const pid of found) for (const [id, parent] of processes) if (id && parent === pid) found.add(id);
  return [...found].slice(1);
}

export function killProcesses(ids: readonly number[]): void {
  for (const id of ids) ignoreFailure(() => process.kill(id, "SIGKILL"));
}

/** Returns the id of each process and that of its parent. */
function listProcesses(): number[][] {
  if (process.platform !== "linux") {
    const listing = ignoreFailure(() => execFileSync("ps", ["-A", "-o", "pid=", "-o", "ppid="], { encoding: "utf8" }));
    return (listing ?? "").split("\n").map((line) => line.trim().split(/\s+/).map(Number));
  }
  // Many container images have no ps.
  return (ignoreFailure(() => readdirSync("/proc")) ?? []).filter(Number).map((id) => {
    const stat = ignoreFailure(() => readFileSync(`/proc/${id}/stat`, "latin1")) ?? "";
    return [Number(id), Number(stat.slice(stat.lastIndexOf(")")).split(" ")[2])];
  });
}

/** A process can exit at any time, which fails the operations on it. */
function ignoreFailure<T>(operation: () => T): T | undefined {
  try {
    return operation();
  } catch {
    return undefined;
  }
}
