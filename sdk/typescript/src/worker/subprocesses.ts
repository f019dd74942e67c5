// Tinypool cannot start a process group, so the subprocesses of a handler are found by their parents and, on
// Linux, by a variable that they inherit.

import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";

/** The variable that has a unique value in each handler process. It identifies a subprocess whose parent has exited. */
export const markVariable = "WAYBILL_HANDLER_PROCESS";

/** Kills the descendants of a handler process, and optionally the process. On Windows, they end with their parent. */
export function killSubprocesses(root: number, mark: string | undefined, includesRoot: boolean): void {
  const processes = listProcesses();
  const found = new Set([root]);
  for (const [id] of mark ? processes : []) {
    const environment = ignoreFailure(() => readFileSync(`/proc/${id}/environ`));
    if (id && environment?.includes(`${markVariable}=${mark}`)) found.add(id);
  }
  for (const pid of found) for (const [id, parent] of processes) if (id && parent === pid) found.add(id);
  found.delete(root);
  // The root ends first, so that its handler cannot react, unless it is the process that sends the signals.
  const ids = !includesRoot ? found : root === process.pid ? [...found, root] : [root, ...found];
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
