/** Groups the networks by what carries them: one group for each LAN, and one for all overlays. */

import { type Neighbors, contains, parseAddress, parseBlock } from "./addresses.ts";
import type { Cluster, HostItem, NetworkItem } from "./cluster.ts";

export interface Group {
  /** The ID of the first network. */
  id: string;
  /** Position among the groups, which selects the group's lane on the map. */
  index: number;
  /** A macvlan or ipvlan network without a parent interface is `isolated`. */
  kind: "lan" | "isolated" | "overlays";
  title: string;
  networks: NetworkItem[];
  /** The subnets of a LAN, IPv4 first. */
  prefixes: string[];
  /** The addresses of a LAN's router, IPv4 first. */
  gateways: string[];
  /** The connected hosts, with the names of their interfaces. These are unknown for overlays and silent hosts. */
  hosts: Map<HostItem, Set<string>>;
}

/** The names of the dummy interfaces that stand in for a missing parent. */
const DUMMY_PARENT = /^d[mi]-[\da-f]{12}$/;

function kindOf({ data: { driver, parent } }: NetworkItem): Group["kind"] {
  if (driver === "overlay") return "overlays";
  return parent === null || DUMMY_PARENT.test(parent) ? "isolated" : "lan";
}

/** Returns whether two networks are on one LAN. A parent's name alone says little, because every site has an eth0. */
function shareLan(a: NetworkItem, b: NetworkItem): boolean {
  if (kindOf(a) !== "lan" || kindOf(b) !== "lan") return false;
  const [ours, theirs] = [a.data.subnets, b.data.subnets];
  return (
    a.segments.some(({ host, link }) => b.segments.some((other) => other.host === host && other.link === link)) ||
    (a.vlan === b.vlan && ours.some(({ prefix }) => theirs.some((other) => other.prefix === prefix))) ||
    // A DHCP network has no subnet until its first lease.
    (a.data.parent === b.data.parent && [a, b].some(({ data }) => data.subnets.length + data.hosts.length === 0))
  );
}

const ipv4First = (texts: string[]) => [...new Set(texts)].sort((a, b) => +a.includes(":") - +b.includes(":"));

/** Finds the hosts that use one of `networks`, or have an address of their own in one of `prefixes`. */
function connectedHosts(cluster: Cluster, networks: NetworkItem[], prefixes: string[]): Group["hosts"] {
  const blocks = prefixes.flatMap((prefix) => parseBlock(prefix) ?? []);
  const hosts: Group["hosts"] = new Map();
  for (const host of cluster.hosts) {
    const segments = host.segments.filter(({ network }) => networks.includes(network));
    const parents = segments.flatMap(({ network, link }) => (network.data.driver !== "overlay" && link) || []);
    const addressed = host.data.interfaces.filter(({ subnets }) => subnets.some((own) => prefixes.includes(own)));
    const address = parseAddress(host.data.address ?? "");
    const isInside = address && blocks.some((block) => contains(block, address));
    const names = new Set([...parents, ...addressed.map(({ name }) => name)]);
    if (segments.length > 0 || names.size > 0 || isInside) hosts.set(host, names);
  }
  return hosts;
}

function describe(cluster: Cluster, networks: NetworkItem[], first: NetworkItem, index: number): Group {
  const kind = kindOf(first);
  const title = { lan: first.vlan ? `VLAN ${first.vlan}` : "LAN", isolated: "Isolated", overlays: "Overlays" }[kind];
  const onLan = kind === "lan" ? networks.map(({ data }) => data) : [];
  const prefixes = ipv4First(onLan.flatMap(({ subnets }) => subnets.map(({ prefix }) => prefix)));
  const routed = onLan.flatMap(({ internal, subnets }) => (internal ? [] : subnets));
  const gateways = ipv4First(routed.flatMap(({ gateway }) => gateway ?? []));
  const hosts = connectedHosts(cluster, networks, prefixes);
  return { id: first.id, index, kind, title, networks, prefixes, gateways, hosts };
}

/** Returns the groups, in the order of their first networks. */
export function groupNetworks(cluster: Cluster): Group[] {
  const belongTogether = (a: NetworkItem, b: NetworkItem) =>
    kindOf(a) === "lan" ? shareLan(a, b) : kindOf(a) === kindOf(b);
  const remaining = new Set(cluster.networks);
  const groups: Group[] = [];
  for (const first of remaining) {
    remaining.delete(first);
    // The loop also visits the members that it adds.
    const members = [first];
    for (const member of members) {
      for (const other of remaining) if (belongTogether(member, other) && remaining.delete(other)) members.push(other);
    }
    members.sort((a, b) => a.index - b.index);
    groups.push(describe(cluster, members, first, groups.length));
  }
  return groups;
}

/** Returns the networks and hosts on the LAN of `network`. Any other network has its addresses to itself. */
export function neighborsOf(cluster: Cluster, network: NetworkItem): Neighbors {
  const lan = groupNetworks(cluster).find(({ kind, networks }) => kind === "lan" && networks.includes(network));
  return { networks: lan?.networks ?? [network], hosts: [...(lan?.hosts.keys() ?? [])] };
}
