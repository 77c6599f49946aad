/** Finds hosts, networks and endpoints by name, IP address, MAC address or ID. */

import { contains, parseAddress, parseBlock } from "./addresses";
import type { Item } from "./cluster";

/** Returns the values that identify an object, and those that only describe where or what it is. */
function fields(item: Item): { own: (string | null)[]; context: (string | null)[] } {
  switch (item.kind) {
    case "host":
      return { own: [item.name, item.data.address], context: [] };
    case "network":
      return { own: [item.name, ...item.data.subnets.map((subnet) => subnet.prefix)], context: [item.data.driver] };
    case "endpoint":
      return {
        own: [
          item.name,
          item.data.name,
          ...item.addresses,
          ...item.data.floating_ips,
          ...item.data.aliases,
          ...item.data.mdns_names,
          item.data.mac,
        ],
        context: [item.host.name, item.network.name, item.data.runtime],
      };
  }
}

/** Returns a function that scores an object against one word: 0 for no match, and more for a better one. */
function scorer(word: string): (item: Item) => number {
  const address = parseAddress(word);
  const block = parseBlock(word) ?? (address && { ...address, length: address.bits });
  // Switches print MAC addresses as 0242.c0a8.1480 or 02-42-C0-A8-14-80.
  const hex = /^[\da-f]{2,4}([.:-]?[\da-f]{2,4})+$/.test(word) ? word.replace(/[.:-]/g, "") : "";
  const isInBlock = (text: string) => {
    const candidate = block && parseAddress(text);
    return candidate ? contains(block, candidate) : false;
  };
  const containsAddress = (prefix: string) => {
    const subnet = address && parseBlock(prefix);
    return subnet ? contains(subnet, address) : false;
  };
  return (item) => {
    const { own, context } = fields(item);
    const values = own.flatMap((value) => value?.toLowerCase() ?? []);
    if (values.includes(word)) return 8;
    if (item.kind === "endpoint" && item.addresses.some(isInBlock)) return 6;
    if (item.kind === "network" && item.data.subnets.some(({ prefix }) => containsAddress(prefix))) return 5;
    if (values.some((value) => value.startsWith(word))) return 4;
    if (values.some((value) => value.includes(word))) return 3;
    if (hex.length >= 6 && item.kind === "endpoint" && item.data.mac?.replaceAll(":", "").includes(hex)) return 2;
    if (word.length >= 6 && item.id.startsWith(word)) return 2;
    return context.some((value) => value?.toLowerCase().includes(word)) ? 1 : 0;
  };
}

/** Returns the objects that match every word of `query`, best first. Equal matches keep their order. */
export function search<T extends Item>(items: readonly T[], query: string): T[] {
  const scorers = query.toLowerCase().split(/\s+/).filter(Boolean).map(scorer);
  return items
    .map((item) => ({ item, score: scorers.reduce((product, score) => product && product * score(item), 1) }))
    .filter(({ score }) => score > 0)
    .sort((a, b) => b.score - a.score)
    .map(({ item }) => item);
}
