import type { CSSProperties, ReactNode } from "react";
import type { Item } from "../model/cluster.ts";
import { policyLabel } from "../model/features.ts";
import { healthLabel } from "../model/health.ts";
import { select } from "../state/route.ts";

interface Props {
  item: Item;
  marked: boolean;
  className: string;
  children: ReactNode;
}

/** A button on the map that selects an object. The arrow keys reach it, and the Tab key does not. */
export function Stop({ item, marked, className, children }: Props) {
  const subject =
    item.kind === "endpoint"
      ? `Container ${item.name} on ${item.network.name}`
      : `${item.kind === "host" ? "Host" : "Network"} ${item.name}`;
  const policy = item.kind === "endpoint" && item.data.policy ? `, ${policyLabel(item.data.policy)}` : "";
  return (
    <button
      className={className}
      style={{ "--name-length": item.name.length } as CSSProperties}
      data-stop
      tabIndex={-1}
      title={item.name}
      aria-label={`${subject}, ${healthLabel(item)}${policy}`}
      aria-current={marked}
      onClick={() => select(item)}
    >
      {children}
    </button>
  );
}
