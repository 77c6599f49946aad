/** The cards for groups of networks, for routers, and for the ends of an `explain` path outside the cluster. */

import type { Node, NodeProps } from "@xyflow/react";
import { EthernetPort, Globe, Router, Unplug, Waypoints } from "lucide-react";
import { type NetworkItem, countContainers, networkSummary } from "../model/cluster.ts";
import { plural } from "../model/format.ts";
import { HealthIcon } from "../ui/Health.tsx";
import { ItemIcon } from "../ui/Item.tsx";
import { PoolUsage } from "../ui/PoolUsage.tsx";
import { Sparkline } from "../ui/Traffic.tsx";
import { classes, groupColor, networkColor } from "../ui/classes.ts";
import type { Marked } from "./HostNode.tsx";
import { Stop } from "./Stop.tsx";
import type { GroupCard, RouterCard } from "./layout.ts";
import type { Trace } from "./trace.ts";
import { useIsDistant } from "./viewport.ts";

const ICONS = { lan: EthernetPort, isolated: Unplug, overlays: Waypoints };

export function GroupNode({ data: { card, marked } }: NodeProps<Node<{ card: GroupCard; marked: Marked }>>) {
  const { title, kind, prefixes, hosts } = card.group;
  const isDistant = useIsDistant();
  const Icon = ICONS[kind];
  return (
    <section className={classes("card group-card", isDistant && "distant")} aria-label={title}>
      <div className={classes("group-header", groupColor(card.group))}>
        <Icon />
        <strong>{title}</strong>
        <code title={prefixes.join(", ")}>{prefixes.join(", ")}</code>
        <span>{plural(hosts.size, "host")}</span>
      </div>
      <div className="group-networks" style={{ gridTemplateColumns: `repeat(${card.span}, minmax(0, 1fr))` }}>
        {card.networks.map((network) => (
          <NetworkCell key={network.id} network={network} isSelected={marked.includes(network.id)} />
        ))}
      </div>
    </section>
  );
}

function NetworkCell({ network, isSelected }: { network: NetworkItem; isSelected: boolean }) {
  const isDistant = useIsDistant();
  const [subnet, ...otherSubnets] = network.data.subnets;
  return (
    <div className={classes("network-cell", networkColor(network), `is-${network.health}`, isSelected && "selected")}>
      <div className="card-header">
        <Stop item={network} marked={isSelected} className="card-title">
          <ItemIcon item={network} className="card-icon" />
          <span className="card-name">
            {network.name}
            {network.health !== "ok" && <HealthIcon health={network.health} />}
          </span>
          <span className="card-subtitle">{networkSummary(network)}</span>
        </Stop>
        {!isDistant && <Sparkline series={network.id} />}
      </div>
      <div className="network-body">
        {isDistant && plural(countContainers(network.endpoints), "container")}
        {!isDistant && subnet && <PoolUsage network={network} subnet={subnet} others={otherSubnets.length} />}
        {!isDistant && !subnet && <span className="muted">{network.data.dhcp ? "No lease yet" : "No subnet"}</span>}
      </div>
    </div>
  );
}

/** Shows a LAN's gateway. It has no health dot, because Trunkline does not monitor it. */
export function RouterNode({ data: { card } }: NodeProps<Node<{ card: RouterCard }>>) {
  const { gateways, title } = card.group;
  const className = classes("card router-card", groupColor(card.group), useIsDistant() && "distant");
  return (
    <section className={className} aria-label={`Router of ${title}`}>
      <Router />
      <strong>Router</strong>
      <code title={gateways.join(", ")}>
        {gateways[0]}
        {gateways.length > 1 && ` +${gateways.length - 1}`}
      </code>
    </section>
  );
}

export function OutsideNode({ data: { card } }: NodeProps<Node<{ card: Trace["outside"][number] }>>) {
  const { name, address } = card.party;
  return (
    <div className="card outside">
      <div className="card-header">
        <div className="card-title">
          <Globe className="card-icon" />
          <span className="card-name">{name}</span>
          <span className="card-subtitle">{address === name ? "Outside the cluster" : (address ?? "No address")}</span>
        </div>
      </div>
    </div>
  );
}
