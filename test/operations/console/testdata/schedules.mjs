// Pauses, triggers and resumes schedules, and reads a payload.

import assert from "node:assert/strict";
import { api, click, confirm, expectedErrors, inspect, open, run, see } from "./browser.mjs";

const base64 = (text) => Buffer.from(text).toString("base64");

await run(async (page) => {
  const report = {
    name: "report",
    cron: "@yearly",
    queue: "reports/build",
    payload: base64('{"days":30,"note":"<b>Grüße</b>"}'),
    headers: { kind: "yearly" },
  };
  await api("/schedules", report);
  await api("/schedules", {
    name: "ingest",
    cron: "30 2 1 1 *",
    time_zone: "Europe/Berlin",
    start: "rag.fetch",
    skip_if_pending: true,
  });
  const row = (name) => page.locator(`tr[data-key=${name}]`);
  const dialog = page.getByRole("dialog");
  await open(page, "schedules");

  await click(row("report"), "Payload");
  assert.deepEqual(JSON.parse(await dialog.locator("pre").innerText()), { days: 30, note: "<b>Grüße</b>" });
  assert.equal(await dialog.getByRole("definition").innerText(), "yearly");
  await inspect(page, "schedule-payload");
  await confirm(page, "Close");

  await click(row("report"), "Pause");
  await see(row("report"), "Paused");
  assert.equal(await row("report").locator('[data-label="Next run"]').innerText(), "");
  await api("/schedules?replace=true", { ...report, cron: "0 0 2 1 *" });

  // The reply to the first request is lost, and the operator confirms again.
  expectedErrors.push(/ERR_FAILED/);
  await page.route("**/trigger?*", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await click(row("report"), "Trigger");
  await see(dialog, "The schedule stays paused");
  await click(dialog, "Trigger schedule");
  await see(dialog, "may still have taken effect");
  await confirm(page, "Trigger schedule");
  await see(row("report"), "Triggered");
  await see(row("report"), "0 0 2 1 *");
  const { messages } = await api("/queues/peek?queue=reports/build");
  assert.equal(messages.length, 1);
  await see(page, `Published the message ${messages[0].message_id}`);
  await see(row("report"), "Paused");

  await click(row("ingest"), "Trigger");
  await confirm(page, "Trigger schedule");
  await see(row("ingest"), "Triggered");
  await inspect(page, "schedules-paused");
  expectedErrors.push(/409/);
  await click(row("ingest"), "Trigger");
  await click(dialog, "Trigger schedule");
  await see(dialog, "the previous one is pending");
  await confirm(page, "Back");

  await click(row("report"), "Resume");
  await row("report").locator('[data-label="Next run"] time').waitFor();
  assert.equal((await api("/schedules/report")).paused, undefined);

  await row("ingest").getByRole("link").click();
  await see(page.getByRole("heading", { level: 1 }), (await api("/schedules/ingest")).last_trigger.execution);
});
