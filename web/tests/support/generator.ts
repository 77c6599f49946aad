/** Generates the API responses of a made-up cluster, for sizes and states that are too costly to set up for real. */

import { hash } from "node:crypto";
import type { Party, Place, Report, Step } from "../../src/api/explain.ts";
import type { Counters, Stats } from "../../src/api/stats.ts";
import type { Endpoint, Host, Interface, Network, Service, Topology } from "../../src/api/topology.ts";
import { formatAddress, parseBlock, sizeOf } from "../../src/model/addresses.ts";

const SERVICES = ["api", "grafana", "postgres", "pihole", "redis", "worker", "mqtt", "caddy", "jellyfin", "backup"];
const NETWORKS: (Partial<Network> & { name: string; prefixes: string[] })[] = [
  { name: "app", prefixes: ["10.10.0.0/16", "fd00:10::/64"], driver: "overlay", vni: 4096, encrypted: true },
  { name: "lan", prefixes: ["192.168.0.0/22"], parent: "eth0", dhcp: true },
  { name: "iot", prefixes: ["172.20.0.0/22"], parent: "eth0.20" },
  { name: "metrics", prefixes: ["10.11.0.0/22"], driver: "overlay", vni: 4097, internal: true },
];

const idOf = (name: string) => hash("sha256", name);

function addressIn(prefix: string, offset: number): string {
  const block = parseBlock(prefix);
  if (!block) throw new Error(`invalid prefix ${prefix}`);
  return formatAddress({ ...block, value: block.value + BigInt(offset) });
}

function host(index: number): Host {
  const name = `host${index + 1}`;
  const link = { master: null, up: true, carrier: true, mtu: 1500, subnets: [], findings: [] };
  const interfaces: Interface[] = [
    { ...link, name: "eth0", kind: "physical", vlan: null, lower: null, underlay: true, subnets: ["10.0.0.0/24"] },
    { ...link, name: "eth0.20", kind: "vlan", vlan: 20, lower: "eth0", underlay: false },
  ];
  const state = { this: index === 0, state: "alive", unavailable: null, version: "0.1.0" } as const;
  return { ...state, id: idOf(name), name, address: `10.0.0.${index + 11}`, interfaces, findings: [] };
}

function network({ prefixes, ...settings }: (typeof NETWORKS)[number]): Network {
  const subnets = prefixes.map((prefix) => {
    const gateway = addressIn(prefix, 1);
    const reserved = [{ address: gateway, purpose: "gateway", name: null, host: null } as const];
    return { prefix, gateway, ranges: [], in_use: 3, available: Number(sizeOf(parseBlock(prefix)!)) - 3, reserved };
  });
  const defaults = { driver: "macvlan", parent: null, vni: null, mtu: null, encrypted: false, dhcp: false } as const;
  const lists = { dns_servers: [], hosts: [], findings: [] };
  const features = { host_access: false, multicast: false, bandwidth: {} };
  return { ...defaults, ...lists, ...features, internal: false, id: idOf(settings.name), subnets, ...settings };
}

/** Adds an endpoint with the network's next addresses, and an event for it. */
export function attach(topology: Topology, name: string, host: Host, network: Network): Endpoint {
  const addresses = network.subnets.map((subnet) => {
    subnet.available--;
    return `${addressIn(subnet.prefix, subnet.in_use++ - 1)}/${subnet.prefix.split("/")[1]}`;
  });
  const [id, time] = [idOf(name), Date.now()];
  const mac = `02:42:${id.slice(0, 8).match(/../g)?.join(":")}`;
  const details = { aliases: [], published: [], findings: [], interface: "eth0", mtu: 1500, created: time };
  const endpoint: Endpoint = {
    ...details,
    id,
    name,
    network: network.id,
    host: host.id,
    runtime: "docker",
    addresses,
    mac,
    mdns_names: [],
    stopped: false,
    not_ready: false,
    urls: [],
    floating_ips: [],
    bandwidth: network.bandwidth,
    policy: null,
  };
  topology.endpoints.push(endpoint);
  if (!network.hosts.some((attachment) => attachment.host === host.id)) {
    network.hosts.push({ host: host.id, interface: network.parent ?? "eth0", multicast: null });
  }
  const event = { host: host.id, time, object: "endpoint", action: "connect", id, name };
  topology.events = [...topology.events.slice(-199), { ...event, attributes: { network: network.name } }];
  return endpoint;
}

export function generateTopology(hostCount: number, endpointCount: number): Topology {
  const hosts = Array.from({ length: hostCount }, (_, index) => host(index));
  const networks = NETWORKS.slice(0, endpointCount > 100 ? 4 : 3).map(network);
  const store = { name: "etcd://10.0.0.11:2379", state: { state: "reachable" as const, since: 0 }, findings: [] };
  const flags = { clustered: true, redacted: false, partial: false };
  const topology: Topology = {
    ...flags,
    store,
    hosts,
    networks,
    endpoints: [],
    services: [],
    warnings: [],
    events: [],
  };
  for (let index = 0; index < endpointCount; index++) {
    const name = `${SERVICES[index % SERVICES.length]}-${Math.floor(index / SERVICES.length) + 1}`;
    const choice = parseInt(idOf(name).slice(-2), 16) % (networks.length + 1);
    attach(topology, name, hosts[index % hostCount]!, networks[choice % networks.length]!);
  }
  return topology;
}

/** Returns a standalone host, or a cluster if it has several, whose last service is stopped. */
export function generateServer(serviceCount: number, hostCount = 1): Topology {
  const topology = { ...generateTopology(hostCount, 0), clustered: hostCount > 1 };
  for (let index = 1; index < serviceCount; index++) {
    const name = `${SERVICES[index % SERVICES.length]}-${index}`;
    const host = topology.hosts[index % hostCount]!;
    const { id, addresses } = attach(topology, `home-${name}`, host, topology.networks[1]!);
    const place = { lan_name: `${name}.local`, url: `http://${name}.local`, address: addresses[0]!.split("/")[0]! };
    const open: Service["open"] = [{ to: "lan", ports: "80, 81" }];
    topology.services.push({ ...place, name, host: host.id, endpoint: id, state: "running", open });
  }
  const place = { lan_name: "wiki.local", url: "http://wiki.local", address: null, host: topology.hosts[0]!.id };
  topology.services.push({ ...place, name: "wiki", endpoint: null, state: "stopped", open: [] });
  return topology;
}

/** Returns the counters of some endpoints, whose rates each follow a wave of their own. */
function counters(endpoints: Endpoint[], seconds: number): Counters {
  const flow = (digit: number) => {
    let bytes = 0;
    for (const { id } of endpoints) {
      const seed = parseInt(id.slice(digit, digit + 2), 16);
      bytes += Math.round(10 ** (2 + seed / 70) * (seconds + 3 * Math.sin(seconds / (4 + (seed % 5)) + seed) + 3));
    }
    return { bytes, packets: Math.round(bytes / 900), drops: 0, errors: 0 };
  };
  return { rx: flow(0), tx: flow(2) };
}

/** Returns the counters at `uptime` milliseconds after the daemons started. */
export function generateStats(topology: Topology, uptime: number, idle: ReadonlySet<string>): Stats {
  const sample = (host: Host) => {
    const local = topology.endpoints.filter((endpoint) => endpoint.host === host.id);
    const of = (endpoints: Endpoint[]) =>
      counters(
        endpoints.filter(({ id }) => !idle.has(id)),
        uptime / 1000,
      );
    const on = (network: Network) => of(local.filter((endpoint) => endpoint.network === network.id));
    const overlays = topology.networks.filter((network) => network.driver === "overlay");
    return {
      time: Date.now(),
      started: 0,
      uptime_ms: uptime,
      endpoints: local.map((endpoint) => ({ id: endpoint.id, counters: of([endpoint]) })),
      networks: topology.networks.map((network) => ({ id: network.id, counters: on(network) })),
      parents: [{ name: "eth0", counters: of(local) }],
      tunnels: overlays.map((network) => ({ kind: "vxlan", network: network.name, counters: on(network) })),
    };
  };
  const hosts = topology.hosts.map((host) => {
    return { id: host.id, name: host.name, error: host.unavailable, sample: host.unavailable ? null : sample(host) };
  });
  return { partial: topology.partial, hosts };
}

const NOWHERE: Place = {
  host: null,
  host_id: null,
  container: null,
  endpoint_id: null,
  network: null,
  network_id: null,
  interface: null,
};

/** Returns a report in which a firewall drops the request. An unknown name is a device outside the cluster. */
export function generateReport(topology: Topology, from: string, to: string): Report {
  const party = (text: string): Party => {
    const endpoint = topology.endpoints.find(({ name }) => name === text.split(/[.:]/)[0]);
    if (!endpoint) return { ...NOWHERE, name: text, address: "203.0.113.7" };
    const { id, name, host, network, addresses } = endpoint;
    const place = { host: topology.hosts.find(({ id }) => id === host)!.name, host_id: host, network_id: network };
    return { ...NOWHERE, ...place, name, container: name, endpoint_id: id, address: addresses[0]!.split("/")[0]! };
  };
  const [source, destination] = [party(from), party(to)];
  const hostOf = ({ host, host_id }: Party) => ({ ...NOWHERE, host, host_id });
  const step = (kind: string, status: Step["status"], place: Place, summary: string, evidence: string[] = []): Step => {
    return { ...place, kind, status, summary, evidence, direction: "request", cause: null, fix: null };
  };
  const summary = "rule 1 of the iptables INPUT chain drops the request";
  const steps = [
    step("route", "ok", source, `${destination.address} is on-link`, ["10.10.0.0/16 dev eth0 scope link"]),
    step("tunnel", "ok", hostOf(source), "VXLAN sends the packet to the destination's host"),
    step("switch", "ok", NOWHERE, "the packet crosses the network"),
    step("firewall", "failed", hostOf(destination), summary, ["-A INPUT -p udp --dport 4789 -j DROP"]),
    step("socket", "not_reached", destination, "a socket listens on port 80"),
  ];
  const fix = "delete the rule: `iptables -D INPUT -p udp --dport 4789 -j DROP`";
  const result = { verdict: "unreachable", cause: "firewall_drop", protocol: "tcp", port: 80, partial: false } as const;
  return { ...result, summary, known: [], fix, uninspected: [], source, destination, addresses: [], steps };
}
