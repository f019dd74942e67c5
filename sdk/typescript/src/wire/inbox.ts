import type { Msg } from "@nats-io/transport-node";
import type { Connection } from "./connection.js";

/** A request that waits for its reply. */
export interface Waiter {
  onReply(msg: Msg): void;
  onConnected(): void;
  /** NATS has denied a publish, which may be that of another request. */
  onDenied(subject: string): void;
  onEnded(): void;
}

/**
 * Passes replies and the events of a connection to its pending requests. They share one subscription and one listener
 * per event, so that the cost of a request does not depend on how many others are pending.
 */
export class Inbox {
  static readonly #byConnection = new WeakMap<Connection, Inbox>();
  readonly #prefix: string;
  readonly #waiters = new Map<string, Waiter>(); // by reply subject
  #lastId = 0;

  /** Returns the inbox of a connection, which ends with that connection. */
  static of(connection: Connection): Inbox {
    const inbox = Inbox.#byConnection.get(connection) ?? new Inbox(connection);
    Inbox.#byConnection.set(connection, inbox);
    return inbox;
  }

  private constructor(private readonly connection: Connection) {
    this.#prefix = connection.newInbox();
    const notify = (call: (waiter: Waiter) => void) => this.#waiters.forEach(call);
    connection.subscribe(`${this.#prefix}.*`, (msg) => this.#waiters.get(msg.subject)?.onReply(msg));
    connection.on("connected", () => notify((waiter) => waiter.onConnected()));
    connection.on("denied", (subject) => notify((waiter) => waiter.onDenied(subject)));
    connection.on("ended", () => notify((waiter) => waiter.onEnded()));
  }

  /** Adds a request until remove is called. The default of its reply subject is a new one in this inbox. */
  add(waiter: Waiter, ownSubject?: string): { reply: string; remove(): void } {
    const reply = ownSubject ?? `${this.#prefix}.${++this.#lastId}`;
    const route = ownSubject === undefined ? undefined : this.connection.subscribe(reply, (msg) => waiter.onReply(msg));
    this.#waiters.set(reply, waiter);
    const remove = () => {
      this.#waiters.delete(reply);
      if (route) this.connection.unsubscribe(route);
    };
    return { reply, remove };
  }
}
