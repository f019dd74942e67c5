// A program can load several copies of this package: as an ES module, as CommonJS, and inside bundles.

import { AsyncLocalStorage } from "node:async_hooks";

/** Makes `instanceof type` accept the instances of every copy of the class. Subclasses keep the usual check. */
export function brand(type: abstract new (...args: never[]) => object, name: string): void {
  const mark = Symbol.for(`waybill.${name}`);
  Object.defineProperty(type.prototype, mark, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value: Record<symbol, unknown> | null | undefined): boolean {
      return this === type ? value?.[mark] === true : Function.prototype[Symbol.hasInstance].call(this, value);
    },
  });
}

/** Returns the storage that all copies use under this name. */
export function sharedStorage<T>(name: string): AsyncLocalStorage<T> {
  const globals = globalThis as Record<symbol, AsyncLocalStorage<T> | undefined>;
  const key = Symbol.for(`waybill.${name}`);
  globals[key] ??= new AsyncLocalStorage();
  return globals[key];
}
