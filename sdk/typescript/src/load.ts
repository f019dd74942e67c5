import { pathToFileURL } from "node:url";
import { App } from "./app.js";
import { invalidArgs, quote } from "./errors.js";

/** Imports an ES module or a CommonJS module, and returns the app that it exports as `app` or as its default. */
export async function loadApp(path: string): Promise<App> {
  type Exports = { app?: unknown; default?: Exports } | undefined;
  const exports = (await import(pathToFileURL(path).href)) as Exports;
  const app = [exports, exports?.default].flatMap((e) => [e?.app, e?.default]).find((value) => value instanceof App);
  if (app) return app;
  throw invalidArgs(`${quote(path)} exports no app: export the result of createApp() as app or as the default`);
}
