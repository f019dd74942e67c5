import { existsSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { App } from "../application/app.js";
import { errorText, invalidArgs, quote } from "../wire/errors.js";

/** Imports an ES module or a CommonJS module, and returns the app that it exports as `app` or as its default. */
export async function loadApp(path: string): Promise<App> {
  type Exports = { app?: unknown; default?: Exports } | undefined;
  const exports = (await import(pathToFileURL(path).href).catch((cause: unknown) => {
    if (!existsSync(path))
      throw invalidArgs(`${quote(path)} does not exist: pass the path of a JavaScript or TypeScript module`);
    if ((cause as NodeJS.ErrnoException | undefined)?.code !== "ERR_UNKNOWN_FILE_EXTENSION") throw cause;
    throw invalidArgs(`${errorText(cause)}: compile the module to JavaScript first`, { cause });
  })) as Exports;
  const app = [exports, exports?.default].flatMap((e) => [e?.app, e?.default]).find((value) => value instanceof App);
  if (app) return app;
  throw invalidArgs(`${quote(path)} exports no app: export the result of createApp() as app or as the default`);
}
