/**
 * Checks the Services view against a real daemon and Docker. `dev/system-tests/tests/system/web/page.rs` starts the
 * containers and this script, whose requests are the arguments of `docker`.
 */

import assert from "node:assert/strict";
import { gone, launch, open, partsOf, shown } from "./support/browser.ts";
import { closeRequests, request } from "./support/fixture.ts";
import { step } from "./support/steps.ts";

const browser = await launch();
const session = await open(browser, process.argv[2] ?? "");
const { page } = session;
const { panel, title, section } = partsOf(page);
const row = (table: string, name: string) => page.getByRole("table", { name: table }).getByRole("row", { name });
const state = (name: string, label: string, table = "Services") => row(table, name).getByText(label, { exact: true });
const link = row("Services", "wiki").getByRole("link", { name: "http://wiki.local" });

await step(session, "an exposed service has its link, its address and its open ports", async () => {
  await shown(state("wiki", "Running"));
  assert.equal(await link.getAttribute("href"), "http://wiki.local");
  await shown(row("Services", "wiki").getByText(/^192\.168\.1\.\d+$/));
  await shown(row("Services", "wiki").getByText("LAN 80, 8080"));
});

await step(session, "an unhealthy service keeps the overview from saying that all is well", async () => {
  await shown(state("photos", "Unhealthy"));
  await shown(page.getByRole("main").getByText("1 unhealthy"));
  await shown(title("1 failing service"));
});

await step(session, "a paused service is paused in every view, and its host is not blamed", async () => {
  await shown(state("music", "Running"));
  await request("pause music");
  try {
    await state("music", "Paused").click();
    await shown(title("music"));
    await shown(panel.getByText("Paused", { exact: true }));
    assert.equal(await panel.getByText("not responding").count(), 0);
    await page.getByRole("link", { name: "List" }).click();
    await shown(state("music", "Paused", "Containers"));
    await shown(state("photos", "Unhealthy", "Containers"));
    await page.goBack();
  } finally {
    // With cgroup v1, a paused container cannot be killed, so a failed test would never end.
    await request("unpause music");
  }
  await shown(state("music", "Running"));
});

await step(session, "an exposed service that stops keeps its row, but not its link", async () => {
  await request("stop wiki");
  await state("wiki", "Stopped").click();
  await gone(link);
  await shown(section("Details").getByText("wiki.local", { exact: true }));
  assert.equal(await panel.getByText("not responding").count(), 0);
});

await browser.close();
closeRequests();
