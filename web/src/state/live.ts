/** Polls the server while the page is visible. A hidden page causes no work on any host. */

import { create } from "zustand";
import { ApiError, resource } from "../api/client.ts";
import type { Stats } from "../api/stats.ts";
import { acceptToken, getToken, rejectToken } from "../api/token.ts";
import type { Topology } from "../api/topology.ts";
import { type Cluster, joinTopology } from "../model/cluster.ts";
import { TrafficHistory } from "../model/traffic.ts";

const TOPOLOGY_INTERVAL_MS = 2000;
const STATS_INTERVAL_MS = 3000;
/** Sampling costs the daemons time per endpoint, so large clusters are polled less often. */
const LARGE_CLUSTER = { endpoints: 500, intervalMs: 5000 };

/** A chart needs three samples, so the first ones come sooner. */
const WARM_UP = { runs: 3, intervalMs: 1600 };

interface Live {
  /** The latest topology. It stays on screen while the server is unreachable. */
  cluster: Cluster | null;
  /** Time of the last successful request for the topology. */
  updated: number;
  error: ApiError | null;
  trafficError: ApiError | null;
  /** Time of the last change to `traffic`. Components subscribe to it. */
  sampled: number;
}

export const useLive = create<Live>(() => ({
  cluster: null,
  updated: 0,
  error: null,
  trafficError: null,
  sampled: 0,
}));

export const traffic = new TrafficHistory();

const fetchTopology = resource<Topology>("topology");
const fetchStats = resource<Stats>("stats");

async function updateTopology(): Promise<void> {
  const token = getToken();
  const result = await fetchTopology().catch(ApiError.from);
  if (token !== getToken()) return updateTopology();

  if (!(result instanceof ApiError)) {
    if (token) acceptToken(token);
    const previous = useLive.getState().cluster;
    if (result.redacted && previous?.topology.redacted === false) traffic.clear();
    const cluster = previous?.topology === result ? previous : joinTopology(result, previous);
    useLive.setState({ cluster, updated: Date.now(), error: null });
  } else if (result.status !== 401) {
    useLive.setState({ error: result });
  } else if (token) {
    // The previous token may still be good, and a local user sees a limited view without one.
    rejectToken(token);
    return updateTopology();
  } else {
    traffic.clear();
    useLive.setState({ cluster: null, error: result });
  }
}

async function updateTraffic() {
  if (useLive.getState().error?.status === 401) return;
  try {
    const [stats, sampled] = [await fetchStats(), Date.now()];
    traffic.record(stats, sampled);
    useLive.setState({ trafficError: null, sampled });
  } catch (cause) {
    traffic.interrupt();
    useLive.setState({ trafficError: ApiError.from(cause), sampled: Date.now() });
  }
}

/** Returns a function that runs `task` now and then repeatedly, but never concurrently or in a hidden page. */
function repeating(task: () => Promise<void>, intervalMs: number): () => Promise<void> {
  let timer: number | undefined;
  let running = false;
  let runs = 0;
  return async function run() {
    clearTimeout(timer);
    if (running || document.hidden) return;
    running = true;
    await task();
    running = false;
    const isLarge = (useLive.getState().cluster?.endpoints.length ?? 0) > LARGE_CLUSTER.endpoints;
    const steady = isLarge ? LARGE_CLUSTER.intervalMs : intervalMs;
    timer = window.setTimeout(run, ++runs < WARM_UP.runs ? WARM_UP.intervalMs : steady);
  };
}

const polls = [repeating(updateTopology, TOPOLOGY_INTERVAL_MS), repeating(updateTraffic, STATS_INTERVAL_MS)];

/** Polls immediately. */
export const refresh = () => polls.forEach((poll) => void poll());

export function startPolling() {
  document.addEventListener("visibilitychange", () => {
    // A rate over the hidden period would be an average, not the current traffic.
    if (!document.hidden) traffic.interrupt();
    refresh();
  });
  refresh();
}
