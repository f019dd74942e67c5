import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { createInterface } from "node:readline";
import { test } from "node:test";
import type { NatsConnection } from "@nats-io/transport-node";
import { Dialer } from "../src/wire/dialer.js";
import { filterInput, guardSubjects } from "../src/wire/subject-guard.js";

test("carriage returns are replaced in subjects but not in payloads, however the input is split", () => {
  const stream = (cr: string) =>
    `PING\r\nMSG a${cr}7 1 _CALL.a.x${cr}y 12\r\nMSG a\rb 1 0\n\r\nHMSG b 2 r${cr} 2 3\r\n\r\n\r\r\nMSG c 1 0\r\n\r\nPONG\r\n`;
  const input = stream("\r");
  for (let size = 1; size <= input.length; size++) {
    let output = "";
    const parse = filterInput((bytes) => (output += bytes.toString()));
    for (let at = 0; at < input.length; at += size) parse(Buffer.from(input.slice(at, at + size)));
    assert.equal(output, stream("?"), `chunks of ${size} bytes`);
  }
});

test("the installed nats.js passes its input through the guard", async (t) => {
  const server = createServer((socket) => {
    socket.write('INFO {"version":"2.15.4","proto":1,"headers":true,"max_payload":99}\r\n');
    const lines = createInterface(socket).on("error", () => {});
    lines.on("line", (line) => {
      if (line === "PING") socket.write("PONG\r\n");
      if (line.startsWith("SUB")) socket.write("MSG a\r2 1 0\r\n\r\n");
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const address = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const nc = await new Dialer(address, {}, "test").dial(address); // its error names the part that has changed
  t.after(() => nc.close());
  const subjects: string[] = [];
  nc.subscribe("*", { callback: (_, msg) => void subjects.push(msg.subject) });
  await nc.flush();
  assert.deepEqual(subjects, ["a?2"], "nats.js has changed: review guardSubjects");
});

test("a nats.js that lacks or bypasses the guarded parser is refused", async () => {
  for (const protocol of [undefined, { parser: {} }, { parser: { parse() {} } }]) {
    const nc = { protocol, flush: async () => {}, closed: () => new Promise(() => {}), isClosed: () => false };
    const refusal = { code: "UNSUPPORTED", message: /protocol\.parser\.parse.*upgrade/ };
    await assert.rejects(guardSubjects(nc as unknown as NatsConnection, 60_000), refusal);
  }
});
