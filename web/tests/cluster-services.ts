/**
 * Checks the Services view of a cluster against real daemons. `dev/system-tests/tests/system/web/page.rs` builds the
 * cluster and starts this script with the page's URL.
 */

import assert from "node:assert/strict";
import { gone, launch, open, partsOf, shown } from "./support/browser.ts";
import { closeRequests, request } from "./support/fixture.ts";
import { step } from "./support/steps.ts";

const [address = "", token = ""] = process.argv[2]?.split("#token=") ?? [];

const browser = await launch();
const session = await open(browser, address);
const { page } = session;
const { notices } = partsOf(page);
const rows = page.getByRole("table", { name: "Services" }).locator("tbody tr");
const rowOf = (host: string) => rows.filter({ has: page.getByRole("link", { name: host, exact: true }) });
const link = rowOf("h1").getByRole("link", { name: "http://10.1.0.11" });
const note = page.getByText("Unlock the page to see the services of other hosts.");

await step(session, "without a token, only this host's services are listed", async () => {
  await shown(rowOf("h0").getByRole("link", { name: "http://10.1.0.10" }));
  await shown(note);
  assert.equal(await rows.count(), 1);
});

await step(session, "with the token, the service of the other host has its own link and open ports", async () => {
  await notices.getByRole("button", { name: "Unlock" }).click();
  await page.getByLabel("Token", { exact: true }).fill(token);
  await page.keyboard.press("Enter");
  await shown(link);
  await shown(rowOf("h1").getByText("LAN all"));
  await gone(note);
});

await step(session, "the services of a silent host are unknown until it returns", async () => {
  await request("disconnect the host");
  await shown(rowOf("h1").getByText("Unknown", { exact: true }));
  await gone(link);
  await shown(rowOf("h0").getByText("Running", { exact: true }));
  await request("reconnect the host");
  await shown(rowOf("h1").getByText("Running", { exact: true }));
});

await browser.close();
closeRequests();
