/** Whether the runtime is Node.js itself, rather than Bun or Deno. */
export const isNode = !process.versions.bun && !process.versions.deno;
