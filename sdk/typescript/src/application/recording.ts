// Takes the place of the mesh while runHandler calls a handler.

import { Client, type Link } from "../client/client.js";
import { decodeStatus, type ExecutionStatus } from "../client/execution-status.js";
import { checkHandle, MessageHandle, type Receipt } from "../client/handle.js";
import { type EnqueueOptions, type PublishOptions, type RequestOptions, rules } from "../client/options.js";
import { ScopedClient } from "../client/scoped.js";
import { encodeWith, nativeCodec, type Payload } from "../wire/codec.js";
import { WaybillError } from "../wire/errors.js";
import type { Destination, Message, MessageOptions } from "../wire/message.js";
import { encodeHeaders, handleOf, job, packPayload } from "../wire/message.js";
import { checkName, queuePrefix, topicPrefix } from "../wire/names.js";
import { sharedStorage } from "../wire/shared.js";
import { uuidV7 } from "../wire/uuid.js";
import { checkOptions, signalName } from "../wire/validate.js";
import { BoundStage } from "./bound-stage.js";
import type { EndingOptions } from "./ending.js";

/** A message for a job or stage that a handler has sent. */
export interface Enqueued {
  /** The function id or route. That of a job or stage starts with its app's name. */
  readonly name: string;
  /** The decoded input. For a destination from `queue()` or `job()`, it is the payload. */
  readonly input: unknown;
  readonly options: MessageOptions;
  /** Set for a call of a stage's `enqueue`. */
  readonly execution?: string;
}

/** A run that a handler has started. */
export interface Started {
  readonly execution: string;
  readonly inputs: readonly Enqueued[];
  /** Set if the run has a final stage. */
  readonly final?: Enqueued;
  /** The other options of the start, such as `deadlineMs` and `onEnd`. */
  readonly options: object;
}

/** A signal that a handler has sent. */
export interface Signaled {
  readonly execution: string;
  readonly name: string;
  readonly value: unknown;
  readonly options: object;
}

/** A message that a handler has published to a topic. */
export interface Published {
  readonly topic: string;
  readonly data: Payload;
  readonly options: MessageOptions;
}

/** @internal Holds the recording of the runHandler call that has started the current callback. */
export const recordingScope = sharedStorage<Recording>("recording");

/** @internal Collects what a handler would have sent to the mesh. */
export class Recording {
  readonly enqueued: Enqueued[] = [];
  readonly started: Started[] = [];
  readonly signals: Signaled[] = [];
  readonly published: Published[] = [];

  /** Validates and records a message. input replaces the payload in the record. */
  addMessage(to: Destination, data: Payload, options: MessageOptions, input?: unknown): Receipt {
    const packed = packPayload(to, data);
    encodeHeaders(to, options, packed.onceKey);
    input ??= to.decode ? to.decode(packed.blob?.data ?? packed.data) : data;
    if (to.functionId) {
      this.enqueued.push({ name: to.functionId, input, options });
    } else if (to.name.startsWith(topicPrefix)) {
      this.published.push({ topic: to.name.slice(topicPrefix.length), data, options });
    } else {
      const [execution = "", name = ""] = to.name.slice(queuePrefix.length).split("/");
      this.enqueued.push({ name, input, options, execution });
    }
    const messageId = uuidV7();
    return {
      ...{ messageId, handle: newHandle(handleOf(to, messageId)), duplicate: false, keyHeld: false },
      ...{ replaced: undefined, seq: 0, broker: "", durability: "none", listeners: 0 },
    };
  }

  /** Records a start whose inputs and options are valid. */
  addStart(execution: string, inputs: readonly BoundStage[], start: EndingOptions & { execution?: unknown }): void {
    const { execution: _, final, ...options } = start;
    const bound = final instanceof BoundStage ? final : final?.bind({});
    this.started.push({ execution, inputs: inputs.map(describe), ...(bound && { final: describe(bound) }), options });
  }

  /** Records a signal with a valid value, and returns the status of a run that has just begun. */
  addSignal(execution: string, name: string, value: unknown, options: object): ExecutionStatus {
    signalName(name, "signal name");
    this.signals.push({ execution, name, value, options });
    return decodeStatus({
      ...{ execution, state: "running", finished: false, started_at: new Date().toISOString() },
      ...{ published: 0, acknowledged: 0, failed_attempts: 0, discarded: 0 },
      ...{ ready: 0, in_flight: 0, delayed: 0, in_handover: 0, dead: 0, consumers: 0 },
    });
  }
}

function describe({ message: { spec, data, options } }: BoundStage): Enqueued {
  return { name: spec.fullName, input: spec.input.decode(data), options };
}

function unsupported(): never {
  const fault = "a handler in runHandler has no mesh, and only enqueues, starts, signals and publishes are recorded";
  throw new WaybillError("UNSUPPORTED", `${fault}: test other calls with startMesh and a real delivery`);
}

function newHandle(id: string): MessageHandle {
  return new MessageHandle(id, unsupported, (result) => result);
}

// A handler or a set-up hook can keep its client, so each call looks up its recording.
function current(): Recording {
  return recordingScope.getStore() ?? unsupported();
}

/** @internal Returns the link of an app during a recording. Whatever its client does not record is UNSUPPORTED. */
export function recordingLink(namespace: string): Link {
  const recorded: Partial<Client> = {
    async publish(to: Destination, data: Payload, options: PublishOptions = {}) {
      checkOptions("publish", options, rules.publish);
      return current().addMessage(to, data, options);
    },
    async publishMany(messages: readonly Message[], options: RequestOptions = {}) {
      checkOptions("publishMany", options, rules.request);
      for (const message of messages) checkOptions("a message", message, rules.message);
      return messages.map(({ to, data, ...rest }) => current().addMessage(to, data, rest));
    },
    async enqueue(queue: string, functionId: string, input: unknown, options: EnqueueOptions = {}) {
      checkOptions("enqueue", options, rules.enqueue);
      const to = job(queue, options.namespace ?? namespace, functionId);
      return current().addMessage(to, encodeWith(nativeCodec, "the job's input", input), options, input);
    },
    async signalExecution(execution: string, name: string, value: unknown = true, options = {}) {
      encodeWith(nativeCodec, "the signal's value", value);
      return current().addSignal(checkName("execution", execution), name, value, options);
    },
    message: (handle) => newHandle(checkHandle(handle)),
    scoped: (execution) => new ScopedClient(client, execution),
  };
  const methods = Object.getOwnPropertyNames(Client.prototype).filter((name) => name !== "constructor");
  const refused = Object.fromEntries(methods.map((name) => [name, async () => unsupported()]));
  const client = { ...refused, ...recorded } as Client;
  return {
    client,
    name: "test",
    get connection() {
      return unsupported();
    },
  };
}
