import assert from "node:assert/strict";
import { test } from "node:test";
import { Silence } from "../src/wire/silence.js";

test("a connection pings only if input is overdue", () => {
  // Each character is a second: the client reads, writes or does both, and then pings or finds the server Hung.
  for (const [name, traffic, expected, isClustered] of [
    ["idle worker", "b....b....b.", "............", true],
    ["idle client", "r.........", "......p..H", true],
    ["unanswered request", "rw...", ".p..H", true],
    ["busy connection", "rr....", "..p..H", true],
    ["answered ping", "rw..r....", ".p.......", true],
    ["single server", "w..............", "p.............H", false],
  ] as const) {
    const silence = new Silence();
    let [reads, writes] = [0, 0];
    const actions = [...traffic].map((second) => {
      if ("rb".includes(second)) reads++;
      if ("wb".includes(second)) writes++;
      if (silence.check(reads, writes)) return "p";
      return silence.isHung(isClustered) ? "H" : ".";
    });
    assert.equal(actions.join(""), expected, name);
  }
});
