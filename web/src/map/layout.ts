/**
 * Places the cards of the map on a grid: the groups of networks with their routers first, then the hosts.
 *
 * A force-directed layout would move everything whenever a container starts, and would draw hundreds of crossing edges
 * in a large cluster. The grid instead leaves room for wires. Each group has one vertical *lane* to the left of every
 * column, and one horizontal *rail* above every row of hosts. The lanes of the first column connect the rails.
 */

import type { Interface } from "../api/topology.ts";
import type { Cluster, EndpointItem, HostItem, NetworkItem, Segment } from "../model/cluster.ts";
import { compareNames } from "../model/format.ts";
import { type Group, groupNetworks } from "../model/groups.ts";

/** Sizes in pixels. `styles/cards.css` and `styles/groups.css` have the same heights. */
export const SIZE = {
  width: 312,
  group: 38,
  network: 104,
  header: 58,
  segment: 36,
  endpoint: 26,
  link: 26,
  padding: 6,
};
/** `cable` is the distance from a router to its LAN. */
const ROUTER = { width: 204, height: 40, cable: 22 };

/** An unfolded segment lists this many endpoints, so that one busy host cannot dominate the map. */
const MAX_ENDPOINT_ROWS = { singleHost: 24, cluster: 12 };
const MAX_LINK_ROWS = 4;
/** Rows of hosts grow in steps, so that most attaches move nothing. */
const ROW_HEIGHT_STEP = 3 * SIZE.endpoint;
const LANES = { maxPitch: 10, maxWidth: 120, margin: 20 };

export interface Point {
  x: number;
  y: number;
}

export interface Box extends Point {
  width: number;
  height: number;
}

export interface Card extends Box {
  column: number;
  /** The top of the rails that the card's wires lead to. */
  rails: number;
}

export interface GroupCard extends Card {
  group: Group;
  /** Number of columns that the card covers. */
  span: number;
  /** The networks to show. A phone has no room for them. */
  networks: NetworkItem[];
}

export interface RouterCard extends Card {
  group: Group;
}

export interface HostCard extends Card {
  host: HostItem;
  folded: boolean;
  uplinks: Uplink[];
  sections: Section[];
}

/** A row of a host's card at which wires end: one of its interfaces, or its tunnels. */
export interface Uplink {
  /** Null for the tunnels. */
  name: string | null;
  /** Missing for the tunnels, and if the host has not reported its interfaces. */
  link?: Interface;
  groups: Group[];
}

/** The part of a host's card that shows one segment. */
export interface Section {
  segment: Segment;
  /** Distance from the top of the card. */
  top: number;
  shown: EndpointItem[];
  /** Number of endpoints in the final "more" row, or 0 if there is no such row. */
  more: number;
  /** Whether a row below the endpoints names their policies. */
  hasPolicyRow: boolean;
}

export interface Layout {
  routers: RouterCard[];
  groups: GroupCard[];
  hosts: HostCard[];
  /** Distance between adjacent lanes or rails. */
  pitch: number;
  /** Number of lanes: one per group, and a spare one for paths that belong to no single group. */
  lanes: number;
  rowHeights: number[];
  bounds: Box;
}

export interface LayoutOptions {
  singleColumn: boolean;
  isFolded: (host: HostItem) => boolean;
  /** IDs of the endpoints that must be visible even in a folded host. */
  pinned: ReadonlySet<string>;
  /** The row heights of the previous layout. Rows do not shrink, so that a detach moves nothing. */
  minRowHeights: readonly number[];
}

/** Chooses the endpoints to list. A `limit` of 0 lists only the pinned ones. */
function visibleEndpoints({ endpoints }: Segment, limit: number, pinned: ReadonlySet<string>): EndpointItem[] {
  if (limit === 0) return endpoints.filter((endpoint) => pinned.has(endpoint.id));
  if (endpoints.length <= limit) return endpoints;
  const priority = ({ id, findings }: EndpointItem) => (pinned.has(id) ? 2 : Math.min(findings.length, 1));
  const chosen = new Set([...endpoints].sort((a, b) => priority(b) - priority(a)).slice(0, limit - 1));
  return endpoints.filter((endpoint) => chosen.has(endpoint));
}

/** Returns the interfaces that lead to a LAN, carry tunnels or have a problem, followed by the tunnels. */
function uplinksOf(host: HostItem, groups: Group[]): Uplink[] {
  const { interfaces } = host.data;
  const lans = groups.filter(({ kind }) => kind !== "overlays");
  const used = new Set(lans.flatMap((group) => [...(group.hosts.get(host) ?? [])]));
  const lower = interfaces.flatMap((link) => (used.has(link.name) && link.lower) || []);
  const notable = interfaces.filter((link) => link.underlay || link.findings.length > 0).map(({ name }) => name);
  const names = [...new Set([...notable, ...lower, ...used])].slice(0, MAX_LINK_ROWS).sort(compareNames);
  const rows = names.map((name): Uplink => {
    const link = interfaces.find((candidate) => candidate.name === name);
    return { name, link, groups: lans.filter((group) => group.hosts.get(host)?.has(name)) };
  });
  const overlays = groups.filter(({ kind, hosts }) => kind === "overlays" && hosts.has(host));
  return overlays.length > 0 ? [...rows, { name: null, groups: overlays }] : rows;
}

function hostContent(host: HostItem, groups: Group[], maxRows: number, { isFolded, pinned }: LayoutOptions) {
  const folded = isFolded(host);
  const uplinks = uplinksOf(host, groups);
  let height = SIZE.header + (uplinks.length > 0 ? uplinks.length * SIZE.link + SIZE.padding : 0);
  const sections = host.segments.map((segment): Section => {
    const shown = visibleEndpoints(segment, folded ? 0 : maxRows, pinned);
    const more = folded ? 0 : segment.endpoints.length - shown.length;
    const hasPolicyRow = !folded && segment.endpoints.some(({ data }) => data.policy);
    const rows = shown.length + Math.min(more, 1) + Number(hasPolicyRow);
    const top = height;
    height += SIZE.segment + (rows > 0 ? rows * SIZE.endpoint + SIZE.padding : 0);
    return { segment, top, shown, more, hasPolicyRow };
  });
  if (sections.length === 0) height += SIZE.segment;
  return { host, folded, uplinks, sections, height };
}

function columnCount({ hosts, networks }: Cluster): number {
  const cards = hosts.length + networks.length;
  return Math.max(Math.min(hosts.length, 3), Math.min(networks.length, 3), Math.round(Math.sqrt(cards * 1.2)), 1);
}

function rowsOf<T>(items: T[], columns: number): T[][] {
  return Array.from({ length: Math.ceil(items.length / columns) }, (_, row) =>
    items.slice(row * columns, (row + 1) * columns),
  );
}

/** Divides the groups into rows. A group takes one column per network, and wraps its networks if it needs more. */
function groupRows(groups: Group[], columns: number, singleColumn: boolean) {
  const rows: Omit<GroupCard, "x" | "y" | "width" | "rails">[][] = [];
  let column = columns;
  for (const group of groups) {
    const networks = singleColumn ? [] : group.networks;
    const span = Math.min(group.networks.length, columns);
    if (column + span > columns) {
      rows.push([]);
      column = 0;
    }
    const height = SIZE.group + Math.ceil(networks.length / span) * SIZE.network;
    rows.at(-1)?.push({ group, networks, column, span, height });
    column += span;
  }
  return rows;
}

export function computeLayout(cluster: Cluster, options: LayoutOptions): Layout {
  const { singleColumn } = options;
  const columns = singleColumn ? 1 : columnCount(cluster);
  const all = groupNetworks(cluster);
  const lanes = all.length + 1;
  const pitch = Math.min(LANES.maxPitch, (singleColumn ? LANES.maxWidth / 6 : LANES.maxWidth) / lanes);
  const gutter = (lanes - 1) * pitch + 2 * LANES.margin;
  const rowGap = singleColumn ? 12 : gutter;
  const place = (column: number, y: number, rails: number, span = 1) => {
    return { x: column * (SIZE.width + gutter), y, width: span * (SIZE.width + gutter) - gutter, column, rails };
  };

  let y = 0;
  const routers: RouterCard[] = [];
  const groups = groupRows(all, columns, singleColumn).flatMap((row) => {
    const routed = row.filter(({ group }) => group.gateways.length > 0);
    const top = routed.length > 0 ? y + ROUTER.height + ROUTER.cable : y;
    const rails = top + Math.max(...row.map(({ height }) => height));
    const { width, height } = ROUTER;
    routers.push(...routed.map(({ group, column }) => ({ ...place(column, y, rails), width, height, group })));
    y = rails + rowGap;
    return row.map((card) => ({ ...place(card.column, top, rails, card.span), ...card }));
  });

  const rowHeights: number[] = [];
  const isAlone = cluster.hosts.length === 1;
  const maxRows = isAlone ? MAX_ENDPOINT_ROWS.singleHost : MAX_ENDPOINT_ROWS.cluster;
  const firstColumn = isAlone ? Math.floor((columns - 1) / 2) : 0;
  const contents = cluster.hosts.map((host) => hostContent(host, all, maxRows, options));
  const hosts = rowsOf(contents, columns).flatMap((row, index) => {
    const step = columns === 1 || row.every((content) => content.folded) ? 1 : ROW_HEIGHT_STEP;
    const tallest = Math.ceil(Math.max(...row.map((content) => content.height)) / step) * step;
    const [top, height] = [y, Math.max(tallest, options.minRowHeights[index] ?? 0)];
    rowHeights.push(height);
    y += height + rowGap;
    return row.map((content, column) => ({ ...place(firstColumn + column, top, top - rowGap), ...content }));
  });

  const cards = [...groups, ...hosts];
  const x = LANES.margin - gutter;
  const width = Math.max(0, ...cards.map((card) => card.x + card.width)) - x;
  const height = Math.max(0, ...cards.map((card) => card.y + card.height));
  return { routers, groups, hosts, pitch, lanes, rowHeights, bounds: { x, y: 0, width, height } };
}

export const laneX = (layout: Layout, card: Card, lane: number) => card.x - LANES.margin + 6 - lane * layout.pitch;

export const railY = (layout: Layout, card: Card, lane: number) => card.rails + LANES.margin + lane * layout.pitch;

/** Returns the vertical center of the row at which a group's wire ends, or of the header if there is no such row. */
export function uplinkY(card: HostCard, group: Group): number {
  const row = card.uplinks.findIndex(({ groups }) => groups.includes(group));
  return card.y + (row < 0 ? SIZE.header / 2 : SIZE.header + SIZE.padding / 2 + (row + 0.5) * SIZE.link);
}

/** Returns the vertical center of an endpoint's row, or undefined if the card does not show it. */
export function endpointY(card: HostCard, id: string): number | undefined {
  for (const section of card.sections) {
    const row = section.shown.findIndex((endpoint) => endpoint.id === id);
    if (row >= 0) return card.y + section.top + SIZE.segment + (row + 0.5) * SIZE.endpoint;
  }
  return undefined;
}
