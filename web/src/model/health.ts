/** Decides the health of an object, and names it. Only what a host has reported counts as healthy. */

import type { Endpoint, Host, Service, Topology } from "../api/topology.ts";
import type { Item, NetworkItem } from "./cluster.ts";

/** `unknown` means that the object's host has not reported, or that the object is not running. */
export type Health = "ok" | "warning" | "down" | "unknown";

export const SERVICE_STATES: Record<Service["state"], { health: Health; label: string }> = {
  running: { health: "ok", label: "Running" },
  stopped: { health: "unknown", label: "Stopped" },
  paused: { health: "unknown", label: "Paused" },
  exited: { health: "warning", label: "Exited" },
  restarting: { health: "warning", label: "Restarting" },
  unhealthy: { health: "warning", label: "Unhealthy" },
  unknown: { health: "warning", label: "Unknown" },
  not_ready: { health: "warning", label: "Not ready" },
  unnamed: { health: "warning", label: "No name" },
  warning: { health: "warning", label: "Warning" },
  problem: { health: "down", label: "Problem" },
};

/** Returns whether a service's runtime calls it faulty, or `check` warns about its URL. */
export const isFailing = ({ state }: Service) => ["restarting", "unhealthy", "exited", "warning"].includes(state);

/** Returns whether a host does not respond. One that has only lost the store still does. */
export const isSilent = ({ state, unavailable }: Host) =>
  state === "failed" || state === "stopped" || unavailable !== null;

/** Returns whether a host was not asked for its state, which takes a token. */
export const isLocked = (host: Host, { redacted }: Topology) => redacted && !host.this;

/** Returns the state of a container that does not simply run, in the words of the list of services. */
function unusualState({ stopped, not_ready }: Endpoint, host: Host, service?: Service) {
  // A silent host is one problem, so its containers are not flagged as well.
  const isUnreported = service?.state === "unknown" && isSilent(host);
  if (service && service.state !== "running" && !isUnreported) return SERVICE_STATES[service.state];
  if (stopped) return SERVICE_STATES.stopped;
  return not_ready && !isSilent(host) ? SERVICE_STATES.not_ready : undefined;
}

export function endpointHealth(data: Endpoint, host: Host, topology: Topology, service?: Service): Health {
  const health = unusualState(data, host, service)?.health;
  // On the map, only a host can be down.
  if (data.findings.length > 0 || health === "down") return "warning";
  return health ?? (isSilent(host) || isLocked(host, topology) ? "unknown" : "ok");
}

/** Each host finds the problems of its own part of a network. A host that is silent is a problem by itself. */
export function networkHealth({ findings, segments }: NetworkItem, topology: Topology): Health {
  if (findings.length > 0) return "warning";
  const hosts = segments.map(({ host }) => host.data);
  const isUnknown = hosts.some((host) => isLocked(host, topology)) || (hosts.length > 0 && hosts.every(isSilent));
  return isUnknown ? "unknown" : "ok";
}

/** Describes an object's health in a word or two. */
export function healthLabel(item: Item): string {
  if (item.kind === "host" && item.data.state === "stopped") return "Shut down";
  if (item.kind === "host" && isSilent(item.data)) return item.data.state === "failed" ? "Down" : "Not responding";
  const state = item.kind === "endpoint" ? unusualState(item.data, item.host.data, item.service) : undefined;
  return state?.label ?? { ok: "OK", warning: "Degraded", down: "Down", unknown: "Unknown" }[item.health];
}
