/** Describes the optional features of networks and endpoints. */

import type { Bandwidth, Network, Policy, Reserved } from "../api/topology";
import { bitRate, plural } from "./format";

/** Formats limits as in `20 Mb/s in · 10 Mb/s out`, or returns an empty string if there are none. */
export function bandwidthLabel({ ingress, egress }: Bandwidth): string {
  const parts = [ingress && `${bitRate(ingress.rate / 8)} in`, egress && `${bitRate(egress.rate / 8)} out`];
  return parts.filter(Boolean).join(" · ");
}

/** Describes where the hosts of a network send multicast packets, or returns an empty string if it is off. */
export function multicastLabel({ multicast, hosts }: Network): string {
  if (!multicast) return "";
  const modes = hosts.flatMap((host) => host.multicast ?? []);
  const flooding = modes.filter((mode) => mode === "flood").length;
  if (modes.length === 0) return "On";
  if (flooding === 0) return "To hosts with members (VXLAN MDB)";
  return flooding === modes.length
    ? "Flooded to all hosts"
    : `Flooded by ${flooding} of ${plural(modes.length, "host")}`;
}

/** Names the directions in which only the traffic that a policy allows can pass. */
export function isolationLabel({ ingress, egress }: Policy): string {
  if (ingress && egress) return "Ingress and egress";
  return ingress ? "Ingress" : egress ? "Egress" : "";
}

/** Lists the addresses that a network reserves for `purpose`. */
export const reservedFor = ({ subnets }: Network, purpose: Reserved["purpose"]) =>
  subnets.flatMap((subnet) => subnet.reserved).filter((reserved) => reserved.purpose === purpose);
