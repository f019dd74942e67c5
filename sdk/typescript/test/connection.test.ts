import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { Connection, localUser } from "../src/wire/connection.js";
import { Dialer } from "../src/wire/dialer.js";
import { defaultLogger } from "../src/wire/logger.js";

const info = (limit: number) => `INFO {"version":"2.15.4","proto":1,"headers":true,"max_payload":${limit}}\r\n`;

test("the max_payload of the account applies from the first message", async (t) => {
  // NATS sends the second INFO after the first PONG, so it is only certain to precede the second.
  const server = createServer((socket) => {
    let pings = 0;
    socket.write(info(8 << 20));
    const lines = createInterface(socket).on("error", () => {});
    lines.on("line", (line) => line === "PING" && socket.write(`${++pings === 2 ? info(1024) : ""}PONG\r\n`));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const dialer = new Dialer(`127.0.0.1:${(server.address() as AddressInfo).port}`, {}, "test");
  const connection = new Connection(dialer, localUser, defaultLogger);
  t.after(() => connection.close().finally(() => server.close()));
  await connection.open();
  assert.equal(connection.maxPayload, 1024);
  assert.throws(() => connection.publish("a", new Uint8Array(1025)), { code: "PAYLOAD_TOO_LARGE" });
  await connection.close();
  assert.equal(connection.maxPayload, 1024, "the limit must outlast the connection");
});
