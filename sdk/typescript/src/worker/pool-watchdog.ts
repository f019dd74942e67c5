// A thread of a handler process. It ends the process once the worker has died, even if its event loop is blocked.

import { workerData } from "node:worker_threads";
import { killSubprocesses } from "./subprocesses.js";

const { parent, mark } = workerData as { parent: number; mark: string | undefined };

setInterval(() => process.ppid === parent || killSubprocesses(process.pid, mark, true), 1000);
