import { useMemo } from "react";
import type { Subnet } from "../api/topology.ts";
import { poolUsage } from "../model/addresses.ts";
import type { NetworkItem } from "../model/cluster.ts";
import { classes, networkColor } from "./classes.ts";

const NEARLY_FULL = 0.9;

/** Shows a subnet and how full its pool is. `others` is the number of further subnets to mention. */
export function PoolUsage({ network, subnet, others = 0 }: { network: NetworkItem; subnet: Subnet; others?: number }) {
  const { text, share } = useMemo(() => poolUsage(network, subnet), [network, subnet]);
  return (
    <span className={classes("pool", networkColor(network), (share ?? 0) >= NEARLY_FULL && "nearly-full")}>
      <span className="pool-prefix">
        {subnet.prefix}
        {others > 0 && <span className="muted"> +{others}</span>}
      </span>
      <span className="pool-count">{text}</span>
      {share !== null && <span className="meter">{share > 0 && <span style={{ width: `${share * 100}%` }} />}</span>}
    </span>
  );
}
