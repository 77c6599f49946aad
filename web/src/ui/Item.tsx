/** Icons, links and descriptions for hosts, networks and endpoints. */

import { Box, Network, Server, Waypoints } from "lucide-react";
import type { ReactNode } from "react";
import { type Item, countContainers, networkSummary } from "../model/cluster.ts";
import { plural } from "../model/format.ts";
import { selecting, useHref } from "../state/route.ts";
import { classes, networkColor } from "./classes.ts";

export const KIND_LABELS = { host: "Host", network: "Network", endpoint: "Container" };

export function ItemIcon({ item, className }: { item: Item; className?: string }) {
  if (item.kind !== "network")
    return item.kind === "host" ? <Server className={className} /> : <Box className={className} />;
  const Icon = item.data.driver === "overlay" ? Waypoints : Network;
  return <Icon className={classes(className, "network-icon", networkColor(item))} />;
}

/** A link that selects `item`. It shows the item's name unless it has children. */
export function ItemLink({ item, className, children }: { item: Item; className?: string; children?: ReactNode }) {
  const href = useHref();
  return (
    <a className={className ?? "item-link"} href={href(selecting(item))}>
      {!children && item.kind === "network" && <span className={`swatch ${networkColor(item)}`} />}
      {children ?? item.name}
    </a>
  );
}

/** Returns one line that tells an object apart from others of the same name. */
export function describeItem(item: Item): string {
  switch (item.kind) {
    case "host":
      return [item.data.address, plural(countContainers(item.endpoints), "container")].filter(Boolean).join(" · ");
    case "network":
      return [networkSummary(item), ...item.data.subnets.slice(0, 1).map((subnet) => subnet.prefix)].join(" · ");
    case "endpoint":
      return [...item.addresses.slice(0, 1), item.network.name, item.host.name].join(" · ");
  }
}
