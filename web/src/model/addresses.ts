/** IP address arithmetic, and the division of a subnet into the cells of an address map. */

import ipaddr from "ipaddr.js";
import type { Subnet } from "../api/topology.ts";
import type { HostItem, Item, NetworkItem } from "./cluster.ts";
import { count } from "./format.ts";

export interface Address {
  bits: 32 | 128;
  value: bigint;
}

/** A prefix. Its `value` is the first address. */
export interface Block extends Address {
  length: number;
}

/** Parses an IPv6 address or a dotted-decimal IPv4 address. */
export function parseAddress(text: string): Address | undefined {
  if (!(text.includes(":") ? ipaddr.IPv6.isValid(text) : ipaddr.IPv4.isValidFourPartDecimal(text))) return undefined;
  const bytes = ipaddr.parse(text).toByteArray();
  return { bits: bytes.length === 4 ? 32 : 128, value: bytes.reduce((sum, byte) => (sum << 8n) | BigInt(byte), 0n) };
}

/** Parses CIDR notation, and clears any host bits. */
export function parseBlock(text: string): Block | undefined {
  const [, prefix = "", length] = text.match(/^(.+)\/(\d{1,3})$/) ?? [];
  const address = parseAddress(prefix);
  return address && Number(length) <= address.bits ? blockAround(address, Number(length)) : undefined;
}

export function formatAddress({ bits, value }: Address): string {
  const byte = (_: unknown, index: number) => Number((value >> BigInt(bits - 8 - index * 8)) & 0xffn);
  return ipaddr.fromByteArray(Array.from({ length: bits / 8 }, byte)).toString();
}

export const formatBlock = (block: Block) => `${formatAddress(block)}/${block.length}`;

export const sizeOf = (block: Block) => 1n << BigInt(block.bits - block.length);

export function blockAround({ bits, value }: Address, length: number): Block {
  const hostBits = BigInt(bits - length);
  return { bits, value: (value >> hostBits) << hostBits, length };
}

export const contains = (block: Block, address: Address) =>
  block.bits === address.bits && blockAround(address, block.length).value === block.value;

/** An address that something uses. One that is only remembered for a removed container counts as free. */
export interface Assignment {
  address: Address;
  purpose: "endpoint" | "host" | "gateway" | "reserved" | "remembered";
  label: string;
  item?: Item;
}

/** The networks and hosts that share a range of addresses. */
export interface Neighbors {
  networks: NetworkItem[];
  hosts: HostItem[];
}

/** Lists the addresses that `neighbors` use in `block`, in ascending order. */
export function assignments({ networks, hosts }: Neighbors, block: Block): Assignment[] {
  const found: Assignment[] = [];
  const put = (text: string, rest: Omit<Assignment, "address">) => {
    const address = parseAddress(text);
    if (address && contains(block, address)) found.push({ address, ...rest });
  };
  for (const item of networks.flatMap(({ endpoints }) => endpoints)) {
    for (const text of item.addresses) put(text, { purpose: "endpoint", label: item.name, item });
  }
  for (const item of hosts) put(item.data.address ?? "", { purpose: "host", label: `Host ${item.name}`, item });
  const reserved = networks.flatMap(({ data }) => data.subnets).flatMap((subnet) => subnet.reserved);
  const listed = new Set<string>();
  for (const { address, purpose, name, host } of reserved) {
    // Each network of a LAN reserves its gateway, and may reserve a host's address.
    const key = [address, purpose, name, host].join();
    if (listed.has(key) || hosts.some(({ data }) => data.address === address)) continue;
    listed.add(key);
    const labels = {
      gateway: "Gateway",
      dns: "DNS server",
      host_access: "Host access",
      floating: name ? `Floating IP, held by ${name}` : "Floating IP",
      auxiliary: name ?? "Reserved",
      starting: "Kept for a starting container",
      stopped: `Kept for ${name ?? "a stopped container"}`,
      finished: `Last used by ${name ?? "a finished job"}`,
      releasing: "Being released",
      removed: `Free, but remembered for ${name ?? "a removed container"}`,
      unknown: "Reserved",
    };
    const item = networks.flatMap(({ segments }) => segments).find((segment) => segment.host.id === host)?.host;
    const kind = purpose === "gateway" ? purpose : purpose === "removed" ? "remembered" : "reserved";
    put(address, { purpose: kind, label: labels[purpose], item });
  }
  if (block.bits === 32 && block.length <= 30) {
    const last = formatAddress({ bits: 32, value: block.value + sizeOf(block) - 1n });
    put(formatAddress(block), { purpose: "reserved", label: "Network address" });
    put(last, { purpose: "reserved", label: "Broadcast address" });
  }
  return found.sort((a, b) => Number(a.address.value - b.address.value));
}

/** One square of an address map: a single address, or a block of them. */
export interface Cell {
  block: Block;
  assignments: Assignment[];
  /** Whether the cell overlaps a range for dynamic allocation. */
  inPool: boolean;
}

/** Returns a function that tests whether any address from `low` to `high` is for dynamic allocation. */
function poolOf(subnet: Subnet): (low: bigint, high: bigint) => boolean {
  const bound = (text: string) => parseAddress(text)?.value ?? 0n;
  const ranges = subnet.ranges.map(({ first, last }) => ({ first: bound(first), last: bound(last) }));
  return (low, high) => ranges.length === 0 || ranges.some(({ first, last }) => first <= high && low <= last);
}

/** Divides `block` at its next byte boundary, which gives at most 256 cells. */
export function cellsOf(block: Block, subnet: Subnet, used: Assignment[]): Cell[] {
  const length = Math.min(block.bits, block.length - (block.length % 8) + 8);
  const size = sizeOf({ ...block, length });
  const isPooled = poolOf(subnet);
  const cells = Array.from({ length: 2 ** (length - block.length) }, (_, index): Cell => {
    const value = block.value + BigInt(index) * size;
    const inPool = isPooled(value, value + size - 1n);
    return { block: { bits: block.bits, value, length }, assignments: [], inPool };
  });
  for (const entry of used) {
    if (contains(block, entry.address))
      cells[Number((entry.address.value - block.value) / size)]?.assignments.push(entry);
  }
  return cells;
}

/** Skips the levels of an IPv6 block at which all used addresses fall into one cell. IPv4 blocks stay as they are. */
export function zoomToUsed(block: Block, used: Assignment[]): Block {
  if (block.bits === 32) return block;
  const inside = used.filter((entry) => contains(block, entry.address));
  const [first = block, last = first] = [inside[0]?.address, inside.at(-1)?.address];
  for (let length = 120; length > block.length; length -= 8) {
    if (contains(blockAround(first, length), last)) return blockAround(first, length);
  }
  return block;
}

/** Above this number of free addresses, as in most IPv6 subnets, the number is not worth showing. */
const PLENTY = 2 ** 32;

/**
 * Counts the addresses in the pool that the allocator skips although they are not among `used`. The topology omits a
 * standalone host's own address, for example, and it lists the addresses of stopped containers only with a token.
 */
export function countUnlisted(subnet: Subnet, block: Block, used: Assignment[]): number {
  if (subnet.available > PLENTY) return 0;
  const valueOf = (text: string) => parseAddress(text)?.value ?? 0n;
  const ranges = subnet.ranges.reduce((sum, { first, last }) => sum + valueOf(last) - valueOf(first) + 1n, 0n);
  const isPooled = poolOf(subnet);
  const taken = used.filter(({ purpose, address: { value } }) => purpose !== "remembered" && isPooled(value, value));
  const unused = Number(ranges || sizeOf(block)) - new Set(taken.map(({ address }) => address.value)).size;
  return Math.max(0, unused - subnet.available);
}

/** Describes how full a subnet is, as `trunkline status` does. `share` is from 0 to 1, or null if it has no meaning. */
export function poolUsage({ data, endpoints }: NetworkItem, subnet: Subnet): { text: string; share: number | null } {
  const block = parseBlock(subnet.prefix);
  const inside = (texts: string[]) =>
    texts.flatMap((text) => parseAddress(text) ?? []).filter((address) => block && contains(block, address));
  const containers = inside(endpoints.flatMap(({ addresses }) => addresses));
  // Only the DHCP server knows the size of its pool.
  if (data.dhcp && block?.bits === 32) return { text: `${count(containers.length)} leased`, share: null };
  const hosts = subnet.reserved.filter(({ purpose }) => purpose === "host_access");
  const used = [...containers, ...inside(hosts.map(({ address }) => address))];
  const free = subnet.available;
  if (free > PLENTY) return { text: `${count(used.length)} used`, share: null };
  // A static address outside the ranges takes nothing from the pool.
  const isPooled = poolOf(subnet);
  const taken = used.filter(({ value }) => isPooled(value, value)).length;
  return { text: `${count(used.length)} used, ${count(free)} free`, share: free === 0 ? 1 : taken / (taken + free) };
}
