/** Joins the flat lists of a topology into objects that refer to each other. */

import type { Endpoint, Finding, Host, Network, Service, Topology } from "../api/topology.ts";
import { compareNames, withoutPrefixLength } from "./format.ts";
import { type Health, endpointHealth, isLocked, isSilent, networkHealth } from "./health.ts";

interface Base {
  id: string;
  name: string;
  /** Identifies the object in links. It is a name if that is unique, so that links outlive a re-created container. */
  slug: string;
  health: Health;
  findings: Finding[];
}

export interface HostItem extends Base {
  kind: "host";
  data: Host;
  segments: Segment[];
  endpoints: EndpointItem[];
}

export interface NetworkItem extends Base {
  kind: "network";
  data: Network;
  /** Position among the networks, which selects the network's color. */
  index: number;
  /** The VLAN ID of the parent interface. */
  vlan: number | null;
  segments: Segment[];
  endpoints: EndpointItem[];
}

export interface EndpointItem extends Base {
  kind: "endpoint";
  data: Endpoint;
  host: HostItem;
  network: NetworkItem;
  addresses: string[];
  /** Only a container on a LAN is a service. */
  service: Service | undefined;
}

export type Item = HostItem | NetworkItem | EndpointItem;

/** The part of a network that is on one host. */
export interface Segment {
  host: HostItem;
  network: NetworkItem;
  /** Name of the parent or underlay interface. */
  link: string | null;
  endpoints: EndpointItem[];
}

export interface Problem {
  finding: Finding;
  /** The affected object, or null for the store. */
  item: Item | null;
}

export interface Cluster {
  topology: Topology;
  hosts: HostItem[];
  networks: NetworkItem[];
  endpoints: EndpointItem[];
  byId: Map<string, Item>;
  problems: Problem[];
  /** What does not work but raises no alarm, such as an unhealthy container. */
  warnings: Problem[];
  /** Why the state of some hosts is unknown, as while their first checks are still running. */
  unchecked: Problem[];
}

/** Returns whether a finding says only that one of a host's checks has no result. */
const isUnchecked = ({ code, object }: Finding) => code === "inspection_failed" && object === "check";

function hostItem(data: Host, topology: Topology): HostItem {
  const own = data.findings.filter((finding) => !isUnchecked(finding));
  const findings = [...own, ...data.interfaces.flatMap((link) => link.findings)];
  if ((isSilent(data) || data.state !== "alive") && findings.length === 0) {
    const problem = data.unavailable ?? "the host has stopped renewing its registration in the store";
    findings.push({ code: "", object: "host", name: data.name, problem, hint: null, reported_by: [] });
  }
  const withoutFindings = isLocked(data, topology) || data.findings.some(isUnchecked) ? "unknown" : "ok";
  const health = data.state === "failed" ? "down" : findings.length > 0 ? "warning" : withoutFindings;
  const { id, name } = data;
  return { kind: "host", id, name, slug: name, health, findings, data, segments: [], endpoints: [] };
}

function networkItem(data: Network, index: number): NetworkItem {
  const { id, name, findings } = data;
  // `joinTopology` decides this once it knows the network's hosts.
  const health = "unknown";
  // A subinterface such as eth0.20 may not exist yet. If a host has it, `joinTopology` takes the ID from there.
  const vlan = Number(data.parent?.match(/\.(\d+)$/)?.[1]) || null;
  return { kind: "network", id, name, slug: name, health, findings, data, index, vlan, segments: [], endpoints: [] };
}

/** Returns the name in a service's URL, or else that of its container, as `trunkline status` does. */
export const serviceTitle = ({ lan_name, name }: Service) => lan_name?.replace(/\.local$/, "") ?? name;

function endpointItem(
  data: Endpoint,
  host: HostItem,
  network: NetworkItem,
  topology: Topology,
  service?: Service,
): EndpointItem {
  const { id, findings } = data;
  const name = service ? serviceTitle(service) : data.name;
  const health = endpointHealth(data, host.data, topology, service);
  const addresses = data.addresses.map(withoutPrefixLength);
  const slug = `${data.name}.${network.name}`;
  return { kind: "endpoint", id, name, slug, health, findings, data, host, network, addresses, service };
}

/** Replaces ambiguous slugs with short IDs. */
function disambiguate(items: Item[]) {
  const uses = new Map<string, number>();
  for (const { slug } of items) uses.set(slug, (uses.get(slug) ?? 0) + 1);
  for (const item of items) if (uses.get(item.slug) !== 1) item.slug = item.id.slice(0, 12);
}

function segmentOf(host: HostItem, network: NetworkItem): Segment {
  const existing = host.segments.find((segment) => segment.network === network);
  if (existing) return existing;
  const segment = { host, network, link: network.data.parent, endpoints: [] };
  host.segments.push(segment);
  network.segments.push(segment);
  return segment;
}

const byName = <T extends { name: string; id: string }>(list: T[]) =>
  [...list].sort((a, b) => compareNames(a.name, b.name) || compareNames(a.id, b.id));

/** Restores the order of `previous`. New objects come last, in their given order. */
function keepingOrder<T extends { id: string }>(list: T[], previous: Item[] = []): T[] {
  const positions = new Map(previous.map(({ id }, index) => [id, index]));
  const position = ({ id }: T) => positions.get(id) ?? previous.length;
  return list.sort((a, b) => position(a) - position(b));
}

/** Joins a topology. New hosts and networks follow those in `previous`, which thus keep their places and colors. */
export function joinTopology(topology: Topology, previous?: Cluster | null): Cluster {
  const hosts = keepingOrder(byName(topology.hosts), previous?.hosts).map((host) => hostItem(host, topology));
  const lansFirst = byName(topology.networks).sort((a, b) => +(a.driver === "overlay") - +(b.driver === "overlay"));
  const networks = keepingOrder(lansFirst, previous?.networks).map(networkItem);
  const byId = new Map<string, Item>([...hosts, ...networks].map((item) => [item.id, item]));
  for (const network of networks) {
    for (const attachment of network.data.hosts) {
      const host = byId.get(attachment.host);
      if (host?.kind !== "host") continue;
      const link = (segmentOf(host, network).link = attachment.interface ?? network.data.parent);
      const found = host.data.interfaces.find(({ name }) => name === link);
      if (found && network.data.driver !== "overlay") network.vlan = found.vlan;
    }
  }
  const endpoints: EndpointItem[] = [];
  const positions = new Map(topology.services.map(({ endpoint }, index) => [endpoint, index]));
  const position = ({ id }: Endpoint) => positions.get(id) ?? topology.services.length;
  for (const data of byName(topology.endpoints).sort((a, b) => position(a) - position(b))) {
    const [host, network] = [byId.get(data.host), byId.get(data.network)];
    if (host?.kind !== "host" || network?.kind !== "network") continue;
    const item = endpointItem(data, host, network, topology, topology.services[position(data)]);
    for (const list of [endpoints, host.endpoints, network.endpoints]) list.push(item);
    segmentOf(host, network).endpoints.push(item);
    byId.set(item.id, item);
  }
  for (const host of hosts) host.segments.sort((a, b) => a.network.index - b.network.index);
  for (const network of networks) {
    network.segments.sort((a, b) => compareNames(a.host.name, b.host.name));
    network.health = networkHealth(network, topology);
  }
  [hosts, networks, endpoints].forEach(disambiguate);
  const problems = [
    ...topology.store.findings.map((finding) => ({ finding, item: null })),
    ...[...byId.values()].flatMap((item) => item.findings.map((finding) => ({ finding, item }))),
  ];
  const warnings: Problem[] = [];
  for (const finding of topology.warnings) {
    const subjects = subjectsOf(finding, hosts);
    for (const item of subjects) if (item.health === "ok") item.health = "warning";
    warnings.push({ finding, item: subjects[0] ?? null });
  }
  const unchecked = hosts.flatMap((item) =>
    item.data.findings.filter(isUnchecked).map((finding) => ({ finding, item })),
  );
  return { topology, hosts, networks, endpoints, byId, problems, warnings, unchecked };
}

/** Returns the endpoints of the container that a warning names, or else the hosts that report it. */
function subjectsOf({ object, name, reported_by }: Finding, hosts: HostItem[]): Item[] {
  const reporters = hosts.filter(({ id }) => reported_by.includes(id));
  const named = reporters.flatMap((host) => host.endpoints).filter(({ data }) => data.name === name);
  return ["container", "endpoint"].includes(object) && named.length > 0 ? named : reporters;
}

/** Counts containers, which have one endpoint on each of their networks. */
export const countContainers = (endpoints: EndpointItem[]) =>
  new Set(endpoints.map(({ data }) => `${data.host}/${data.runtime}/${data.name}`)).size;

/**
 * Returns what to call a container or host in `explain`. A container's slug would select one of its networks, which
 * the other end may not be on, so it is used only if the plain name is ambiguous.
 */
export function explainName(cluster: Cluster, item: Item): string {
  if (item.kind !== "endpoint") return item.slug;
  const { name } = item.data;
  const isHost = name === "host" || cluster.hosts.some((host) => host.name === name);
  const namesakes = cluster.endpoints.filter(({ data }) => data.name === name);
  return isHost || countContainers(namesakes) > 1 ? item.slug : name;
}

/** Returns the name of the container or host that `text` spells in any case, or `text` unless there is exactly one. */
export function matchCase({ hosts, endpoints }: Cluster, text: string): string {
  const names = new Set([...hosts, ...endpoints].flatMap(({ data, slug }) => [data.name, slug]));
  const [first, second] = [...names].filter((name) => name.toLowerCase() === text.toLowerCase());
  return first && !second ? first : text;
}

/** Finds an object by its slug or by a prefix of its ID. */
export function findItem(cluster: Cluster, kind: Item["kind"], slug: string): Item | undefined {
  const items: Item[] = cluster[`${kind}s`];
  const hasId = (item: Item) => slug.length >= 12 && item.id.startsWith(slug);
  return items.find((item) => item.slug === slug) ?? items.find(hasId);
}

/** Describes how a segment leaves its host, such as `eth0 · VLAN 20` or `VXLAN 4097`. */
export function carrierLabel({ host, network, link }: Segment): string {
  const { driver, encrypted, vni } = network.data;
  if (driver === "overlay") return encrypted ? "WireGuard" : `VXLAN ${vni ?? ""}`.trim();
  const found = host.data.interfaces.find((candidate) => candidate.name === link);
  return found?.vlan != null ? `${found.lower ?? link} · VLAN ${found.vlan}` : (link ?? driver);
}

/** Lists a network's driver and notable features, such as `macvlan · VLAN 20 · DHCP`. */
export function networkSummary({ data, vlan }: NetworkItem): string {
  const features = [vlan && `VLAN ${vlan}`, data.dhcp && "DHCP", data.encrypted && "encrypted"];
  const access = [data.internal && "internal", data.multicast && "multicast", data.host_access && "host access"];
  return [data.driver, ...features, ...access].filter(Boolean).join(" · ");
}
