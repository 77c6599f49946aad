/** Checks, against generated data, that the page shows only what it knows and keeps the user's place. */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Page } from "playwright-core";
import type { Topology } from "../src/api/topology.ts";
import { gone, launch, open, openTab, partsOf, shown, until } from "./support/browser.ts";
import { attach, generateServer, generateTopology } from "./support/generator.ts";
import { GeneratedServer, TOKEN } from "./support/server.ts";
import { step } from "./support/steps.ts";

const REJECTED = "is wrong or has been replaced";

const browser = await launch();

type Scene = ReturnType<typeof partsOf> & { page: Page; server: GeneratedServer; url: string };

/** Runs a step with its own server and browser storage. */
async function scenario(name: string, topology: Topology, fragment: string, body: (scene: Scene) => Promise<void>) {
  const server = new GeneratedServer(topology);
  const url = await server.listen();
  const session = await open(browser, url + fragment);
  await step(session, name, () => body({ ...partsOf(session.page), page: session.page, server, url }));
  await session.page.context().close();
  server.close();
}

const signedIn = (name: string, body: (scene: Scene) => Promise<void>, topology = generateTopology(3, 12)) =>
  scenario(name, topology, `#token=${TOKEN}`, body);

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const tab = (page: Page, name: string) => page.getByRole("navigation", { name: "Views" }).getByRole("link", { name });
const rows = (page: Page) => page.locator("tbody tr td:first-child").allTextContents();

/** Waits until the page has drawn the response of a later poll. */
async function nextPoll({ server, page }: Scene) {
  const host = server.topology.hosts[0]!;
  host.name += "x";
  await shown(page.getByText(host.name));
}

await scenario("signed out, other hosts are unknown", generateTopology(2, 2), "", async (scene) => {
  const { server, page, panel, stop, section } = scene;
  await stop("Container grafana-1").click();
  await shown(stop("Host host2, Unknown"));
  assert.equal(await panel.getByText("not responding").count(), 0);
  const finding = { code: "link_down", object: "host", name: "host1", hint: null, reported_by: [] };
  server.topology.hosts[0]!.findings.push({ ...finding, problem: "run with sudo for details" });
  await stop("Host host1, Degraded").click();
  assert.equal(await panel.getByText("sudo").count(), 0);
  await section("Problems").getByRole("button", { name: "Unlock" }).click();
  await shown(page.getByRole("dialog", { name: "Unlock" }));
});

await signedIn("the port is used or refused, but never ignored", async ({ server, explain }) => {
  const sent = () => server.explained.splice(0).map(({ destination }) => destination);
  for (const [to, port, expected] of [
    ["http://redis-1/login", "8080", "http://redis-1:8080/login"],
    ["redis-1", "6379/TCP", "redis-1:6379/tcp"],
    ["redis-1:80", "80", "redis-1:80"],
    ["fd00:10::2", "53/udp", "[fd00:10::2]:53/udp"],
  ] as const) {
    await shown((await explain("api-1", to, port)).getByText("Unreachable"));
    assert.deepEqual(sent(), [expected]);
  }
  for (const [to, port, expected] of [
    ["redis-1:80", "6379", "two ports"],
    ["http://redis-1:80", "8080", "two ports"],
    ["http://redis-1", "53/udp", "TCP port"],
    ["redis-1", "637o", "from 1 to 65535"],
  ] as const) {
    await shown((await explain("api-1", to, port)).getByText(expected));
    assert.deepEqual(sent(), []);
  }
});

await signedIn("a result belongs to the form above it", async ({ page, panel, map, explain }) => {
  const port = panel.getByRole("textbox", { name: "Port" });
  const swap = () => button(page, "Swap source and destination").click();
  for (const change of [swap, () => port.fill("81"), () => panel.getByLabel("IPv6").check()]) {
    const verdict = await explain("api-1", "redis-1", "80");
    await change();
    await gone(verdict);
    await gone(map.getByText("Fails here"));
  }
  await button(page, "Run").click();
  await shown(panel.getByRole("alert"));
  await page.keyboard.press("Escape");
  await page.goBack();
  await shown(panel.getByRole("alert"));
  assert(await panel.getByLabel("IPv6").isChecked());

  // The response to an earlier form arrives late.
  await page.route("**/api/explain", (route) => swap().then(() => route.continue()), { times: 1 });
  await Promise.all([page.waitForEvent("requestfinished", (it) => it.method() === "POST"), port.press("Enter")]);
  await page.waitForResponse(/api\/topology/);
  assert.equal(await panel.getByRole("alert").count(), 0);

  await port.fill("");
  await panel.getByRole("combobox", { name: "To", exact: true }).fill("http://api-1:8080/x");
  await swap();
  const fields = await panel.locator(".field input").all();
  assert.deepEqual(await Promise.all(fields.map((field) => field.inputValue())), ["api-1", "redis-1", "8080"]);
});

await signedIn("explain gets the plain name unless that is ambiguous", async ({ server, page, panel, search }) => {
  const { hosts, networks } = server.topology;
  for (const network of networks.slice(0, 2)) attach(server.topology, "both", hosts[0]!, network).id += network.name;
  for (const [index, network] of networks.slice(0, 2).entries()) {
    attach(server.topology, "twin", hosts[index]!, network).id += network.name;
  }
  await page.reload();
  await shown(page.getByRole("button", { name: "Explain", exact: true }));
  const from = panel.getByRole("combobox", { name: "From" });
  const to = panel.getByRole("combobox", { name: "To", exact: true });
  for (const [query, action, field, expected] of [
    ["both", () => button(page, "Explain from here").click(), from, "both"],
    ["both", () => button(page, "Explain to here").click(), to, "both"],
    ["both", () => page.keyboard.press("e"), from, "both"],
    ["twin.app", () => button(page, "Explain from here").click(), from, "twin.app"],
  ] as const) {
    await search(query);
    await action();
    await until(async () => (await field.inputValue()) === expected);
    // The first Escape only leaves the field.
    await page.keyboard.press("Escape");
    await shown(field);
  }
  await to.fill("both");
  const options = await page
    .locator("#destinations option")
    .evaluateAll((all) => all.map((it) => it.getAttribute("value")));
  assert.deepEqual(options, ["both", ...networks.slice(0, 2).map(({ name }) => `both.${name}`)]);
});

await signedIn("a corrected form waits for the probes of the earlier one", async ({ server, page, panel }) => {
  // Like the daemon, this refuses a second `explain` while one runs.
  let isBusy = false;
  await page.route("**/api/explain", async (route) => {
    if (isBusy) return route.fulfill({ status: 503, json: { error: "another viewer's `explain` is running" } });
    isBusy = true;
    if (server.explained.length === 0) {
      await panel.getByRole("textbox", { name: "Port" }).fill("81");
      await page.keyboard.press("Enter");
    }
    await sleep(500);
    isBusy = false;
    await route.continue();
  });
  await page.goto(`${page.url()}map?from=api-1&to=redis-1:80`);
  await button(page, "Run").click();
  await shown(panel.getByRole("alert"));
  assert.match(await panel.getByRole("alert").innerText(), /Unreachable/);
  assert.equal(server.explained.at(-1)?.destination, "redis-1:81");
});

await signedIn("a count is the same in every view", async ({ server: { topology }, page, panel }) => {
  const [host, iot] = [topology.hosts[0]!, topology.networks[2]!];
  const subnet = { ...iot.subnets[0]!, prefix: "10.5.0.0/28", gateway: null, in_use: 2, available: 14, reserved: [] };
  const small = { ...iot, id: "small", name: "small", parent: "eth1", hosts: [], subnets: [subnet] };
  topology.networks.push(small);
  attach(topology, "second endpoint", host, small).name = "api-1";
  // The allocator counts an address as free if it only remembers the container that had it.
  Object.assign(subnet, { reserved: [{ address: "10.5.0.9", purpose: "removed", name: "old", host: host.id }] });
  await tab(page, "Addresses").click();
  await page.getByRole("link", { name: "1 used, 13 free" }).click();
  await shown(page.getByRole("button", { name: /^10\.5\.0\.9: .*for old/ }));
  assert.equal(await page.locator("button.cell.free").count(), 13);
  await shown(button(page, "10.5.0.10: Free"));
  subnet.available--;
  await shown(page.getByText("It skips 1 of those that look free"));
  await shown(button(page, "10.5.0.10: Free or reserved"));
  await tab(page, "List").click();
  await shown(button(page, "Containers 12"));
  assert.equal(await panel.locator(".totals dd").last().textContent(), "12");
});

await scenario("a wrong link's message stays", generateTopology(2, 2), "#token=0123", async (scene) => {
  const { page, notices } = scene;
  await shown(notices.getByText("Limited view"));
  await nextPoll(scene);
  assert(await notices.getByText(REJECTED).isVisible());
  await button(page, "Dismiss").click();
  await gone(page.getByText(REJECTED));
});

await signedIn("a wrong link does not replace a good token", async (scene) => {
  const { page, notices, url } = scene;
  for (const token of ["0123", "not.a.token"]) {
    await shown(button(page, "Sign out"));
    await page.goto(`${url}#token=${token}`);
    await shown(page.getByText(REJECTED));
    await nextPoll(scene);
    assert(await notices.getByText(REJECTED).isVisible());
    await page.reload();
  }
  await shown(button(page, "Sign out"));
});

await signedIn("a replaced token is reported in every tab, and its results are discarded", async (scene) => {
  const { server, page, notices, explain } = scene;
  await explain("api-1", "redis-1");
  const other = (await openTab(page.context(), scene.url)).page;
  await shown(button(other, "Sign out"));
  server.token = "fedcba";
  await shown(notices.getByText("Limited view"));
  await nextPoll(scene);
  assert.equal(await page.locator(".trace").count(), 0);
  for (const each of [page, other]) await shown(each.getByText(REJECTED));
  await notices.getByRole("button", { name: "Unlock" }).click();
  await page.getByLabel("Token", { exact: true }).fill(server.token);
  await page.keyboard.press("Enter");
  for (const each of [page, other]) {
    await shown(button(each, "Sign out"));
    await gone(each.getByText(REJECTED));
  }
});

await signedIn("signing out clears every tab", async ({ page, map, notices, explain, url }) => {
  await explain("api-1", "redis-1");
  await shown(map.getByText("Fails here"));
  await button((await openTab(page.context(), url)).page, "Sign out").click();
  await shown(notices.getByText("Limited view"));
  assert.equal(await page.locator(".trace").count(), 0);
});

await signedIn("a copied link and Back restore the table, its sort and its filter", async ({ page, title }) => {
  await tab(page, "List").click();
  await page.getByRole("link", { name: "redis-1" }).first().click();
  await button(page, "Hosts 3").click();
  await page.getByLabel("Filter").pressSequentially("host 10.0.");
  await button(page, "Name").dblclick();
  await page.getByRole("table").getByRole("link", { name: "host2" }).click();
  const copy = (await openTab(page.context(), page.url())).page;
  await shown(partsOf(copy).title("host2"));
  assert.deepEqual(await rows(copy), ["host3", "host2", "host1"]);
  assert.equal(await copy.getByLabel("Filter").inputValue(), "host 10.0.");
  // One step for the selection, two for the sort, one for the whole filter and one for the table.
  for (let steps = 0; steps < 5; steps++) await page.goBack();
  await shown(page.getByRole("table", { name: "Containers" }));
  await shown(title("redis-1"));
});

await scenario("a link sorts by traffic", generateTopology(3, 12), "#/list?sort=-received", async (scene) => {
  const { server, page } = scene;
  const { id, name } = server.topology.endpoints.find((endpoint) => endpoint.name === "redis-1")!;
  server.idle.add(id);
  await page.reload();
  await shown(page.locator("tbody .rate.idle"));
  assert((await rows(page))[0]?.startsWith(name));
});

await scenario("signed out, a network's traffic is unknown", generateTopology(2, 8), "#/list", async ({ page }) => {
  await shown(page.locator("tbody .rate").filter({ hasText: "bit/s" }));
  await page.getByRole("button", { name: /^Networks/ }).click();
  await shown(page.getByRole("table", { name: "Networks" }));
  assert.equal(await page.getByRole("table").getByText("bit/s").count(), 0);
});

await signedIn("the address map keeps its subnet", async ({ page, stop }) => {
  const subnet = (of: Page, prefix: string) => of.getByRole("region", { name: `Address map of ${prefix}` });
  await stop("Network lan").click();
  await tab(page, "Addresses").click();
  await shown(subnet(page, "192.168.0.0/22"));
  await page.keyboard.press("Escape");
  await shown(subnet((await openTab(page.context(), page.url())).page, "192.168.0.0/22"));
  await page.getByText("10.10.0.0/16").click();
  for (const name of ["List", "Addresses"]) await tab(page, name).click();
  await shown(subnet(page, "10.10.0.0/16"));
});

await signedIn("the address map follows a search, and has its own sort", async ({ page, search }) => {
  await tab(page, "List").click();
  await button(page, "Name").click();
  await tab(page, "Addresses").click();
  await shown(page.getByRole("region", { name: "Address map of 172.20.0.0/22" }));
  await button(page, "Used by").click();
  await search("192.168.0.1");
  await shown(page.getByRole("region", { name: "Address map of 192.168.0.0/22" }));
  await tab(page, "List").click();
  assert.equal(await page.getByRole("columnheader", { name: "Name" }).getAttribute("aria-sort"), "ascending");
});

await scenario("the services keep their filter and sort", generateServer(30), "", async ({ page, server, title }) => {
  await page.getByLabel("Filter").fill("redis");
  await button(page, "Service").dblclick();
  await page.reload();
  await shown(page.getByRole("table"));
  assert.deepEqual(await rows(page), ["redis-24", "redis-14", "redis-4"]);
  await page.getByLabel("Filter").fill("192.168.0.2/22");
  await until(async () => (await rows(page)).join() === "grafana-1");
  server.topology.services[0]!.state = "unknown";
  await shown(title("1 service in an unknown state"));
});

await signedIn(
  "a cluster starts with its services, which can be sorted and filtered by host",
  async ({ page, title, explain, map }) => {
    const hosts = () => page.locator("td.service-host").allTextContents();
    await until(async () => (await hosts()).join() === "host2,host1,host2,host1");
    await button(page, "Host").click();
    await until(async () => (await hosts()).join() === "host1,host1,host2,host2");
    await page.getByLabel("Filter").fill("host1");
    await until(async () => (await rows(page)).join() === "postgres-2,wiki");
    await page.getByRole("table").getByRole("link", { name: "host1" }).first().click();
    await shown(title("host1"));
    await explain("home-grafana-1", "home-postgres-2");
    await shown(map);
  },
  generateServer(4, 2),
);

await signedIn(
  "the services of a large cluster come in pages, and fit a phone with their hosts",
  async ({ page, server }) => {
    await until(async () => (await rows(page)).length === 100);
    const name = (server.topology.hosts[1]!.name = "a-host-with-a-very-long-name.rack-12.datacenter.example.com");
    await page.setViewportSize({ width: 360, height: 700 });
    await shown(page.getByRole("table").getByRole("link", { name }));
    assert.equal(await page.locator(".page").evaluate((view) => view.scrollWidth - view.clientWidth), 0);
  },
  generateServer(1000, 50),
);

await scenario("a single host's services have no column for it", generateServer(2), "", async ({ page }) => {
  await shown(button(page, "Address"));
  assert.equal(await button(page, "Host").count(), 0);
});

await signedIn("small screens have room for the top bar and the verdict", async ({ page, explain, notices }) => {
  await page.setViewportSize({ width: 720, height: 360 });
  const heading = (await explain("api-1", "redis-1")).getByRole("heading", { level: 3 });
  const [verdict, tabs] = [await heading.boundingBox(), await tab(page, "Map").boundingBox()];
  assert(verdict!.y + verdict!.height <= tabs!.y, "the verdict is behind the tabs");
  await page.setViewportSize({ width: 320, height: 600 });
  await button(page, "Sign out").click();
  await shown(notices.getByText("Limited view"));
  assert.equal(await page.locator(".top-bar").evaluate((bar) => bar.scrollWidth), 320);
});

await signedIn(
  "the top bar fits at every width",
  async ({ page }) => {
    const assertFits = async () => {
      for (const width of [320, 390, 820, 821, 830, 900, 1000, 1001, 1100]) {
        await page.setViewportSize({ width, height: 700 });
        const last = (await button(page, "Dark theme").boundingBox())!;
        assert(last.x + last.width <= width, `the top bar overflows at ${width} pixels`);
      }
    };
    await shown(button(page, "Sign out"));
    await assertFits();
    await button(page, "Sign out").click();
    await shown(page.getByText("Limited view"));
    await assertFits();
  },
  generateServer(4, 2),
);

await signedIn("a half-filled form outlasts a look at the map", async ({ page, panel, stop, title }) => {
  const from = panel.getByRole("combobox", { name: "From" });
  const assertFields = async (expected: string[]) => {
    await shown(from);
    const fields = await panel.locator(".field input").all();
    assert.deepEqual(await Promise.all(fields.map((field) => field.inputValue())), expected);
  };
  const selectHost = async () => {
    await stop("Host host2").click();
    await shown(title("host2"));
  };
  await button(page, "Explain").click();
  await from.fill("api-1");
  await panel.getByRole("textbox", { name: "Port" }).fill("22");
  for (const reopen of [() => page.goBack(), () => button(page, "Explain").click()]) {
    await selectHost();
    await reopen();
    await assertFields(["api-1", "", "22"]);
  }
  await selectHost();
  await button(page, "Explain to here").click();
  await assertFields(["api-1", "host2", "22"]);

  // A form that was sent or closed does not return.
  await button(page, "Run").click();
  await shown(panel.getByRole("alert"));
  await selectHost();
  await button(page, "Explain").click();
  await assertFields(["", "", ""]);
  await from.fill("api-1");
  await button(page, "Close").click();
  await button(page, "Explain").click();
  await assertFields(["", "", ""]);
});

await signedIn("a source's case matters only if it tells two names apart", async ({ server, page, explain }) => {
  const { hosts, networks } = server.topology;
  for (const name of ["Twin", "twin"]) attach(server.topology, name, hosts[0]!, networks[0]!);
  await page.reload();
  for (const [typed, sent] of [
    ["API-1", "api-1"],
    ["Host2", "host2"],
    ["Twin", "Twin"],
    ["TWIN", "TWIN"],
  ] as const) {
    await explain(typed, "redis-1");
    assert.equal(server.explained.pop()?.source, sent);
  }
});

await signedIn("a proxy's error does not blame the daemon", async ({ server, page, notices }) => {
  await shown(button(page, "Sign out"));
  server.failure = 502;
  await shown(notices.getByText("The daemon is not responding"));
  await page.route("**/api/*", (route) => route.fulfill({ status: 502, body: "<h1>Bad Gateway</h1>" }));
  await shown(notices.getByText("Disconnected"));
  await page.reload();
  await shown(page.getByRole("heading", { name: "Cannot reach the web server" }));
  await shown(page.getByText("status 502"));
});

await signedIn("unfinished checks are neither a problem nor healthy", async ({ server, title, stop, section }) => {
  const { hosts } = server.topology;
  const finding = { code: "inspection_failed", name: "kernel", problem: "not yet", hint: null, reported_by: [] };
  for (const host of hosts) host.findings.push({ ...finding, object: "check" });
  await shown(title("3 hosts not checked"));
  await shown(stop("Host host2, Unknown"));
  await shown(section("Not checked").getByText("not yet"));
  assert.equal(await section("Problems").count(), 0);
  hosts[0]!.findings.push({ ...finding, object: "parent" });
  await shown(title("1 problem"));
});

await scenario("the services and the list each have a filter", generateServer(30), "", async ({ page }) => {
  await page.getByLabel("Filter").fill("redis");
  await tab(page, "List").click();
  await shown(page.getByRole("table", { name: "Containers" }));
  assert.equal(await page.getByLabel("Filter").inputValue(), "");
  await page.getByLabel("Filter").fill("grafana");
  await tab(page, "Services").click();
  await shown(page.getByRole("table", { name: "Services" }));
  assert.equal(await page.getByLabel("Filter").inputValue(), "redis");
});

await browser.close();
