/** Tables with the same content as the map, for screen readers and for sorting. */

import { SearchX } from "lucide-react";
import { useDeferredValue, useMemo } from "react";
import { parseAddress } from "../model/addresses.ts";
import type { Cluster, EndpointItem, HostItem, Item, NetworkItem } from "../model/cluster.ts";
import { countContainers, networkSummary } from "../model/cluster.ts";
import { policyLabel } from "../model/features.ts";
import { count } from "../model/format.ts";
import { healthLabel } from "../model/health.ts";
import { search } from "../model/search.ts";
import { seriesKey } from "../model/traffic.ts";
import { traffic, useLive } from "../state/live.ts";
import { TABLES, navigate, useRoute } from "../state/route.ts";
import { Empty } from "../ui/Controls.tsx";
import { Filter } from "../ui/Filter.tsx";
import { HealthBadge, PolicyIcon } from "../ui/Health.tsx";
import { ItemLink } from "../ui/Item.tsx";
import { Throughput } from "../ui/Traffic.tsx";
import { Url } from "../ui/Url.tsx";
import { type Column, Table } from "./Table.tsx";

const link = <T,>(title: string, itemOf: (row: T) => Item, className?: string): Column<T> => ({
  title,
  cell: (row) => <ItemLink item={itemOf(row)} />,
  order: (row) => itemOf(row).name,
  className,
});

const address = <T,>(title: string, valuesOf: (row: T) => string[]): Column<T> => ({
  title,
  cell: (row) => <code title={valuesOf(row).join(", ")}>{valuesOf(row)[0]}</code>,
  order: (row) => parseAddress(valuesOf(row)[0]?.split("/")[0] ?? "")?.value ?? 0n,
  className: "address",
});

const rate = (title: string, direction: "rx" | "tx"): Column<Item> => ({
  title,
  cell: (item) => <Throughput series={item.id} direction={direction} />,
  order: (item) => traffic.rates(item.id)?.[direction] ?? -1,
  className: "numeric optional",
});

const NAME = link<Item>("Name", (item) => item, "name");
const STATUS: Column<Item> = {
  title: "Status",
  cell: (item) => <HealthBadge health={item.health} label={healthLabel(item)} />,
  order: (item) => ["ok", "unknown", "warning", "down"].indexOf(item.health),
};
const SIZE: Column<HostItem | NetworkItem> = {
  title: "Containers",
  cell: (item) => count(countContainers(item.endpoints)),
  order: (item) => countContainers(item.endpoints),
  className: "numeric optional",
};
const RATES = [rate("Received", "rx"), rate("Sent", "tx")];

/**
 * Shows a container's name, its policies, and its URL or `.local` name. Adds its host and network if the screen has no
 * room for their columns.
 */
function ContainerName({ item }: { item: EndpointItem }) {
  const { policy, urls, mdns_names } = item.data;
  const lanName = urls[0] ? <Url url={urls[0]} /> : mdns_names[0];
  return (
    <>
      <span className="name-line">
        <ItemLink item={item} />
        {policy && <PolicyIcon policy={policy} />}
        {policy && <span className="visually-hidden">{policyLabel(policy)}</span>}
      </span>
      {lanName && <span className="name-lan">{lanName}</span>}
      <span className="name-place">
        {item.host.name} · {item.network.name}
      </span>
    </>
  );
}

const ENDPOINT_COLUMNS: Column<EndpointItem>[] = [
  { ...NAME, cell: (item) => <ContainerName item={item} /> },
  { ...STATUS, className: "status" },
  address("IP address", (item) => item.addresses),
  link("Network", (item) => item.network, "optional"),
  link("Host", (item) => item.host, "optional"),
  ...RATES,
];
const HOST_COLUMNS: Column<HostItem>[] = [
  NAME,
  STATUS,
  address("Address", ({ data }) => (data.address ? [data.address] : [])),
  { title: "Version", cell: ({ data }) => data.version, order: ({ data }) => data.version, className: "optional" },
  SIZE,
  ...RATES,
];
/** Without a token, the server reports only its own host's share of a network's traffic. */
const LIMITED_NETWORK_COLUMNS: Column<NetworkItem>[] = [
  NAME,
  STATUS,
  address("Subnet", ({ data }) => data.subnets.map((subnet) => subnet.prefix)),
  { title: "Type", cell: networkSummary, order: networkSummary, className: "wide optional" },
  SIZE,
];
const NETWORK_COLUMNS = [...LIMITED_NETWORK_COLUMNS, ...RATES];

interface ListProps<T> {
  label: string;
  items: T[];
  columns: Column<T>[];
  query: string;
  selected: Item | undefined;
}

function List<T extends Item>({ items, query, ...table }: ListProps<T>) {
  // A link can sort by a rate before any is known, so the first rates sort the rows again.
  const hasRates = useLive(() => traffic.points(seriesKey.cluster).length > 0);
  const rows = useMemo(() => search(items, query), [items, query, hasRates]);
  if (rows.length > 0) return <Table {...table} rows={rows} itemOf={(item) => item} />;
  return <Empty icon={SearchX} title={`No ${table.label.toLowerCase()}${query && " match the filter"}`} />;
}

const LABELS = { containers: "Containers", hosts: "Hosts", networks: "Networks" };

export function ListView({ cluster, selected }: { cluster: Cluster; selected: Item | undefined }) {
  const { endpoints, hosts, networks } = cluster;
  const totals = { containers: countContainers(endpoints), hosts: hosts.length, networks: networks.length };
  const networkColumns = cluster.topology.redacted && hosts.length > 1 ? LIMITED_NETWORK_COLUMNS : NETWORK_COLUMNS;
  const { table, filter } = useRoute();
  const shared = { label: LABELS[table], query: useDeferredValue(filter), selected };
  return (
    <div className="page">
      <div className="page-toolbar">
        <div className="segmented" role="group" aria-label="Object type">
          {TABLES.map((name) => (
            <button key={name} aria-pressed={name === table} onClick={() => navigate({ table: name })}>
              {LABELS[name]} <span className="section-total">{count(totals[name])}</span>
            </button>
          ))}
        </div>
        <Filter setting="filter" />
      </div>
      {table === "containers" && <List {...shared} items={endpoints} columns={ENDPOINT_COLUMNS} />}
      {table === "hosts" && <List {...shared} items={hosts} columns={HOST_COLUMNS} />}
      {table === "networks" && <List {...shared} items={networks} columns={networkColumns} />}
      {table === "containers" && totals.containers < endpoints.length && (
        <p className="table-note muted">A container has one row for each of its networks.</p>
      )}
    </div>
  );
}
