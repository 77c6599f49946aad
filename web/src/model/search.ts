/** Finds hosts, networks and endpoints by name, IP address, MAC address or ID. */

import { contains, parseAddress, parseBlock } from "./addresses.ts";
import { type Item, carrierLabel, networkSummary } from "./cluster.ts";
import { hostAndPort } from "./destination.ts";
import { formatPorts } from "./features.ts";
import { withoutPrefixLength } from "./format.ts";
import { healthLabel } from "./health.ts";

/** Returns the values that identify an object, and those that only describe where or what it is. */
function fields(item: Item): { own: (string | null)[]; context: (string | null | undefined)[] } {
  switch (item.kind) {
    case "host": {
      const { address, version, interfaces } = item.data;
      return { own: [item.name, address], context: [version, ...interfaces.map(({ name }) => name)] };
    }
    case "network": {
      const { subnets, parent } = item.data;
      const reserved = subnets.flatMap(({ reserved }) => reserved).map(({ name }) => name);
      return {
        own: [item.name, ...subnets.map(({ prefix }) => prefix)],
        context: [networkSummary(item), parent, ...item.segments.map(carrierLabel), ...reserved],
      };
    }
    case "endpoint": {
      const { name, floating_ips, aliases, mdns_names, mac, runtime, published, policy } = item.data;
      const place = [item.host.name, item.network.name, runtime, item.data.interface];
      const details = [...published.map(formatPorts), ...(policy?.policies ?? [])];
      return {
        own: [item.name, name, ...item.addresses, ...floating_ips, ...aliases, ...mdns_names, mac],
        context: [...place, ...details],
      };
    }
  }
}

/** Returns a container's names in DNS, such as `redis.backend.internal`. */
function qualifiedNames(item: Item): string[] {
  if (item.kind !== "endpoint") return [];
  const domains = [`${item.network.name}.internal`, "dns.trunkline"];
  const names = [item.data.name, ...item.data.aliases];
  return names.flatMap((name) => domains.map((domain) => `${name}.${domain}`.toLowerCase()));
}

/** Splits text at the punctuation of the page and of `endpoint ls`, whose rows also have a path that the page lacks. */
function wordsOf(text: string): string[] {
  const words = text
    .toLowerCase()
    .split(/[\s,()·]+/)
    .filter(Boolean);
  const known = words.filter((word, index) => index === 0 || !word.startsWith("/"));
  // A problem is printed as `degraded: REASON [CODE]`.
  return known.map((word) => word.replace(/^\[(\w+)\]$|^(degraded):$/, "$1$2"));
}

/** Returns the words in which the page and `endpoint ls` describe an object's state. */
function stateWords(item: Item): string[] {
  const problems = item.findings.flatMap(({ code, problem }) => [code, problem]);
  return wordsOf([healthLabel(item), item.health === "ok" ? "ready" : "", ...problems].join(" "));
}

/** Returns a function that scores an object against one word: 0 for no match, and more for a better one. */
function scorer(word: string): (item: Item) => number {
  // The word can be a URL, have a port, or end with the dot of an absolute name.
  const host = hostAndPort(word)[0].replace(/(?<=[a-z])\.$/, "");
  const address = parseAddress(host);
  const [written, prefix] = [parseAddress(withoutPrefixLength(host)), parseBlock(word)];
  // With host bits, as in 10.20.0.4/26, a prefix stands for that one address.
  const block = prefix && prefix.value === written?.value ? prefix : written && { ...written, length: written.bits };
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
    const qualified = word.includes(".") ? qualifiedNames(item) : [];
    if (values.includes(host) || qualified.includes(host) || qualified.includes(`${host}.internal`)) return 7;
    if (item.kind === "endpoint" && [...item.addresses, ...item.data.floating_ips].some(isInBlock)) return 6;
    if (item.kind === "host" && isInBlock(item.data.address ?? "")) return 6;
    if (item.kind === "network" && item.data.subnets.some(({ prefix }) => containsAddress(prefix))) return 5;
    if ([...values, ...qualified].some((value) => value.startsWith(word))) return 4;
    if (values.some((value) => value.includes(word))) return 3;
    if (hex.length >= 6 && item.kind === "endpoint" && item.data.mac?.replaceAll(":", "").includes(hex)) return 2;
    if (word.length >= 6 && item.id.startsWith(word)) return 2;
    if (context.some((value) => value?.toLowerCase().includes(word))) return 1;
    return stateWords(item).includes(word) ? 1 : 0;
  };
}

/** Returns the objects that match every word of `query`, best first. Equal matches keep their order. */
export function search<T extends Item>(items: readonly T[], query: string): T[] {
  const scorers = wordsOf(query).map(scorer);
  return items
    .map((item) => ({ item, score: scorers.reduce((product, score) => product && product * score(item), 1) }))
    .filter(({ score }) => score > 0)
    .sort((a, b) => b.score - a.score)
    .map(({ item }) => item);
}
