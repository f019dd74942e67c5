// The entry points import this module first. In an ES module bundle, esbuild replaces `require` with a function that
// throws unless a global `require` exists. The NATS client and the S3 library need it for Node.js's own modules.

import { createRequire } from "node:module";

if (typeof require === "function") {
  try {
    require("node:net");
  } catch {
    Object.assign(globalThis, { require: createRequire(process.execPath) });
  }
}
