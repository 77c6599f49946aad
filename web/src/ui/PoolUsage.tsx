import { useMemo } from "react";
import type { Subnet } from "../api/topology";
import { poolUsage } from "../model/addresses";
import type { NetworkItem } from "../model/cluster";
import { count } from "../model/format";
import { classes, networkColor } from "./classes";

const NEARLY_FULL = 0.9;

/** Shows a subnet and how full its pool is. `others` is the number of further subnets to mention. */
export function PoolUsage({ network, subnet, others = 0 }: { network: NetworkItem; subnet: Subnet; others?: number }) {
  const { used, size } = useMemo(() => poolUsage(network, subnet), [network, subnet]);
  // Only the DHCP server knows the size of its pool.
  const isLeased = network.data.dhcp && !subnet.prefix.includes(":");
  const share = size > 0 ? used / size : 1;
  return (
    <span className={classes("pool", networkColor(network), !isLeased && share >= NEARLY_FULL && "nearly-full")}>
      <span className="pool-prefix">
        {subnet.prefix}
        {others > 0 && <span className="muted"> +{others}</span>}
      </span>
      <span className="pool-count">{isLeased ? `${count(used)} leased` : `${count(used)} of ${count(size)}`}</span>
      <span className="meter">{used > 0 && <span style={{ width: `${share * 100}%` }} />}</span>
    </span>
  );
}
