// The API documentation works under its content security policy, which blocks an injected script.

import assert from "node:assert/strict";
import { click, expectedErrors, origin, run, see } from "./browser.mjs";

await run(async (page) => {
  await page.goto(`${origin}/docs`);
  await page.locator('[data-path="/api/v1/ready"]').click();
  await click(page, "Try it out");
  await click(page, "Execute");
  await see(page, "Response body");

  expectedErrors.push(/script-src/);
  await page.evaluate(() =>
    document.body.append(Object.assign(document.createElement("script"), { text: "window.injected = true" })),
  );
  assert.equal(await page.evaluate(() => window.injected), undefined);
});
