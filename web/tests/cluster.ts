/**
 * Checks the page against real daemons. `dev/system-tests/tests/system/web/page.rs` builds the cluster and starts this
 * script with the page's URL.
 */

import assert from "node:assert/strict";
import { gone, launch, open, partsOf, shown, until } from "./support/browser.ts";
import { closeRequests, request } from "./support/fixture.ts";
import { step } from "./support/steps.ts";

const [address = "", token = ""] = process.argv[2]?.split("#token=") ?? [];

const browser = await launch();
const session = await open(browser, address);
const { page } = session;
const { panel, map, notices, stop, title, section, search, explain } = partsOf(page);

await step(session, "without a token, the view is limited", async () => {
  await shown(stop("Container c0 on net"));
  await shown(notices.getByText("Limited view"));
  for (const label of ["Host h1, Unknown", "Container c1 on net, Unknown"]) await shown(stop(label));
  await notices.getByRole("button", { name: "Unlock" }).click();
  await page.getByLabel("Token", { exact: true }).fill(token);
  await page.keyboard.press("Enter");
  await gone(notices.getByText("Limited view"));
});

await step(session, "the map shows hosts, NICs, networks and containers", async () => {
  for (const label of ["Host h0, OK", "Host h1, OK", "Network net", "Container c1 on net, OK"]) {
    await shown(stop(label));
  }
  await shown(page.locator("[data-host=h1]").getByText("eth0"));
  await shown(page.locator("[data-host=h1]").getByText(/VXLAN \d+/));
});

await step(session, "a container on another host appears without moving the others", async () => {
  const before = await stop("Container c1").boundingBox();
  await request("attach");
  await shown(stop("Container late on net"));
  await shown(section("Events").getByText("late attached"));
  assert.deepEqual(await stop("Container c1").boundingBox(), before);
});

await step(session, "search finds a container by IP address and by MAC address", async () => {
  await search("10.9.0.50");
  await shown(title("late"));
  await page.keyboard.press("Escape");
  await search("0200.0000.0050");
  await shown(title("late"));
  await shown(section("Details").getByText("02:00:00:00:00:50"));
});

await step(session, "a detached container disappears", async () => {
  await request("detach");
  await gone(stop("Container late"));
  await shown(panel.getByText("Container not found"));
  await page.keyboard.press("Escape");
  await shown(section("Events").getByText("late detached"));
});

await step(session, "the keyboard selects a container, whose traffic is charted", async () => {
  await map.focus();
  for (const key of ["ArrowDown", "ArrowDown", "ArrowDown", "ArrowRight", "Enter"]) await page.keyboard.press(key);
  await shown(title("c1"));
  await shown(
    section("Traffic")
      .locator(".received")
      .getByText(/^[1-9].*bit\/s$/),
  );
  await shown(section("Traffic").locator("canvas"));
});

await step(session, "explain draws a working path and a broken one", async () => {
  await shown((await explain("c0", "c1")).getByText("Reachable", { exact: true }));
  await shown(page.locator(".trace-marker.step-ok"));
  const verdict = await explain("c0.net", "c1.net", "81");
  await shown(verdict.getByText("not_listening"));
  await shown(verdict.getByRole("heading", { name: "Fix" }));
  await shown(map.getByText("Fails here: Socket"));
  await until(async () => {
    const marker = await page.locator(".trace-marker.step-failed").boundingBox();
    const row = await stop("Container c1").boundingBox();
    return marker && row && Math.hypot(marker.x + marker.width / 2 - row.x, marker.y - row.y) < row.height / 2;
  });
  // The first one only leaves the field.
  await page.keyboard.press("Escape");
  await page.keyboard.press("Escape");
});

await step(session, "the address map shows a hostile name as text", async () => {
  await page.getByRole("link", { name: "Addresses" }).click();
  await shown(page.getByRole("button", { name: "10.9.0.11: c1" }));
  await shown(page.getByRole("cell", { name: "<script>alert(1)</script>" }));
  assert.equal(await page.locator("body script").count(), 0);
  await page.getByRole("link", { name: "Map", exact: true }).click();
});

await step(session, "a lost host is marked, and keeps its containers", async () => {
  await request("disconnect the host");
  await shown(notices.getByText("h1 is not responding"));
  await shown(stop("Container c1 on net, Unknown"));
  await shown(section("Problems").getByRole("link", { name: "h1" }));
  await request("reconnect the host");
  await gone(notices.getByText("h1 is not responding"));
  await shown(stop("Container c1 on net, OK"));
});

await step(session, "a store outage is reported, and the map stays", async () => {
  await request("stop the store");
  await shown(notices.getByText("The store is unreachable"));
  await shown(stop("Container c1 on net"));
  await request("start the store");
  await gone(notices.getByText("The store is unreachable"));
});

await step(session, "the page survives a daemon restart", async () => {
  await request("stop the daemon");
  await shown(notices.getByText("The daemon is not responding"));
  await shown(title("Status unknown"));
  await request("start the daemon");
  await gone(notices.getByText("The daemon is not responding"));
  await shown(stop("Container c0 on net"));
});

await browser.close();
closeRequests();
