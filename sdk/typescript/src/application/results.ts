import type { ExactCodec } from "./exact-codec.js";
import type { Schema } from "./schema.js";

/** A stage whose result has the type R. */
export interface ResultSource<R> {
  readonly name: string;
  handle(id: string): { result(): Promise<R> };
  /** @internal */
  readonly spec: { readonly fullName: string; readonly result: ExactCodec };
}

/** The type of a handler's `results`, given the type of the stage's option `results`. */
export type ResultsOf<O> = O extends Schema<unknown, infer T> ? Results<T> : O extends true ? Results : undefined;

/** @internal A result that is not decoded yet. */
export interface LazyResult {
  /** The results of a unit test have only a stage. */
  readonly route?: string;
  readonly stage: string;
  /** Returns the value or a promise for it. codec replaces the one that the reading stage would choose. */
  read(codec?: ExactCodec): unknown;
}

/**
 * The results of a join's members, in no particular order. Members that return `undefined` or `null` have none. Read
 * them with `for await` before the handler returns. Each iteration requests them again, one page at a time, and
 * outlasts an outage of the mesh.
 *
 * An error of an iteration ends the attempt, even if the handler catches it. A result that this version cannot decode
 * hands the message back, and an unreachable blob store snoozes it. Neither consumes an attempt.
 */
export class Results<T = unknown> implements AsyncIterable<T> {
  /** The number of results of all stages. */
  readonly count: number;
  /** The number of failed items that were skipped, including those of inner joins. */
  readonly skipped: number;
  /** The name of the signal that has released the message of `emitOn`. It is undefined after a timeout. */
  readonly signal: string | undefined;
  readonly #pages: () => AsyncIterable<readonly LazyResult[]>;

  /** @internal */
  constructor(count: number, skipped: number, pages: () => AsyncIterable<readonly LazyResult[]>, signal?: string) {
    this.signal = signal;
    this.count = count;
    this.skipped = skipped;
    this.#pages = pages;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<T, void, undefined> {
    for await (const page of this.#pages()) {
      for (const result of page) yield result.read() as T;
    }
  }

  /** Yields each result with the name of its stage, without the app's name. */
  async *entries(): AsyncGenerator<[stage: string, value: T], void, undefined> {
    for await (const page of this.#pages()) {
      for (const result of page) yield [result.stage, (await result.read()) as T];
    }
  }

  /** Yields the results of one stage, decoded with its `resultSchema`. It does not decode the others. */
  of<R>(stage: ResultSource<R>): AsyncIterable<NonNullable<R>> {
    return { [Symbol.asyncIterator]: () => this.#select(stage) };
  }

  /** Resolves with all results, which must fit into memory. */
  toArray(): Promise<T[]> {
    return Array.fromAsync(this);
  }

  async *#select<R>({ name, spec }: ResultSource<R>): AsyncGenerator<NonNullable<R>> {
    for await (const page of this.#pages()) {
      for (const { route, stage, read } of page) {
        if (route ? route === spec.fullName : stage === name) yield read(spec.result) as NonNullable<R>;
      }
    }
  }
}
