/** Starts Chromium, and opens pages that record everything the page must never do. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";
import type { Browser, BrowserContext, BrowserContextOptions, Locator, Page } from "playwright-core";

/** Generous, because tests share the machine with many others. */
const TIMEOUT_MS = 120_000;

export const DESKTOP = { viewport: { width: 1440, height: 860 } };
export const PHONE = { viewport: { width: 390, height: 800 }, isMobile: true, hasTouch: true };

export function launch(): Promise<Browser> {
  const candidates = (process.env.PATH ?? "").split(delimiter).map((directory) => join(directory, "chromium"));
  const executablePath = candidates.find((path) => existsSync(path));
  assert(executablePath, "chromium is not on PATH; hint: run `cargo xtask setup`");
  return chromium.launch({ executablePath, timeout: TIMEOUT_MS, args: ["--disable-gpu", "--disable-quic"] });
}

export interface Session {
  page: Page;
  /** Exceptions, console errors (which include CSP violations), alerts and requests to other origins. */
  violations: string[];
}

export async function open(browser: Browser, url: string, options: BrowserContextOptions = DESKTOP): Promise<Session> {
  return openTab(await browser.newContext({ reducedMotion: "reduce", ...options }), url);
}

/** Opens a page that shares its storage with the other pages of `context`. */
export async function openTab(context: BrowserContext, url: string): Promise<Session> {
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  const violations: string[] = [];
  page.on("pageerror", (error) => violations.push(`exception: ${error.stack}`));
  page.on("dialog", (dialog) => violations.push(`alert: ${dialog.message()}`));
  page.on("console", (message) => {
    // Chromium logs every failed request, and the tests make the API fail on purpose.
    const isApiFailure = message.location().url.includes("/api/");
    if (["error", "warning"].includes(message.type()) && !isApiFailure) violations.push(`console: ${message.text()}`);
  });
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== new URL(url).origin) violations.push(`external request: ${request.url()}`);
  });
  await page.goto(url);
  return { page, violations };
}

/** Waits until `condition` holds. */
export async function until(condition: () => Promise<unknown>) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out waiting for ${condition}`);
    await sleep(100);
  }
}

export const shown = (locator: Locator) => locator.first().waitFor();
export const gone = (locator: Locator) => locator.first().waitFor({ state: "hidden" });

/** Finds the main parts of the page, by role and name where they have one. */
export function partsOf(page: Page) {
  const panel = page.getByRole("complementary", { name: "Details" });
  return {
    panel,
    map: page.getByRole("group", { name: "Cluster map" }),
    notices: page.getByRole("status", { name: "Notices" }),
    /** Finds a host, network or container on the map by the start of its label. */
    stop: (label: string) => page.locator(`[data-stop][aria-label^=${JSON.stringify(label)}]`),
    title: (name: string) => panel.getByRole("heading", { level: 2, name, exact: true }),
    section: (name: string) => panel.getByRole("region", { name, exact: true }),
    /** Opens the first search result, with the keyboard only. */
    async search(query: string) {
      await page.keyboard.press("Control+k");
      await page.getByRole("combobox", { name: "Search" }).fill(query);
      await page.keyboard.press("Enter");
      await gone(page.getByRole("dialog"));
    },
    async explain(from: string, to: string, port = "") {
      await page.getByRole("button", { name: "Explain", exact: true }).click();
      await panel.getByRole("combobox", { name: "From" }).fill(from);
      await panel.getByRole("combobox", { name: "To", exact: true }).fill(to);
      await panel.getByRole("textbox", { name: "Port" }).fill(port);
      await page.keyboard.press("Enter");
      await shown(panel.getByRole("alert"));
      return panel.getByRole("alert");
    },
  };
}
