/** The first view: each service with its URL, its state, its host in a cluster, and who can reach its ports. */

import { SearchX } from "lucide-react";
import { useMemo } from "react";
import type { Service } from "../api/topology.ts";
import { parseAddress } from "../model/addresses.ts";
import { type Cluster, type Item, serviceTitle } from "../model/cluster.ts";
import { SERVICE_STATES } from "../model/health.ts";
import { search } from "../model/search.ts";
import { useRoute } from "../state/route.ts";
import { Empty } from "../ui/Controls.tsx";
import { Filter } from "../ui/Filter.tsx";
import { HealthBadge } from "../ui/Health.tsx";
import { ItemLink } from "../ui/Item.tsx";
import { Url } from "../ui/Url.tsx";
import { type Column, Table } from "./Table.tsx";

type Row = Service & { item: Item | undefined; hostItem: Item | undefined };

const AUDIENCES = {
  lan: { label: "LAN", title: "Every device on the LAN" },
  policy: { label: "By policy", title: "Only the clients and ports that a network policy allows" },
  internet: { label: "Internet", title: "Over IPv6, if your router allows it" },
  project: { label: "Project", title: "The other containers of its Compose project" },
};

function OpenPorts({ open }: Row) {
  return open.map(({ to, ports }) => (
    <span key={to} className="open-ports" title={AUDIENCES[to].title}>
      <span className={`audience audience-${to}`}>{AUDIENCES[to].label}</span> {ports}
    </span>
  ));
}

const HOST_COLUMN: Column<Row> = {
  title: "Host",
  cell: ({ hostItem }) => hostItem && <ItemLink item={hostItem} />,
  order: ({ hostItem }) => hostItem?.name ?? "",
  className: "service-host",
};

const CLUSTER_COLUMNS: Column<Row>[] = [
  {
    title: "Service",
    cell: (row) => (row.item ? <ItemLink item={row.item} /> : serviceTitle(row)),
    order: serviceTitle,
    className: "name",
  },
  {
    title: "URL",
    cell: ({ state, open, url, lan_name }) =>
      url && (state === "running" || open.length > 0) ? <Url url={url} /> : (url ?? lan_name),
    order: ({ url, lan_name }) => lan_name ?? url ?? "",
    className: "service-url",
  },
  {
    title: "State",
    cell: ({ state }) => <HealthBadge {...SERVICE_STATES[state]} />,
    order: ({ state }) => Object.keys(SERVICE_STATES).indexOf(state),
    className: "status",
  },
  HOST_COLUMN,
  {
    title: "Address",
    cell: ({ address }) => <code>{address}</code>,
    order: ({ address }) => parseAddress(address ?? "")?.value ?? 0n,
    className: "address",
  },
  {
    title: "Open ports",
    cell: (row) => <OpenPorts {...row} />,
    order: ({ open }) => open[0]?.ports ?? "",
    className: "service-ports",
  },
];

const STANDALONE_COLUMNS = CLUSTER_COLUMNS.filter((column) => column !== HOST_COLUMN);

function matches({ name, url, lan_name, address, state, open, item, hostItem }: Row, filter: string): boolean {
  const ports = open.flatMap(({ to, ports }) => [AUDIENCES[to].label, ports]);
  const text = [name, url, lan_name, address, SERVICE_STATES[state].label, hostItem?.name, ...ports]
    .join(" ")
    .toLowerCase();
  const words = filter.toLowerCase().split(/\s+/);
  return words.every((word) => text.includes(word)) || (!!item && search([item], filter).length > 0);
}

function Totals({ services }: { services: Service[] }) {
  return (
    <div className="service-totals">
      <h2>Services</h2>
      {Object.entries(SERVICE_STATES).map(([state, { health }]) => {
        const total = services.filter((service) => service.state === state).length;
        const text = state === "problem" ? "with a problem" : state.replace("_", " ");
        return total > 0 && <HealthBadge key={state} health={health} label={`${total} ${text}`} />;
      })}
    </div>
  );
}

export function ServicesView({ cluster, selected }: { cluster: Cluster; selected: Item | undefined }) {
  const { services, clustered, redacted, hosts } = cluster.topology;
  const filter = useRoute((route) => route.service);
  const rows = useMemo(() => {
    const all = services.map((service) => ({
      ...service,
      item: cluster.byId.get(service.endpoint ?? ""),
      hostItem: clustered ? cluster.byId.get(service.host ?? "") : undefined,
    }));
    return all.filter((row) => matches(row, filter));
  }, [cluster, filter]);
  const columns = clustered ? CLUSTER_COLUMNS : STANDALONE_COLUMNS;
  return (
    <div className="page services">
      <div className="page-toolbar">
        <Totals services={services} />
        <Filter setting="service" />
      </div>
      {rows.length > 0 ? (
        <Table label="Services" rows={rows} columns={columns} itemOf={({ item }) => item} selected={selected} />
      ) : (
        <Empty icon={SearchX} title="No services match the filter" />
      )}
      {redacted && hosts.length > 1 && (
        <p className="table-note muted">Unlock the page to see the services of other hosts.</p>
      )}
    </div>
  );
}
