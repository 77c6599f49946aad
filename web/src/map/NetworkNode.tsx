/** The cards for networks, and for the ends of an `explain` path that are outside the cluster. */

import type { Node, NodeProps } from "@xyflow/react";
import { Globe } from "lucide-react";
import { networkSummary } from "../model/cluster";
import { plural } from "../model/format";
import { HealthIcon } from "../ui/Health";
import { ItemIcon } from "../ui/Item";
import { PoolUsage } from "../ui/PoolUsage";
import { Sparkline } from "../ui/Traffic";
import { classes, networkColor } from "../ui/classes";
import type { Marked } from "./HostNode";
import { Stop } from "./Stop";
import type { NetworkCard } from "./layout";
import type { Trace } from "./trace";
import { useIsDistant } from "./viewport";

export function NetworkNode({ data: { card, marked } }: NodeProps<Node<{ card: NetworkCard; marked: Marked }>>) {
  const { network } = card;
  const isDistant = useIsDistant();
  const isSelected = marked.includes(network.id);
  const [subnet, ...otherSubnets] = network.data.subnets;
  const state = [`is-${network.health}`, isSelected && "selected", isDistant && "distant"];
  return (
    <div className={classes("card network-card", networkColor(network), ...state)}>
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
        {isDistant && plural(network.endpoints.length, "endpoint")}
        {!isDistant && subnet && <PoolUsage network={network} subnet={subnet} others={otherSubnets.length} />}
        {!isDistant && !subnet && <span className="muted">{network.data.dhcp ? "No lease yet" : "No subnet"}</span>}
      </div>
    </div>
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
