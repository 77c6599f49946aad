/** Runs the scenarios of a browser test. */

import assert from "node:assert/strict";
import type { Session } from "./browser.ts";

/**
 * Runs one named step, and checks that the page committed no violations. On failure, saves a screenshot and ends the
 * process, because later steps depend on earlier ones. All output goes to stderr.
 */
export async function step({ page, violations }: Session, name: string, body: () => Promise<void>) {
  try {
    await body();
    assert.deepEqual(violations, []);
    console.error(`ok: ${name}`);
  } catch (error) {
    const path = `build/failed-${name.replace(/\W+/g, "-")}.png`;
    console.error(`FAILED: ${name} (screenshot: web/${path})\n`, error, violations);
    await page.screenshot({ path }).finally(() => process.exit(1));
  }
}
