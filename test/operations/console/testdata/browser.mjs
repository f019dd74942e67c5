// Starts Chromium for a script, and provides the checks that all scripts share.

import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

const require = createRequire(import.meta.url); // unlike import, it searches NODE_PATH
const { chromium } = require('playwright-core');
const axeSource = require('axe-core').source;

export const origin = process.env.CONSOLE_URL;
const desktop = { width: 1440, height: 900 };
const phone = { width: 390, height: 844 };

/** The browser logs every failed request. A script adds a pattern for each failure that it provokes. */
export const expectedErrors = [];

/** Calls script with a page. It fails on a console error, an exception, a CSP violation or an external request. */
export async function run(script) {
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM,
    chromiumSandbox: process.getuid() !== 0,
    args: ['--disable-background-networking', '--disable-component-update', '--disable-sync', '--no-pings', '--no-proxy-server', '--disable-gpu',
      '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
  });
  const context = await browser.newContext({ viewport: desktop, ignoreHTTPSErrors: true });
  context.setDefaultTimeout(Number(process.env.TIMEOUT_MS ?? 120_000)); // only stops a hung test
  const problems = [];
  await context.addInitScript(() => addEventListener('securitypolicyviolation', (e) => console.error(`CSP violation: ${e.violatedDirective} ${e.blockedURI}`)));
  context.on('console', (m) => m.type() === 'error' && !expectedErrors.some((e) => e.test(m.text())) && problems.push(`${m.text()} (${m.location().url})`));
  context.on('weberror', (e) => problems.push(e.error().stack));
  context.on('request', (r) => ![origin, process.env.LEVEL_1_URL].includes(new URL(r.url()).origin) && problems.push(`external request to ${r.url()}`));
  const page = await context.newPage();
  try {
    await script(page);
  } catch (error) {
    console.error(`${page.url()} shows:\n${(await page.locator('body').innerText()).slice(0, 4000)}\n${problems.join('\n')}`);
    throw error;
  } finally {
    await browser.close();
  }
  assert.deepEqual(problems, []);
}

/** Waits until every view on the page has loaded. */
export const loaded = (page) => page.locator('body:has(main h1):not(:has([aria-busy]))').waitFor();

/** Opens a page such as "queues?sort=Ready". */
export async function open(page, route) {
  if (page.url().startsWith(origin)) {
    await page.evaluate((hash) => location.hash === hash || new Promise((resolve) => {
      addEventListener('hashchange', () => resolve(), { once: true });
      location.hash = hash;
    }), `#/${route}`);
  } else {
    await page.goto(`${origin}/#/${route}`);
  }
  await loaded(page);
}

export const click = (scope, name, role = 'button') => scope.getByRole(role, { name, exact: true }).click();

export const see = (scope, text) => scope.getByText(text).first().waitFor();

/** Clicks a dialog's button and waits until the dialog has closed. */
export async function confirm(page, name) {
  await click(page.getByRole('dialog'), name);
  await page.getByRole('dialog').waitFor({ state: 'detached' });
}

/** Sends a request to the API of a mesh without authentication. */
export async function api(path, body) {
  const response = await fetch(`${origin}/api/v1${path}`, body && { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) });
  assert.ok(response.ok, `${path}: ${await response.clone().text()}`);
  return response.json();
}

async function axe(page, name, options) {
  if (!await page.evaluate(() => 'axe' in window)) await page.evaluate(axeSource);
  const violations = await page.evaluate(async (o) => (await window.axe.run({ ...o, preload: false, resultTypes: ['violations'] })).violations, options);
  const serious = violations.filter((v) => v.impact === 'serious' || v.impact === 'critical');
  assert.deepEqual(serious.flatMap((v) => v.nodes.slice(0, 3).map((n) => `${v.id}: ${n.html}: ${n.failureSummary}`)), [], `${name} has accessibility violations`);
}

/**
 * Runs axe in both themes, and checks that the page needs no horizontal scrolling on a phone. If
 * WAYBILL_SCREENSHOTS names a directory, it also saves screenshots there.
 */
export async function inspect(page, name) {
  const directory = process.env.WAYBILL_SCREENSHOTS;
  const fullPage = await page.getByRole('dialog').count() === 0;
  const screenshot = (variant) => directory && page.screenshot({ path: `${directory}/${name}-${variant}.png`, fullPage });
  await screenshot('desktop');
  await axe(page, name, {});
  await page.emulateMedia({ colorScheme: 'dark' });
  await screenshot('dark');
  await axe(page, `${name} in the dark theme`, { runOnly: ['color-contrast', 'link-in-text-block'] }); // the themes differ only in color
  await page.emulateMedia({ colorScheme: 'light' });
  await page.setViewportSize(phone);
  await screenshot('phone');
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), phone.width, `${name} is wider than a phone`);
  await page.setViewportSize(desktop);
}
