/** Tests of the modules that need no browser. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import type { Stats } from "../src/api/stats.ts";
import type { Network } from "../src/api/topology.ts";
import { overlap } from "../src/map/label.ts";
import { type Box, type Point, computeLayout, endpointY } from "../src/map/layout.ts";
import { traceReport } from "../src/map/trace.ts";
import { connect, routeWires } from "../src/map/wires.ts";
import { assignments, cellsOf, formatBlock, parseAddress, parseBlock } from "../src/model/addresses.ts";
import { poolUsage, zoomToUsed } from "../src/model/addresses.ts";
import { type Cluster, findItem, joinTopology } from "../src/model/cluster.ts";
import { PHRASES } from "../src/model/events.ts";
import { bitRate, count } from "../src/model/format.ts";
import { groupNetworks, neighborsOf } from "../src/model/groups.ts";
import { healthLabel } from "../src/model/health.ts";
import { search } from "../src/model/search.ts";
import { TrafficHistory } from "../src/model/traffic.ts";
import { attach, generateReport, generateServer, generateTopology } from "./support/generator.ts";

const layoutOf = (cluster: Cluster, minRowHeights: number[] = [], singleColumn = false) =>
  computeLayout(cluster, { singleColumn, isFolded: () => false, pinned: new Set(), minRowHeights });

test("numbers use the unit that keeps them short", () => {
  assert.deepEqual([0, 124.9, 125, 124_990, 1.5e8].map(bitRate), [
    "0 bit/s",
    "999 bit/s",
    "1.0 kbit/s",
    "1.0 Mbit/s",
    "1.2 Gbit/s",
  ]);
  assert.deepEqual([65_533, 2 ** 64].map(count), ["65,533", "2⁶⁴"]);
});

test("rates survive repeated samples, re-created interfaces and restarts", () => {
  const history = new TrafficHistory();
  const record = (started: number, uptime_ms: number, bytes: number) => {
    const flow = { bytes, packets: 0, drops: 0, errors: 0 };
    const endpoints = [{ id: "e", counters: { rx: flow, tx: flow }, egress: { rx: flow, tx: flow } }];
    const sample = { time: 0, started, uptime_ms, endpoints, networks: [], parents: [], tunnels: [] };
    const stats: Stats = { partial: false, hosts: [{ id: "h", name: "h", error: null, sample }] };
    history.record(stats, uptime_ms);
    return history.rates("e")?.rx;
  };
  assert.equal(record(1, 1000, 500), undefined);
  assert.equal(record(1, 3000, 700), 200);
  assert.equal(record(1, 3000, 700), 200);
  assert.equal(record(1, 4000, 10), 20);
  assert.equal(record(2, 5000, 9000), undefined);
  history.record({ partial: true, hosts: [] }, 1e9);
  assert.deepEqual(history.points("e"), []);
});

test("search ranks exact matches first, and understands addresses", () => {
  const cluster = joinTopology(generateTopology(12, 120));
  const names = (query: string) => search([...cluster.byId.values()], query).map((item) => item.name);
  const { name, data } = cluster.endpoints.find((endpoint) => endpoint.addresses[0] === "10.10.0.2")!;
  assert.deepEqual(names("HOST1").slice(0, 2), ["host1", "host10"]);
  assert.deepEqual(names("10.10.0.2").slice(0, 2), [name, "app"]);
  assert.deepEqual(names("fd00:10:0:0::2"), [name, "app"]);
  assert.deepEqual(names("10.10.0.2/32"), [name]);
  assert.deepEqual(names(data.mac!.replaceAll(":", "-").toUpperCase()), [name]);
  assert.deepEqual(names("nothing"), []);
});

test("search accepts what the page and `endpoint ls` print", () => {
  const topology = generateTopology(2, 0);
  const [host, app] = [topology.hosts[1]!, topology.networks[0]!];
  for (let index = 0; index < 40; index++) attach(topology, `api-${index}`, host, app);
  const redis = Object.assign(topology.endpoints[2]!, { name: "redis", aliases: ["cache", "kv"] });
  Object.assign(redis, { mdns_names: ["redis.local"], urls: ["http://redis.local:8080"] });
  redis.published = [{ host: 8080, endpoint: 80, count: 1, protocol: "tcp" }];
  const items = [...joinTopology(topology).byId.values()];
  const names = (query: string) => search(items, query).map((item) => item.name);
  const cells = ["redis (cache,kv)", "app", redis.addresses, redis.mac, "host2", "eth0", "/run/netns/1", "ready"];
  for (const query of [
    "10.10.0.4/16",
    "fd00:10::4/64",
    "10.10.0.4/16,fd00:10::4/64",
    "redis (cache,kv)",
    [redis.id.slice(0, 12), ...cells].join("   "),
    "redis.app",
    "cache.app.internal",
    "cache.app.internal.",
    "redis.dns.trunkline",
    "redis · app · host2",
    "redis.app:6379",
    "http://redis.local:8080/login",
    "8080:80/tcp",
  ]) {
    assert.deepEqual(names(query), ["redis"], query);
  }
  assert.deepEqual([names("10.10.0.0/16")[0], names("10.10.0.0/16").length], ["app", 41]);
  assert.deepEqual(names("[fd00:10::4]:53/udp"), ["redis", "app"]);
  assert.deepEqual(names("10.10.0.200/16"), []);
  app.encrypted = true;
  assert(search(joinTopology(topology).networks, "WireGuard").some(({ name }) => name === "app"));
});

test("only what a host has reported is healthy", () => {
  const topology = generateTopology(2, 0);
  const [near, far] = topology.hosts.map((host, index) => attach(topology, `c${index}`, host, topology.networks[0]!));
  attach(topology, "c2", topology.hosts[0]!, topology.networks[1]!);
  const labels = () => [...joinTopology(topology).byId.values()].map((item) => `${item.name} ${healthLabel(item)}`);
  const unusual = () => labels().filter((label) => !label.endsWith(" OK"));
  assert.deepEqual(unusual(), []);
  topology.redacted = true;
  assert.deepEqual(unusual(), ["host2 Unknown", "app Unknown", "c1 Unknown"]);
  topology.redacted = false;
  near!.not_ready = far!.not_ready = true;
  topology.hosts[1]!.unavailable = "timed out";
  assert.deepEqual(unusual(), ["host2 Not responding", "c0 Not ready", "c1 Unknown"]);
  // This host has lost the store, but it has responded.
  Object.assign(topology.hosts[1]!, { state: "unknown", unavailable: null });
  assert.deepEqual(unusual(), ["host2 Degraded", "c0 Not ready", "c1 Not ready"]);
});

test("a container has the state of its service", () => {
  const topology = generateServer(2);
  const states = { not_ready: "Not ready", unnamed: "No name", unknown: "Unknown", problem: "Problem" };
  for (const [state, label] of Object.entries(states)) {
    Object.assign(topology.services[0]!, { state });
    const item = joinTopology(topology).endpoints[0]!;
    assert.deepEqual([healthLabel(item), item.health === "ok"], [label, false]);
  }
});

test("the services of a silent host are unknown, and raise no warning of their own", () => {
  const topology = generateServer(2, 2);
  topology.hosts[1]!.unavailable = "request timed out";
  topology.services[0]!.state = "unknown";
  const item = joinTopology(topology).endpoints[0]!;
  assert.deepEqual([item.host.name, healthLabel(item), item.health], ["host2", "Unknown", "unknown"]);
});

test("objects with the same name get different links", () => {
  const topology = generateTopology(2, 1);
  topology.endpoints.push({ ...topology.endpoints[0]!, id: "f".repeat(64), host: topology.hosts[1]!.id });
  const cluster = joinTopology(topology);
  for (const endpoint of cluster.endpoints) assert.equal(findItem(cluster, "endpoint", endpoint.slug), endpoint);
});

test("any subnet divides into at most 256 cells", () => {
  const subnet = generateTopology(1, 0).networks[0]!.subnets[0]!;
  const sizes = { "10.0.0.0/8": 256, "10.0.0.0/22": 4, "10.0.0.0/27": 32, "10.0.0.1/32": 1, "fd00::/64": 256 };
  for (const [prefix, size] of Object.entries(sizes))
    assert.equal(cellsOf(parseBlock(prefix)!, subnet, []).length, size);
  const ranges = [{ first: "10.0.0.2", last: "10.0.0.2" }];
  const cells = cellsOf(parseBlock("10.0.0.0/30")!, { ...subnet, ranges }, []);
  assert.deepEqual(
    cells.map((cell) => cell.inPool),
    [false, false, true, false],
  );
  for (const text of ["10.0.0.0/33", "10/8", "web", "/"]) assert.equal(parseBlock(text), undefined);
});

test("an IPv6 map starts where the addresses differ", () => {
  const cluster = joinTopology(generateTopology(1, 20));
  const [network, block] = [cluster.networks.find(({ name }) => name === "app")!, parseBlock("fd00:10::/64")!];
  const used = assignments(neighborsOf(cluster, network), block);
  assert.equal(formatBlock(zoomToUsed(block, used)), "fd00:10::/120");
  used.push({ address: parseAddress("fd00:10::42:acff:fe11:2")!, purpose: "endpoint", label: "slaac" });
  assert.equal(formatBlock(zoomToUsed(block, used)), "fd00:10::/72");
});

test("pool usage has the figures of `trunkline status`", () => {
  const topology = generateTopology(1, 0);
  const iot = topology.networks[2]!;
  const subnet = iot.subnets[0]!;
  const usage = () => poolUsage(joinTopology(topology).networks[0]!, subnet);
  for (const name of ["static", "pooled"]) attach(topology, name, topology.hosts[0]!, iot);
  subnet.reserved.push({ address: "172.20.0.4", purpose: "host_access", name: null, host: null });
  Object.assign(subnet, { ranges: [{ first: "172.20.0.3", last: "172.20.0.10" }], available: 6 });
  assert.deepEqual(usage(), { text: "3 used, 6 free", share: 0.25 });
  subnet.available = 2 ** 64;
  assert.deepEqual(usage(), { text: "3 used", share: null });
  iot.dhcp = true;
  assert.deepEqual(usage(), { text: "2 leased", share: null });
});

test("every event of the daemon has a phrase", () => {
  const kinds = [...readFileSync("../engine/src/context/events.rs", "utf8").matchAll(/Self::\w+\("(\w+)", "(\w+)"\)/g)];
  assert(kinds.length > 0);
  for (const [, object, action] of kinds) assert(action! in (PHRASES[object!] ?? {}), `${object} ${action}`);
});

test("networks are grouped by LAN", () => {
  const topology = generateTopology(2, 0);
  const [, lan, iot] = topology.networks;
  const on = (host: number, name: string) => [{ host: topology.hosts[host]!.id, interface: name, multicast: null }];
  const subnets = (prefix: string, gateway: string) => [{ ...lan!.subnets[0]!, prefix, gateway }];
  const add = (name: string, settings: Partial<Network>) =>
    topology.networks.push({ ...lan!, id: name, name, ...settings });
  lan!.hosts = on(0, "eth0");
  add("same-interface", { hosts: on(0, "eth0"), subnets: subnets("fd00::/64", "fd00::1") });
  add("same-subnet", { parent: "enp1s0", hosts: on(1, "enp1s0") });
  add("other-site", { hosts: on(1, "eth0"), subnets: subnets("10.7.0.0/24", "10.7.0.1"), internal: true });
  add("other-vlan", { parent: "eth0.30", hosts: [] });
  add("no-lease", { parent: iot!.parent, hosts: [], subnets: [] });
  add("no-parent", { parent: "dm-0123456789ab", hosts: [] });
  const groups = groupNetworks(joinTopology(topology));
  assert.deepEqual(
    groups.map(({ title, networks, gateways }) => `${title} [${gateways}] ${networks.map(({ name }) => name)}`),
    [
      "VLAN 20 [172.20.0.1] iot,no-lease",
      "LAN [192.168.0.1,fd00::1] lan,same-interface,same-subnet",
      "Isolated [] no-parent",
      "LAN [] other-site",
      "VLAN 30 [192.168.0.1] other-vlan",
      "Overlays [] app",
    ],
  );
});

test("a detach moves no host", () => {
  const topology = generateTopology(9, 90);
  const before = layoutOf(joinTopology(topology));
  topology.endpoints.splice(0, 60);
  const positions = (cards: Box[]) => cards.map(({ x, y }) => [x, y]);
  assert.deepEqual(positions(layoutOf(joinTopology(topology), before.rowHeights).hosts), positions(before.hosts));
});

test("a new network leaves the others their positions", () => {
  const topology = generateTopology(1, 0);
  const before = joinTopology(topology);
  topology.networks.push({ ...topology.networks[0]!, id: "new", name: "aaa" });
  assert.deepEqual(
    joinTopology(topology, before).networks.map(({ name }) => name),
    ["iot", "lan", "app", "aaa"],
  );
});

test("wires reach every connected host, and cross no card", () => {
  const crosses = (a: Point, b: Point, { x, y, width, height }: Box) =>
    Math.max(a.x, b.x) > x &&
    Math.min(a.x, b.x) < x + width &&
    Math.max(a.y, b.y) > y &&
    Math.min(a.y, b.y) < y + height;
  for (const [hosts, singleColumn] of [
    [1, false],
    [3, false],
    [3, true],
    [20, false],
  ] as const) {
    const layout = layoutOf(joinTopology(generateTopology(hosts, hosts * 8)), [], singleColumn);
    for (const { group, ports } of routeWires(layout)) {
      assert.equal(ports.length, 1 + group.hosts.size + (group.kind === "lan" ? 2 : 0));
    }
    const cards = [...layout.routers, ...layout.groups, ...layout.hosts];
    for (const [from, to] of cards.flatMap((a) => cards.map((b) => [a, b] as const))) {
      const line = connect(layout, { card: from, y: from.y + 10 }, { card: to, y: to.y + 30 }, layout.lanes - 1);
      for (const [index, point] of line.slice(1).entries()) {
        assert(point.x === line[index]!.x || point.y === line[index]!.y);
        assert(!cards.some((card) => crosses(line[index]!, point, card)));
      }
    }
  }
});

test("a path ends at the failing step", () => {
  const topology = generateTopology(3, 0);
  attach(topology, "a", topology.hosts[0]!, topology.networks[0]!);
  const { id } = attach(topology, "b", topology.hosts[2]!, topology.networks[0]!);
  const layout = layoutOf(joinTopology(topology));
  const trace = traceReport(layout, generateReport(topology, "a", "b"));
  const { x, y } = trace.markers.find((marker) => marker.deciding)!;
  assert.deepEqual(trace.traveled.at(-1), { x, y });
  assert.deepEqual(trace.remaining.at(-1), { x: layout.hosts[2]!.x, y: endpointY(layout.hosts[2]!, id) });
  const report = generateReport(topology, "a", "b");
  report.steps[0] = { ...report.steps[0]!, endpoint_id: "another endpoint of a" };
  assert.equal(traceReport(layout, report).markers[0]?.x, layout.hosts[0]!.x);
  assert.equal(traceReport(layout, generateReport(topology, "a", "example.com")).outside.length, 1);
});

test("a path to the gateway ends at the router", () => {
  const topology = generateTopology(1, 0);
  attach(topology, "a", topology.hosts[0]!, topology.networks[1]!);
  const [layout, report] = [layoutOf(joinTopology(topology)), generateReport(topology, "a", "router")];
  report.destination.address = "192.168.0.1";
  const { x, y, height } = layout.routers.find(({ group }) => group.title === "LAN")!;
  assert.deepEqual(traceReport(layout, report).remaining.at(-1), { x, y: y + height / 2 });
});

test("the labels of a path cover no card", () => {
  const topology = generateTopology(7, 30);
  const layout = layoutOf(joinTopology(topology));
  const cards = [...layout.routers, ...layout.groups, ...layout.hosts];
  for (const { name } of topology.endpoints) {
    const { markers } = traceReport(layout, generateReport(topology, "api-1", name));
    assert(markers.length > 0);
    for (const { label } of markers) assert(!cards.some((card) => overlap(card, label)), name);
  }
});
