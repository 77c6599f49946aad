/** Puts the daemons' events into words. */

import type { HostEvent } from "../api/topology.ts";

/** What follows an event's subject, by object type and action. Null hides an event that only accompanies another. */
export const PHRASES: Record<string, Record<string, string | null>> = {
  endpoint: {
    reserve: null,
    connect: "attached",
    disconnect: "detached",
    refused: "was refused an address by a DHCP server",
    renumber: "changed its address",
    conflict: "has an address conflict",
    update: "updated",
    repaired: "repaired",
    degraded: "has a problem",
    ready: "recovered",
    assert: "restored in the store",
    failover: "gave up its address",
  },
  finding: { raise: "has a problem", clear: "recovered" },
  host: {
    register: "registered",
    unknown: "stopped responding",
    stop: "shut down",
    failed: "is down",
    released: "had its addresses released",
    remove: "removed",
  },
  network: {
    create: "created",
    update: "updated",
    bind: null,
    rename: "renamed",
    degraded: "has a problem",
    ready: "recovered",
    assert: "restored in the store",
    remove: "removed",
  },
  policy: { apply: "applied", remove: "removed" },
  sandbox: { start: null, exit: null, remove: null },
  store: {
    unreachable: "is unreachable",
    reachable: "is reachable",
    full: "is full",
    restored: "was restored",
    stale: "was replaced",
  },
};

const WARNINGS = ["conflict", "degraded", "raise", "failed", "unknown", "unreachable", "full", "restored", "stale"];
const NOUNS: Record<string, string> = { host: "Host", network: "Network", policy: "Policy" };

/** Returns the parts of a sentence such as "Policy db applied", or null if the event is hidden. */
export function describeEvent({ object, action, name }: HostEvent) {
  const phrase = PHRASES[object]?.[action];
  if (phrase === null) return null;
  const subject = object === "store" ? "Store" : name;
  // A host with a newer version can send other events.
  return { noun: NOUNS[object], subject, phrase: phrase ?? action, isWarning: WARNINGS.includes(action) };
}
