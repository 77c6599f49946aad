/** The address map of each subnet. A subnet with more than 256 addresses is shown as blocks to zoom in on. */

import { ChevronRight, Grid3x3 } from "lucide-react";
import { useEffect, useMemo, useState } from "react";
import type { Subnet } from "../api/topology.ts";
import { type Assignment, type Block, assignments, blockAround, cellsOf, contains } from "../model/addresses.ts";
import { countUnlisted, formatAddress, formatBlock, parseBlock, zoomToUsed } from "../model/addresses.ts";
import type { Cluster, Item, NetworkItem } from "../model/cluster.ts";
import { count } from "../model/format.ts";
import { neighborsOf } from "../model/groups.ts";
import { navigate, useHref, useRoute } from "../state/route.ts";
import { Empty } from "../ui/Controls.tsx";
import { ItemIcon, ItemLink } from "../ui/Item.tsx";
import { PoolUsage } from "../ui/PoolUsage.tsx";
import { networkColor } from "../ui/classes.ts";
import { AddressGrid } from "./AddressGrid.tsx";
import { type Column, Table } from "./Table.tsx";

interface Props {
  cluster: Cluster;
  selected: Item | undefined;
}

interface Entry {
  key: string;
  network: NetworkItem;
  subnet: Subnet;
  whole: Block;
}

const hostOf = ({ item }: Assignment) => (item?.kind === "endpoint" ? item.host : item);
const macOf = ({ item }: Assignment) => (item?.kind === "endpoint" && item.data.mac) || "";

const COLUMNS: Column<Assignment>[] = [
  {
    title: "Address",
    cell: ({ address }) => <code>{formatAddress(address)}</code>,
    order: ({ address }) => address.value,
    className: "wide",
  },
  {
    title: "Used by",
    cell: ({ item, label }) =>
      item?.kind === "endpoint" ? <ItemLink item={item} /> : <span className="muted">{label}</span>,
    order: ({ label }) => label,
    className: "name",
  },
  {
    title: "Host",
    cell: (entry) => {
      const host = hostOf(entry);
      return host && <ItemLink item={host} />;
    },
    order: (entry) => hostOf(entry)?.name ?? "",
    className: "optional",
  },
  { title: "MAC address", cell: (entry) => <code>{macOf(entry)}</code>, order: macOf, className: "wide optional" },
];

function scrollToTab(tab: HTMLElement | null) {
  tab?.scrollIntoView({ block: "nearest", inline: "center" });
}

function SubnetMap({ cluster, selected, entry: { key, network, subnet, whole } }: Props & { entry: Entry }) {
  const href = useHref();
  const requested = parseBlock(useRoute((route) => route.block) ?? "");
  const used = useMemo(() => assignments(neighborsOf(cluster, network), whole), [cluster, key]);
  const isValid = requested && requested.length >= whole.length && contains(whole, requested);
  const block = isValid ? requested : zoomToUsed(whole, used);
  const name = formatBlock(block);
  const cells = useMemo(() => cellsOf(block, subnet, used), [name, used]);
  const rows = useMemo(() => cells.flatMap((cell) => cell.assignments), [cells]);

  const parent = blockAround(block, Math.max(whole.length, Math.ceil(block.length / 8) * 8 - 8));
  const trail = [...new Set([whole, parent, block].map(formatBlock))];
  const isLeased = network.data.dhcp && whole.bits === 32;
  const unlisted = isLeased ? 0 : countUnlisted(subnet, whole, used);
  const free = unlisted > 0 ? "Free or reserved" : "Free";
  const cellLength = cells[0]?.block.length;
  const pool = subnet.ranges.map(({ first, last }) => `${first} – ${last}`).join(", ");
  return (
    <section className={`subnet ${networkColor(network)}`} aria-label={`Address map of ${subnet.prefix}`}>
      <h2 className="breadcrumbs">
        {trail.slice(0, -1).map((prefix) => (
          <span key={prefix}>
            <a href={href({ subnet: key, block: prefix })}>{prefix}</a> <ChevronRight />
          </span>
        ))}
        {name}
      </h2>
      <p className="muted">
        {cellLength !== block.bits && `Each cell is a /${cellLength}. Select one to zoom in. `}
        {isLeased && "The LAN's DHCP server manages this subnet, so other devices may use any of the other addresses."}
        {!isLeased && `Trunkline allocates addresses from ${pool || "the whole subnet"}.`}
        {unlisted > 0 && ` It skips ${count(unlisted)} of those that look free, such as a host's own address.`}
      </p>
      <AddressGrid
        cells={cells}
        free={isLeased ? "Not used by Trunkline" : free}
        selected={selected}
        onZoom={(cell) => navigate({ subnet: key, block: formatBlock(zoomToUsed(cell, used)) })}
      />
      <Table
        label="Addresses in use"
        rows={rows}
        columns={COLUMNS}
        itemOf={(row) => row.item}
        selected={selected}
        sortKey="order"
      />
    </section>
  );
}

export function AddressView(props: Props) {
  const href = useHref();
  const requested = useRoute((route) => route.subnet);
  const entries = props.cluster.networks.flatMap((network) =>
    network.data.subnets.flatMap((subnet): Entry[] => {
      const whole = parseBlock(subnet.prefix);
      return whole ? [{ key: `${network.slug}/${subnet.prefix}`, network, subnet, whole }] : [];
    }),
  );
  // Start with the selection's network, but do not follow later selections, which the user makes in this view.
  const [initial] = useState(props.selected?.kind === "endpoint" ? props.selected.network.id : props.selected?.id);
  const current =
    entries.find(({ key }) => key === requested) ?? entries.find(({ network }) => network.id === initial) ?? entries[0];
  // A link without the subnet would open that of its selection.
  const unnamed = !requested && (initial || props.selected) ? current?.key : undefined;
  useEffect(() => {
    if (unnamed) navigate({ subnet: unnamed }, { replace: true });
  }, [unnamed]);
  if (!current) {
    return (
      <Empty icon={Grid3x3} title="No subnets yet">
        <p>A network that uses DHCP gets its subnet with the first lease.</p>
      </Empty>
    );
  }
  return (
    <div className="page">
      <nav className="subnet-tabs" aria-label="Subnets">
        {entries.map(({ key, network, subnet }) => (
          <a
            key={key}
            href={href({ subnet: key, block: null })}
            aria-current={key === current.key}
            ref={key === current.key ? scrollToTab : null}
          >
            <span className="subnet-network">
              <ItemIcon item={network} /> <span className="row-name">{network.name}</span>
            </span>
            <PoolUsage network={network} subnet={subnet} />
          </a>
        ))}
      </nav>
      <SubnetMap key={current.key} {...props} entry={current} />
    </div>
  );
}
