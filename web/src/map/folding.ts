/** Which hosts list their containers on the map, and which only summarize them. */

import { create } from "zustand";
import { useLive } from "../state/live.ts";

/** A cluster with more endpoints than this starts with all hosts folded. */
const MAX_UNFOLDED_ENDPOINTS = 150;

interface Folding {
  all: boolean;
  /** IDs of the hosts whose state is the opposite of `all`. */
  exceptions: ReadonlySet<string>;
}

export const useFolding = create<Folding>(() => ({ all: false, exceptions: new Set() }));

// Only the first topology decides, so that the map does not fold itself while the user is reading it.
const unsubscribe = useLive.subscribe(({ cluster }) => {
  if (!cluster) return;
  unsubscribe();
  foldAll(cluster.endpoints.length > MAX_UNFOLDED_ENDPOINTS);
});

export const isFolded = ({ all, exceptions }: Folding, host: string) => all !== exceptions.has(host);

export function foldAll(all: boolean) {
  useFolding.setState({ all, exceptions: new Set() });
}

export function toggleFolded(host: string) {
  const exceptions = new Set(useFolding.getState().exceptions);
  if (!exceptions.delete(host)) exceptions.add(host);
  useFolding.setState({ exceptions });
}
