/** Checks the page against generated data: a large cluster, a phone, and states that real daemons rarely reach. */

import assert from "node:assert/strict";
import { PHONE, gone, launch, open, partsOf, shown, until } from "./support/browser.ts";
import { attach, generateServer, generateTopology } from "./support/generator.ts";
import { GeneratedServer, TOKEN } from "./support/server.ts";
import { step } from "./support/steps.ts";

/** Rendering cost follows the number of elements, which unlike time does not depend on the machine's load. */
const MAX_ELEMENTS = 5000;
const HOSTILE = `<img src=x onerror=alert(1)>"'&amp;`;

const browser = await launch();

async function largeCluster() {
  const server = new GeneratedServer(generateTopology(50, 2000));
  const session = await open(browser, `${await server.listen()}#token=${TOKEN}`);
  const { page } = session;
  const { panel, map, stop, title, search, explain } = partsOf(page);
  const assertSmall = async () => {
    const elements = await page.evaluate(() => document.querySelectorAll("*").length);
    assert(elements < MAX_ELEMENTS, `the page has ${elements} elements`);
  };

  await step(session, "50 hosts fit on the screen, and the token leaves the URL", async () => {
    await shown(panel.getByText("2,000"));
    await until(async () => (await page.locator(".card.distant[data-host]").count()) === 50);
    assert(!page.url().includes(TOKEN));
    await assertSmall();
  });

  await step(session, "an update moves no host", async () => {
    const before = await stop("Host host50").boundingBox();
    attach(server.topology, "extra", server.topology.hosts[0]!, server.topology.networks[0]!);
    await shown(panel.getByText("2,001"));
    assert.deepEqual(await stop("Host host50").boundingBox(), before);
  });

  await step(session, "search reveals a container in a folded host", async () => {
    await search("backup-200");
    await shown(title("backup-200"));
    await stop("Container backup-200").click({ trial: true });
    await page.getByRole("button", { name: "Containers on host50" }).click();
    await shown(stop("Container backup-5 "));
    await page.getByRole("button", { name: "Unfold all hosts" }).click();
    await search("redis-77");
    await stop("Container redis-77 ").click({ trial: true });
    await assertSmall();
  });

  await step(session, "explain marks the failing step and gives the fix", async () => {
    const verdict = await explain("api-1", "backup-200", "80");
    await shown(verdict.getByRole("list", { name: "Evidence" }).getByText("-A INPUT"));
    await shown(verdict.getByRole("button", { name: "Copy iptables -D INPUT" }));
    await shown(map.getByText("Fails here: Firewall"));
    // The first one only leaves the field.
    await page.keyboard.press("Escape");
    await page.keyboard.press("Escape");
  });

  await step(session, "the list pages, filters and sorts", async () => {
    await page.getByRole("link", { name: "List" }).click();
    await shown(page.getByText("Show more (1901)"));
    await assertSmall();
    await page.getByLabel("Filter").fill("redis host25");
    await until(async () => (await page.locator("tbody tr").count()) === 40);
    await page.getByRole("button", { name: "Name" }).dblclick();
    await shown(page.locator("tbody tr").first().getByText("redis-198"));
  });

  await step(session, "the address map zooms in on a /16 and on an IPv6 subnet", async () => {
    await page.getByRole("link", { name: "Addresses" }).click();
    await page.getByRole("navigation", { name: "Subnets" }).getByText("10.10.0.0/16").click();
    await page.getByLabel("10.10.1.0/24: 256 containers").click();
    await page.getByLabel("10.10.1.0: ").focus();
    for (const key of ["ArrowDown", "ArrowRight", "Enter"]) await page.keyboard.press(key);
    await shown(panel.getByText("10.10.1.33", { exact: true }));
    await page.getByText("fd00:10::/64").click();
    await page.getByLabel("fd00:10::100/120: 256 containers").click();
    await shown(page.getByLabel(/^fd00:10::1ff: \w+-\d+$/));
  });

  await step(session, "a hidden page sends no requests", async () => {
    // Headless pages are always visible, so the test overrides the property and counts the calls to `fetch`.
    const whileHidden = await page.evaluate(async () => {
      const original = window.fetch;
      let count = 0;
      window.fetch = (...args) => (count++, original(...args));
      const countWith = async (hidden: boolean, ms: number) => {
        Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
        await new Promise((resolve) => setTimeout(resolve, ms));
        return count;
      };
      const result = await countWith(true, 6000);
      await countWith(false, 0);
      return result;
    });
    assert.equal(whileHidden, 0);
    await page.waitForRequest(/api\/topology/);
  });
  await page.close();
  server.close();
}

async function features() {
  const server = new GeneratedServer(generateTopology(2, 0));
  const { hosts, networks } = server.topology;
  const app = Object.assign(networks[0]!, { host_access: true, multicast: true });
  app.bandwidth = { ingress: { rate: 100e6 } };
  const [primary] = hosts.map((host, index) => attach(server.topology, `proxy-${index + 1}`, host, app));
  Object.assign(primary!, {
    floating_ips: ["10.10.0.100"],
    bandwidth: { ...app.bandwidth, egress: { rate: 2.5e6 } },
    policy: { policies: ["default-deny", "web"], ingress: true, egress: false, unprotected: ["eth2"] },
  });
  app.hosts.forEach((attachment) => (attachment.multicast = "mdb"));
  app.subnets[0]!.reserved.push(
    { address: "10.10.0.50", purpose: "host_access", name: null, host: hosts[1]!.id },
    { address: "10.10.0.100", purpose: "floating", name: "proxy-1", host: hosts[0]!.id },
    { address: "10.10.0.101", purpose: "floating", name: null, host: null },
  );
  const session = await open(browser, `${await server.listen()}#token=${TOKEN}`);
  const { section, stop, title } = partsOf(session.page);

  await step(session, "a network shows host access, multicast, floating IPs and its default limit", async () => {
    await stop("Network app").click();
    await shown(section("Details").getByText("100 Mbit/s in", { exact: true }));
    await shown(section("Hosts").getByText("10.10.0.50 · 1 container"));
    await shown(section("Floating IPs").getByText("No known holder"));
    await shown(section("Details").getByText("To hosts with members"));
    app.hosts[1]!.multicast = "flood";
    await shown(section("Details").getByText("Flooded by 1 of 2 hosts"));
  });

  await step(session, "the holder of a floating IP shows its limits, policies and unprotected interfaces", async () => {
    await section("Floating IPs").getByRole("link", { name: "proxy-1" }).click();
    await shown(title("proxy-1"));
    for (const text of ["10.10.0.100", "100 Mbit/s in · 2.5 Mbit/s out"])
      await shown(section("Details").getByText(text));
    for (const text of ["default-deny, web", "Ingress", "eth2"]) {
      await shown(section("Network policy").getByText(text, { exact: true }));
    }
    await stop("Container proxy-2").click();
    await gone(section("Network policy"));
  });
  await session.page.close();
  server.close();
}

async function lan() {
  const server = new GeneratedServer(generateTopology(2, 0));
  const { topology } = server;
  const [app, lan] = [topology.networks[0]!, topology.networks[1]!];
  const fixed = { ...structuredClone(lan), id: "fixed", name: "fixed", dhcp: false };
  topology.networks.push(fixed);
  topology.hosts[1]!.address = "192.168.0.12";
  Object.assign(attach(topology, "pihole", topology.hosts[0]!, fixed), {
    mdns_names: ["pihole.local", HOSTILE],
    urls: ["http://pihole.local", "javascript:alert(1)"],
    published: [{ host: 80, endpoint: 8080, count: 1, protocol: "tcp" }],
  });
  for (const host of topology.hosts) attach(topology, `api on ${host.name}`, host, app).name = "api";
  const db = attach(topology, "db", topology.hosts[1]!, app);
  db.policy = { policies: ["database"], ingress: true, egress: false };
  server.idle.add(db.id);
  topology.events.push({ ...topology.events[0]!, object: "policy", action: "apply", id: "", name: "database" });
  const session = await open(browser, `${await server.listen()}#token=${TOKEN}`);
  const { page } = session;
  const { map, section, stop } = partsOf(page);

  await step(session, "the map shows a LAN with its router and networks, and the policies", async () => {
    await shown(map.getByRole("region", { name: "Router of LAN" }).getByText("192.168.0.1"));
    const card = map.getByRole("region", { name: "LAN", exact: true });
    for (const text of ["fixed", "lan", "2 hosts", "1 used, 1,020 free"])
      await shown(card.getByText(text, { exact: true }));
    await shown(stop("Container db on app, OK, ingress policy: database").locator(".shield"));
    await shown(page.locator("[data-host=host2]").getByText("Policy database on db"));
    await shown(section("Events").getByText("Policy database applied"));
  });

  await step(session, "the busiest containers have a host, and are not idle", async () => {
    for (const place of ["host1 · app", "host2 · app"]) await shown(section("Busiest containers").getByText(place));
    assert.deepEqual((await section("Busiest containers").locator(".row-name").allTextContents()).sort(), [
      "api",
      "api",
      "pihole",
    ]);
  });

  await step(session, "the address map of a LAN shows its hosts and the containers of its other networks", async () => {
    await page.goto(`${new URL(page.url()).origin}/#/addresses?subnet=lan/192.168.0.0/22&block=192.168.0.0/24`);
    for (const name of ["192.168.0.12: Host host2", "192.168.0.2: pihole", "192.168.0.1: Gateway"]) {
      await shown(page.getByRole("button", { name, exact: true }));
    }
  });

  await step(session, "a container shows its names and mapped ports, and links only to HTTP URLs", async () => {
    await page.getByRole("link", { name: "List" }).click();
    await page.getByLabel("Filter").fill("pihole.local");
    await shown(page.getByRole("table").getByRole("link", { name: "http://pihole.local" }));
    await page.getByRole("table").getByRole("link", { name: "pihole", exact: true }).click();
    for (const text of ["pihole.local", HOSTILE, "80:8080/tcp", "javascript:alert(1)"]) {
      await shown(section("Details").getByText(text, { exact: true }));
    }
    const links = section("Details").locator("a[target=_blank][rel~=noopener]");
    assert.equal(await links.getAttribute("href"), "http://pihole.local");
    assert.equal(await page.locator("a[href^=javascript], img[onerror]").count(), 0);
  });
  await page.close();
  server.close();
}

async function phone() {
  const server = new GeneratedServer(generateTopology(3, 12));
  const { hosts, networks } = server.topology;
  const finding = {
    code: HOSTILE,
    object: "endpoint",
    name: HOSTILE,
    problem: HOSTILE,
    hint: HOSTILE,
    reported_by: [],
  };
  attach(server.topology, HOSTILE, hosts[0]!, networks[0]!).findings.push(finding);
  hosts[1]!.name = networks[1]!.name = HOSTILE.repeat(4);
  server.requiresToken = true;
  const session = await open(browser, `${await server.listen()}#/?host=host3`, { ...PHONE, colorScheme: "dark" });
  const { page } = session;
  const { notices, title, search } = partsOf(page);

  await step(session, "a locked page asks for the token, and then follows the link", async () => {
    await page.getByLabel("Token", { exact: true }).fill("0000");
    await page.keyboard.press("Enter");
    await shown(page.getByText("The token is wrong"));
    await page.getByLabel("Token", { exact: true }).fill(TOKEN);
    await page.keyboard.press("Enter");
    await shown(title("host3"));
  });

  await step(session, "a phone starts with the list, which names each container's host", async () => {
    await shown(page.getByRole("table", { name: "Containers" }).getByText(/^host3 · /));
  });

  await step(session, "every view fits a phone, and shows hostile names as text", async () => {
    await search("onerror 10.10.");
    await shown(title(HOSTILE));
    for (const name of ["Addresses", "List", "Map"]) {
      await page.getByRole("link", { name, exact: true }).tap();
      await shown(page.getByRole("main").getByText(HOSTILE, { exact: true }));
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), PHONE.viewport.width, name);
      assert.equal(await page.locator("img[onerror]").count(), 0);
    }
  });

  await step(session, "the theme follows the system until it is changed", async () => {
    await page.getByRole("button", { name: "Light theme" }).tap();
    await page.reload();
    await shown(page.getByRole("button", { name: "Dark theme" }));
    await shown(title(HOSTILE));
  });

  await step(session, "an empty host explains what to do next", async () => {
    server.topology = { ...generateTopology(1, 0), networks: [] };
    await shown(page.getByRole("heading", { name: "No networks yet" }));
  });

  await step(session, "the page reconnects after the server restarts", async () => {
    server.close();
    await shown(notices.getByText("Disconnected"));
    await server.listen(Number(new URL(page.url()).port));
    await gone(notices.getByText("Disconnected"));
  });
  await page.close();
  server.close();
}

async function standaloneHost() {
  const server = new GeneratedServer(generateServer(30));
  const session = await open(browser, `${await server.listen()}#token=${TOKEN}`);
  const { page } = session;
  const table = page.getByRole("table", { name: "Services" });

  await step(session, "a standalone host starts with its services, and links only those that run", async () => {
    await shown(table.getByText("http://wiki.local"));
    assert.equal(await table.locator("a.url").count(), 29);
    await table.getByRole("link", { name: "pihole-3", exact: true }).click();
    await shown(partsOf(page).title("pihole-3"));
  });

  await step(session, "services fit a phone, and can be filtered by state", async () => {
    await page.setViewportSize(PHONE.viewport);
    await shown(table.getByText("80, 81"));
    assert.equal(await page.locator(".page").evaluate((view) => view.scrollWidth - view.clientWidth), 0);
    await page.getByLabel("Filter").fill("stopped");
    await until(async () => (await table.locator("tbody tr").count()) === 1);
  });

  await step(session, "a bookmark needs no token until the user signs out", async () => {
    server.requiresToken = true;
    await page.evaluate(() => sessionStorage.clear());
    await page.reload();
    await page.getByRole("button", { name: "Sign out" }).click();
    await shown(page.getByText("Enter the access token"));
  });
  await page.close();
  server.close();
}

await standaloneHost();
await largeCluster();
await features();
await lan();
await phone();
await browser.close();
