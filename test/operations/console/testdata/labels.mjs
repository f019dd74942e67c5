// Finds a run and its dead letter by a label, and reads the run's state.

import assert from "node:assert/strict";
import { api, click, confirm, inspect, open, run, see } from "./browser.mjs";

await run(async (page) => {
  const main = page.getByRole("main");
  const card = (name) => main.locator("section.card", { has: page.getByRole("heading", { name, exact: true }) });

  for (const [execution, ticket] of [
    ["chat-1", "a=1 & <b>"],
    ["chat-2", "4712"],
  ]) {
    await api("/executions", { execution, input: [{ route: "greet" }], labels: { tenant: "acme", ticket } });
    await open(page, `executions/${execution}`);
    await see(card("State"), "9007199254740993");
    await see(card("Progress"), '{"tokens":42}');
    await see(card("Failed items"), "no such tool");
  }
  await inspect(page, "run-labels");

  await click(main, "tenant=acme", "link");
  await see(main, "Awaits message");
  await inspect(page, "runs-labels");
  await click(main, "ticket=a=1 & <b>", "link");
  await main.getByRole("link", { name: "chat-2", exact: true }).waitFor({ state: "detached" });
  await see(main, "chat-1");

  await open(page, "dead-letters");
  await main.getByRole("textbox", { name: "Label, as name=value" }).fill("ticket=a=1 & <b>");
  await click(main, "Apply");
  await see(main, "1 dead letter from 1 cause");
  await inspect(page, "dead-letters-label");
  await click(main, "Discard all matching");
  await see(page.getByRole("dialog"), "ticket=a=1 & <b>");
  await confirm(page, "Discard 1 message");
  await see(main, "Completed");
  const { dead_letters: left } = await api("/dead-letters/search");
  assert.deepEqual(
    left.map((l) => l.labels),
    [{ tenant: "acme", ticket: "4712" }],
  );
});
