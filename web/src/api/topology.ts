/** The response of `GET /api/topology`. The Rust types in `core/topology` document each field. */

export interface Topology {
  clustered: boolean;
  redacted: boolean;
  partial: boolean;
  store: Store;
  hosts: Host[];
  networks: Network[];
  endpoints: Endpoint[];
  /** The LAN containers of all hosts, including the stopped ones. Without a token, only those of the serving host. */
  services: Service[];
  warnings: Finding[];
  events: HostEvent[];
}

export interface Service {
  name: string;
  host: string | null;
  endpoint: string | null;
  state:
    | "running"
    | "not_ready"
    | "unnamed"
    | "stopped"
    | "exited"
    | "restarting"
    | "paused"
    | "unhealthy"
    | "warning"
    | "unknown"
    | "problem";
  lan_name: string | null;
  url: string | null;
  address: string | null;
  open: { to: "lan" | "policy" | "internet" | "project"; ports: string }[];
}

export interface Store {
  name: string;
  state: { state: "reachable" | "unreachable" | "full" | "recovering" | "stale"; since: number; reason?: string };
  findings: Finding[];
}

export interface Host {
  id: string;
  name: string;
  this: boolean;
  state: "alive" | "unknown" | "failed" | "stopped";
  version: string;
  address: string | null;
  unavailable: string | null;
  interfaces: Interface[];
  findings: Finding[];
}

export interface Interface {
  name: string;
  kind: string;
  vlan: number | null;
  lower: string | null;
  master: string | null;
  up: boolean;
  carrier: boolean;
  mtu: number;
  subnets: string[];
  underlay: boolean;
  findings: Finding[];
}

export interface Network {
  id: string;
  name: string;
  driver: "macvlan" | "ipvlan" | "overlay";
  parent: string | null;
  vni: number | null;
  encrypted: boolean;
  internal: boolean;
  dhcp: boolean;
  dns_servers: string[];
  mtu: number | null;
  host_access: boolean;
  multicast: boolean;
  bandwidth: Bandwidth;
  subnets: Subnet[];
  hosts: { host: string; interface: string | null; multicast: "flood" | "mdb" | null }[];
  findings: Finding[];
}

/** Limits from the container's point of view. Rates are in bits per second. */
export interface Bandwidth {
  ingress?: { rate: number };
  egress?: { rate: number };
}

export interface Subnet {
  prefix: string;
  gateway: string | null;
  ranges: { first: string; last: string }[];
  in_use: number;
  /** Approximate for large IPv6 subnets, because it can exceed 53 bits. */
  available: number;
  reserved: Reserved[];
}

export interface Reserved {
  address: string;
  purpose:
    | "gateway"
    | "auxiliary"
    | "floating"
    | "host_access"
    | "dns"
    | "starting"
    | "stopped"
    | "finished"
    | "releasing"
    | "removed"
    | "unknown";
  name: string | null;
  host: string | null;
}

export interface Endpoint {
  id: string;
  name: string;
  aliases: string[];
  /** Multicast DNS names, such as `jellyfin.local`. */
  mdns_names: string[];
  /** The URLs of the mapped ports that are usually a web server's. */
  urls: string[];
  /** Whether it is the address of an exposed service whose container has stopped or been removed. */
  stopped: boolean;
  /** Whether the container is starting or unhealthy. */
  not_ready: boolean;
  network: string;
  host: string;
  runtime: "docker" | "podman" | "cni" | null;
  /** Addresses in CIDR notation, IPv4 first. */
  addresses: string[];
  mac: string | null;
  interface: string | null;
  mtu: number | null;
  published: { address?: string; host: number; endpoint: number; count: number; protocol: string }[];
  floating_ips: string[];
  bandwidth: Bandwidth;
  policy: Policy | null;
  created: number;
  findings: Finding[];
}

export interface Policy {
  policies: string[];
  ingress: boolean;
  egress: boolean;
  unprotected?: string[];
}

export interface Finding {
  code: string;
  object: string;
  name: string;
  problem: string;
  hint: string | null;
  reported_by: string[];
}

export interface HostEvent {
  host: string;
  time: number;
  object: string;
  action: string;
  id: string;
  name: string;
  attributes: Record<string, string>;
}
