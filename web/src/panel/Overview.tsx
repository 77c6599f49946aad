/** The side panel while nothing is selected: the cluster's health, traffic and events. */

import { type Cluster, countContainers } from "../model/cluster.ts";
import { count, plural } from "../model/format.ts";
import { type Health, isFailing, isSilent } from "../model/health.ts";
import { traffic, useLive } from "../state/live.ts";
import { HealthIcon } from "../ui/Health.tsx";
import { EndpointList, Events, Problems } from "./Sections.tsx";
import { TrafficSection } from "./TrafficChart.tsx";

const BUSIEST_ROWS = 5;

/** Summarizes the cluster. It claims health only for what the page has a current report of. */
export function useVerdict(cluster: Cluster): { health: Health; title: string } {
  const { problems, warnings, unchecked, hosts, topology } = cluster;
  if (useLive((live) => live.error)) return { health: "unknown", title: "Status unknown" };
  const health = hosts.some((host) => host.health === "down") ? "down" : "warning";
  if (problems.length > 0) return { health, title: plural(problems.length, "problem") };
  if (topology.store.state.state !== "reachable") return { health, title: "The store is unavailable" };
  const failing = topology.services.filter(isFailing).length;
  if (failing > 0) return { health, title: plural(failing, "failing service") };
  const unknown = topology.services.filter(({ state }) => state === "unknown").length;
  if (unknown > 0) return { health: "unknown", title: `${plural(unknown, "service")} in an unknown state` };
  if (warnings.length > 0) return { health, title: plural(warnings.length, "warning") };
  const uncheckedHosts = new Set(unchecked.map(({ item }) => item)).size;
  if (uncheckedHosts > 0) return { health: "unknown", title: `${plural(uncheckedHosts, "host")} not checked` };
  const isLimited = topology.redacted && hosts.length > 1;
  return { health: "ok", title: isLimited ? "No problems on this host" : "No problems found" };
}

function Busiest({ cluster }: { cluster: Cluster }) {
  useLive((live) => live.sampled);
  // Ranking by the recent total keeps the rows from trading places with every sample.
  const recent = (id: string) =>
    traffic
      .points(id)
      .slice(-10)
      .reduce((sum, { rx, tx }) => sum + rx + tx, 0);
  const active = cluster.endpoints.filter(({ id }) => traffic.throughput(id) > 0);
  const ranked = active.map((item) => ({ item, total: recent(item.id) })).sort((a, b) => b.total - a.total);
  const endpoints = ranked.slice(0, BUSIEST_ROWS).map(({ item }) => item);
  const isLimited = cluster.topology.redacted && cluster.hosts.length > 1;
  const title = isLimited ? "Busiest containers on this host" : "Busiest containers";
  return <EndpointList title={title} endpoints={endpoints} details={["host", "network"]} />;
}

export function Overview({ cluster }: { cluster: Cluster }) {
  const { hosts, networks, endpoints, topology } = cluster;
  const { health, title } = useVerdict(cluster);
  const responding = hosts.filter((host) => !isSilent(host.data)).length;
  const totals = {
    Hosts: responding === hosts.length ? count(hosts.length) : `${responding} of ${hosts.length}`,
    Networks: count(networks.length),
    Containers: count(countContainers(endpoints)),
  };
  return (
    <>
      <header className="panel-header overview-header">
        <span className={`panel-icon is-${health}`}>
          <HealthIcon health={health} />
        </span>
        <h2>{title}</h2>
        <div className="panel-subtitle" title={topology.store.name}>
          {topology.clustered
            ? `Cluster, as seen from ${hosts.find((host) => host.data.this)?.name}`
            : "Standalone host"}
        </div>
      </header>
      <dl className="totals">
        {Object.entries(totals).map(([label, value]) => (
          <div key={label}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
      <Problems problems={cluster.problems} linked />
      <Problems title="Warnings" problems={cluster.warnings} linked />
      <Problems title="Not checked" problems={cluster.unchecked} linked />
      {endpoints.length > 0 && <TrafficSection cluster={cluster} />}
      <Busiest cluster={cluster} />
      <Events cluster={cluster} />
    </>
  );
}
