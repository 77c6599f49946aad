/** Describes the optional features of networks and endpoints. */

import type { Bandwidth, Endpoint, Network, Policy, Reserved } from "../api/topology.ts";
import { bitRate, compareNames, plural } from "./format.ts";

/** Formats limits as in `20 Mbit/s in · 10 Mbit/s out`, or returns an empty string if there are none. */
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

/** Summarizes the policies of some endpoints, as in `Policy db on postgres`. Empty if there are none. */
export function policySummary(endpoints: Endpoint[]): string {
  const selected = endpoints.filter(({ policy }) => policy);
  const names = [...new Set(selected.flatMap(({ policy }) => policy?.policies ?? []))].sort(compareNames);
  if (selected.length === 0) return "";
  const target = selected.length === 1 ? selected[0]?.name : plural(selected.length, "container");
  if (names.length === 0) return `Isolated: ${target}`;
  return `${names.length === 1 ? "Policy" : "Policies"} ${names.join(", ")} on ${target}`;
}

/** Describes a container's policies in the words of `trunkline status`, such as `ingress policy: db`. */
export function policyLabel(policy: Policy): string {
  const direction = policy.ingress === policy.egress ? "" : policy.ingress ? "ingress " : "egress ";
  const gaps = policy.unprotected?.length ? `; unprotected: ${policy.unprotected.join(", ")}` : "";
  // A container whose identity is unknown is isolated without being selected.
  return `${direction}policy: ${policy.policies.join(", ") || "isolated"}${gaps}`;
}

/** Lists the addresses that a network reserves for `purpose`. */
export const reservedFor = ({ subnets }: Network, purpose: Reserved["purpose"]) =>
  subnets.flatMap((subnet) => subnet.reserved).filter((reserved) => reserved.purpose === purpose);

/** Formats published ports as in `8080:80/tcp`. */
export function formatPorts({ address, host, endpoint, count, protocol }: Endpoint["published"][number]): string {
  const range = (first: number) => (count > 1 ? `${first}-${first + count - 1}` : first);
  const prefix = !address ? "" : address.includes(":") ? `[${address}]:` : `${address}:`;
  return `${prefix}${range(host)}:${range(endpoint)}/${protocol}`;
}
