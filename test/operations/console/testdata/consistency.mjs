// Checks that each action affects exactly the messages that its button counts, and that the parts of a page agree.
// Every message of the routes `charge` and of the topic `orders` is rejected.

import assert from "node:assert/strict";
import { click, confirm, expectedErrors, inspect, open, origin, run, see } from "./browser.mjs";

/** @typedef {import("playwright-core").Page} Page */

const { ADMIN_TOKEN = "", TEAM_TOKEN = "" } = process.env;
const charges = "/queue/incident/charge";

/**
 * Sends a request as the admin, and returns the parsed response.
 * @param {Page} page
 * @param {string} path
 * @param {object} [data] the body of a POST
 * @param {Record<string, string>} [headers]
 */
async function api(page, path, data, headers) {
  const response = await page.request.fetch(`${origin}/api/v1${path}`, {
    method: data ? "POST" : "GET",
    data,
    headers: { Authorization: `Bearer ${ADMIN_TOKEN}`, ...headers },
  });
  assert.ok(response.ok(), `${path}: ${await response.text()}`);
  return response.json();
}

/**
 * Returns the dead letters that a query selects, once there are as many as wanted.
 * @param {Page} page
 * @param {string} query
 * @param {number} wanted
 * @returns {Promise<{message_id: string, queue: string}[]>}
 */
async function deadLetters(page, query, wanted) {
  for (const deadline = Date.now() + 60_000; ;) {
    const { dead_letters: all } = await api(page, `/dead-letters/search?limit=100&${query}`);
    if (all.length === wanted) return all;
    assert.ok(Date.now() < deadline, `${query}: got ${all.length} dead letters, want ${wanted}`);
  }
}

/**
 * Publishes the orders with the numbers from first to last.
 * @param {Page} page
 * @param {string} queue as EXECUTION/ROUTE
 * @param {number} first
 * @param {number} last
 * @param {Record<string, string>} [headers]
 */
async function publish(page, queue, first, last, headers) {
  for (let order = first; order <= last; order++) await api(page, `/queues/${queue}/messages`, { order }, headers);
}

/** @type {(page: Page, name: string, value: number) => Promise<void>} */
const tile = (page, name, value) =>
  page
    .locator(".tile", { hasText: name })
    .locator("strong", { hasText: new RegExp(`^${value}$`) })
    .waitFor();

/** @type {(page: Page, n: number) => Promise<void>} */
const rows = (page, n) => page.locator(`tbody:has(.mono[title]):has(> tr:nth-child(${n}):last-child)`).waitFor();

/** @type {(page: Page, token: string) => Promise<void>} */
async function logIn(page, token) {
  await page.getByLabel("Token").fill(token);
  await click(page, "Log in");
  await page.getByRole("navigation", { name: "Pages" }).waitFor();
}

/** @type {(page: Page, name: string) => Promise<void>} */
async function completeTask(page, name) {
  await confirm(page, name);
  await see(page.locator(".badge"), "Completed");
}

/** @param {Page} page */
async function redriveKeepsToItsCount(page) {
  await publish(page, "incident/charge", 2001, 2005, { "Waybill-Header-X-Fault": "card" });
  await deadLetters(page, `queue=${charges}`, 5);
  await open(page, `dead-letters?queue=${charges}`);
  await click(page, "Redrive all matching");
  await see(page.getByRole("dialog"), "5 dead letters match");
  await publish(page, "incident/charge", 2006, 2045, { "Waybill-Header-X-Fault": "address" });
  await deadLetters(page, `queue=${charges}`, 45);
  await api(page, "/queues/pause", { queue: charges }); // so that they fail only after the task has ended
  await completeTask(page, "Redrive 5 messages");
  await tile(page, "Redriven", 5);
  await tile(page, "Remaining", 0);
  await tile(page, "Failed again", 0);
  await deadLetters(page, `queue=${charges}`, 40);

  await api(page, "/queues/resume", { queue: charges });
  await tile(page, "Failed again", 5);
  await inspect(page, "consistency-task");
  await click(page, "Show dead letters", "link");
  await see(page, "5 dead letters from 1 cause");
  await rows(page, 5);
  await click(page, "Discard all matching");
  await see(page.getByRole("dialog"), "Failed again after task");
  await see(page.getByRole("dialog"), "Discard 5 messages");
  await confirm(page, "Back");
}

/** @param {Page} page */
async function searchFindsDisplayedText(page) {
  await open(page, `dead-letters?queue=${charges}`);
  await click(page, "refused: address", "link");
  await see(page, "Messages with this cause");
  await page.getByLabel("Search payloads").fill('"order": 2001');
  await page.keyboard.press("Enter");
  await see(page, "1 dead letter from 1 cause");
  await rows(page, 1);
  await page.locator("tbody a.mono").click();
  await see(page.getByRole("group", { name: "Payload", exact: true }), '"order": 2001');
}

/** @param {Page} page */
async function selectionSpansPages(page) {
  const before = await deadLetters(page, `queue=${charges}`, 45);
  await open(page, `dead-letters?queue=${charges}`);
  await rows(page, 25);
  for (const i of [0, 1]) await page.getByRole("checkbox").nth(i).check();
  await click(page, "Next page", "link");
  await rows(page, 20);
  await see(page, "Discard 2 selected");
  await page.getByRole("checkbox").first().check();
  await click(page, "Discard 3 selected");
  await completeTask(page, "Discard 3 messages");
  assert.deepEqual(
    await deadLetters(page, `queue=${charges}`, 42),
    before.filter((_, i) => ![0, 1, 25].includes(i)),
  );
  await open(page, `dead-letters?queue=${charges}`);
  await see(page, "Discard all matching");
}

/** @param {Page} page */
async function selectionSeparatesSubscribers(page) {
  const all = await deadLetters(page, "topic=orders", 4);
  const chosen = [all[0], all.find((l) => l.message_id !== all[0].message_id && l.queue !== all[0].queue)];
  await open(page, "dead-letters?topic=orders");
  for (const [i, letter] of chosen.entries()) {
    await page.locator(`tr[data-key="${letter?.queue} ${letter?.message_id}"]`).getByRole("checkbox").check();
    await see(page, `Discard ${i + 1} selected`);
    assert.equal(await page.getByRole("checkbox", { checked: true }).count(), i + 1);
  }
  await inspect(page, "consistency-selection");
  await click(page, "Discard 2 selected");
  await completeTask(page, "Discard 2 messages");
  assert.deepEqual(
    await deadLetters(page, "topic=orders", 2),
    all.filter((l) => !chosen.includes(l)),
  );
}

/** @param {Page} page */
async function purgeWarnsAndIsTheCause(page) {
  const queue = "/queue/import/parse";
  await api(page, "/queues/import/parse/messages", {});
  await api(page, "/queues/pause", { queue });
  await open(page, `queues/${encodeURIComponent(queue)}`);
  await rows(page, 1);
  await click(page.locator(".messages"), "Cancel");
  await confirm(page, "Cancel message");
  await see(page, "No ready messages");
  await click(page, "Purge");
  await see(page.getByRole("dialog"), "This can fail the execution import");
  await see(page.getByRole("dialog"), "0 messages counted");
  assert.ok(await page.getByRole("button", { name: "Purge 0 messages" }).isDisabled());
  await confirm(page, "Back");
  await api(page, "/executions/import/skip", { all: true });
  await publish(page, "import/parse", 1, 15);
  await tile(page, "Ready", 15);
  await rows(page, 10);
  await api(page, "/executions/import/close", {});
  await click(page, "Purge");
  await confirm(page, "Purge 15 messages");
  await open(page, "executions/import");
  await see(page, "(15 items have failed); the queue of stage parse was purged by admin");
}

/** @param {Page} page */
async function purgeAndReleaseKeepToTheirCounts(page) {
  const queue = "/queue/mail/send";
  const dialog = page.getByRole("dialog");
  /** @type {(n: number, total: number) => Promise<void>} */
  const schedule = async (n, total) => {
    await publish(page, "mail/send", 1, n, { "Waybill-Delay-Ms": "3600000" });
    await tile(page, "Delayed", total);
  };
  await publish(page, "mail/send", 1, 10);
  await open(page, `queues/${encodeURIComponent(queue)}?state=delayed`);
  await schedule(2, 2);
  await click(page, "Purge");
  await see(dialog, "Purge 10 messages");
  await dialog.getByRole("checkbox").check();
  await see(dialog, "Purge 12 messages");
  await publish(page, "mail/send", 11, 30);
  await schedule(3, 5);
  await tile(page, "Ready", 30);
  await inspect(page, "consistency-purge");
  await confirm(page, "Purge 12 messages");
  await see(page, "Purged 12 messages");
  await tile(page, "Ready", 20);
  await tile(page, "Delayed", 3);
  const { messages } = await api(page, `/queues/peek?queue=${queue}&limit=1`);
  assert.deepEqual(JSON.parse(atob(messages[0].payload)), { order: 11 });

  await click(page, "Release all");
  await see(dialog, "Release 3 messages");
  await schedule(4, 7);
  await inspect(page, "consistency-release");
  await confirm(page, "Release 3 messages");
  await tile(page, "Ready", 23);
  await tile(page, "Delayed", 4);

  // A remote broker and a mesh with an older instance refuse the dry run.
  expectedErrors.push(/status of 501/);
  const detail = `queue ${queue} is on a remote broker, which cannot limit a purge to counted messages`;
  await page.route(
    "**/queues/purge",
    (route) => route.fulfill({ status: 501, json: { code: "UNSUPPORTED", detail } }),
    {
      times: 1,
    },
  );
  await click(page, "Purge");
  await see(dialog, "This also affects messages that arrive before you confirm");
  await see(dialog, detail);
  await inspect(page, "consistency-purge-unlimited");
  await confirm(page, "Purge all messages");
  await see(page, "Purged 23 messages");
}

/** @param {Page} page */
async function skipKeepsToItsCount(page) {
  await publish(page, "partial/charge", 1, 2);
  const [first] = await deadLetters(page, "execution=partial", 2);
  await open(page, "executions/partial");
  await see(page, "2 to redrive or skip");
  await click(page, "Skip all");
  await see(page.getByRole("dialog"), "Skip 2 items");
  await publish(page, "partial/charge", 3, 3);
  await deadLetters(page, "execution=partial", 3);
  await inspect(page, "consistency-skip");
  await confirm(page, "Skip 2 items");
  await see(page, "1 to redrive or skip · 2 skipped");
  await open(page, `messages/${first.message_id}`);
  assert.equal(await page.locator(".timeline li > strong").last().innerText(), "Skipped");
  await inspect(page, "consistency-timeline");

  await api(page, "/executions/partial/skip", { all: true });
  await api(page, "/executions/partial/close", {});
  assert.equal((await api(page, "/executions/partial/status?wait_ms=25000")).state, "succeeded");
  await publish(page, "partial-2/idle", 1, 1);
  await page.getByLabel("Find a message, execution or queue").fill("partial");
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "partial", exact: true }).waitFor();
  await see(page.locator(".badge"), "Succeeded");
}

/** @param {Page} page */
async function logoutEndsCopies(page) {
  const [{ name, value }] = await page.context().cookies();
  const key = await page.evaluate(() => localStorage.getItem("waybill.session-key") ?? "");
  const headers = { Cookie: `${name}=${value}`, "Waybill-Session-Key": key };
  const pause = () => page.request.post(`${origin}/api/v1/queues/pause`, { headers, data: { queue: charges } });
  assert.equal((await pause()).status(), 200);
  await click(page, "Log out");
  await see(page, "Log in to Waybill");
  assert.equal((await pause()).status(), 401);
}

/** @param {Page} page */
async function teamReleasesDelayedMessage(page) {
  await publish(page, "shop-1/shop.remind", 1, 2, { "Waybill-Delay-Ms": "3600000" });
  await open(page, `queues/${encodeURIComponent("/queue/shop-1/shop.remind")}?state=delayed`);
  await logIn(page, TEAM_TOKEN);
  await rows(page, 2);
  await page.getByRole("button", { name: "Release", exact: true }).first().click();
  await see(page, "Released 1 message");
  await tile(page, "Ready", 1);
  await rows(page, 1);
}

/** @param {Page} page */
async function unconfirmedLogoutIsReported(page) {
  expectedErrors.push(/Failed to load resource/);
  await page.route("**/console/session", (route) =>
    route.request().method() === "DELETE" ? route.abort() : route.continue(),
  );
  await click(page, "Log out");
  await see(page, "The mesh has not confirmed the logout");
  await inspect(page, "consistency-logout");
}

await run(async (page) => {
  await open(page, "");
  await logIn(page, ADMIN_TOKEN);
  for (const check of [
    redriveKeepsToItsCount,
    searchFindsDisplayedText,
    selectionSpansPages,
    selectionSeparatesSubscribers,
    purgeWarnsAndIsTheCause,
    purgeAndReleaseKeepToTheirCounts,
    skipKeepsToItsCount,
    logoutEndsCopies,
    teamReleasesDelayedMessage,
    unconfirmedLogoutIsReported,
  ]) {
    console.log(check.name);
    await check(page);
  }
});
