/**
 * Places the cards of the map on a grid: networks first, then hosts.
 *
 * A force-directed layout would move everything whenever a container starts, and would draw hundreds of crossing edges
 * in a large cluster. The grid instead leaves room for wires. Each network has one vertical *lane* to the left of every
 * column, and one horizontal *rail* above every row of hosts. The lanes of the first column connect the rails.
 */

import type { Cluster, EndpointItem, HostItem, NetworkItem, Segment } from "../model/cluster";
import type { Interface } from "../api/topology";

/** Sizes in pixels. `styles/cards.css` has the same heights. */
export const SIZE = { width: 288, network: 112, header: 58, segment: 36, endpoint: 26, link: 26, padding: 6 };

/** An unfolded segment lists this many endpoints, so that one busy host cannot dominate the map. */
const MAX_ENDPOINT_ROWS = { singleHost: 24, cluster: 12 };
const MAX_LINK_ROWS = 4;
/** Rows of hosts grow in steps, so that most attaches move nothing. */
const ROW_HEIGHT_STEP = 3 * SIZE.endpoint;
const LANES = { maxPitch: 10, maxWidth: 120, margin: 24 };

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

export interface NetworkCard extends Card {
  network: NetworkItem;
}

export interface HostCard extends Card {
  host: HostItem;
  folded: boolean;
  sections: Section[];
  links: Interface[];
}

/** The part of a host's card that shows one segment. */
export interface Section {
  segment: Segment;
  /** Distance from the top of the card. */
  top: number;
  shown: EndpointItem[];
  /** Number of endpoints in the final "more" row, or 0 if there is no such row. */
  more: number;
}

export interface Layout {
  networks: NetworkCard[];
  hosts: HostCard[];
  /** Distance between adjacent lanes or rails. */
  pitch: number;
  /** Number of lanes: one per network, and a spare one for paths that belong to no single network. */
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

/** Returns the interfaces that carry a network or have a problem. The sections already name the VLANs. */
function visibleLinks({ data, segments }: HostItem): Interface[] {
  const used = new Set(segments.map((segment) => segment.link));
  for (const link of data.interfaces) if (used.has(link.name)) used.add(link.lower);
  const carries = (link: Interface) => link.vlan === null && (link.underlay || used.has(link.name));
  return data.interfaces.filter((link) => link.findings.length > 0 || carries(link)).slice(0, MAX_LINK_ROWS);
}

function hostContent(host: HostItem, maxRows: number, { isFolded, pinned }: LayoutOptions) {
  const folded = isFolded(host);
  let height = SIZE.header;
  const sections = host.segments.map((segment): Section => {
    const shown = visibleEndpoints(segment, folded ? 0 : maxRows, pinned);
    const more = folded ? 0 : segment.endpoints.length - shown.length;
    const rows = shown.length + Math.min(more, 1);
    const top = height;
    height += SIZE.segment + (rows > 0 ? rows * SIZE.endpoint + SIZE.padding : 0);
    return { segment, top, shown, more };
  });
  const links = visibleLinks(host);
  if (sections.length === 0) height += SIZE.segment;
  height += Math.max(links.length, 1) * SIZE.link + SIZE.padding;
  return { host, folded, sections, links, height };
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

export function computeLayout(cluster: Cluster, options: LayoutOptions): Layout {
  const columns = options.singleColumn ? 1 : columnCount(cluster);
  const lanes = cluster.networks.length + 1;
  const pitch = Math.min(LANES.maxPitch, (columns === 1 ? LANES.maxWidth / 3 : LANES.maxWidth) / lanes);
  const gutter = (lanes - 1) * pitch + 2 * LANES.margin;
  const rowGap = columns === 1 ? LANES.margin / 2 : gutter;
  const place = (column: number, y: number, rails: number) => {
    return { x: column * (SIZE.width + gutter), y, width: SIZE.width, column, rails };
  };

  let y = 0;
  const networks = rowsOf(cluster.networks, columns).flatMap((row) => {
    const top = y;
    y += SIZE.network + rowGap;
    return row.map((network, column) => ({ ...place(column, top, y - rowGap), height: SIZE.network, network }));
  });

  const rowHeights: number[] = [];
  const isAlone = cluster.hosts.length === 1;
  const maxRows = isAlone ? MAX_ENDPOINT_ROWS.singleHost : MAX_ENDPOINT_ROWS.cluster;
  const firstColumn = isAlone ? Math.floor((columns - 1) / 2) : 0;
  const contents = cluster.hosts.map((host) => hostContent(host, maxRows, options));
  const hosts = rowsOf(contents, columns).flatMap((row, index) => {
    const step = columns === 1 || row.every((content) => content.folded) ? 1 : ROW_HEIGHT_STEP;
    const tallest = Math.ceil(Math.max(...row.map((content) => content.height)) / step) * step;
    const [top, height] = [y, Math.max(tallest, options.minRowHeights[index] ?? 0)];
    rowHeights.push(height);
    y += height + rowGap;
    return row.map((content, column) => ({ ...place(firstColumn + column, top, top - rowGap), ...content }));
  });

  const cards = [...networks, ...hosts];
  const x = LANES.margin - gutter;
  const width = Math.max(0, ...cards.map((card) => card.x + card.width)) - x;
  const height = Math.max(0, ...cards.map((card) => card.y + card.height));
  return { networks, hosts, pitch, lanes, rowHeights, bounds: { x, y: 0, width, height } };
}

export const laneX = (layout: Layout, card: Card, lane: number) => card.x - LANES.margin + 6 - lane * layout.pitch;

export const railY = (layout: Layout, card: Card, lane: number) => card.rails + LANES.margin + lane * layout.pitch;

/** Returns the vertical center of a section's heading. */
export const sectionY = (card: HostCard, section: Section) => card.y + section.top + SIZE.segment / 2;

/** Returns the vertical center of an endpoint's row, or undefined if the card does not show it. */
export function endpointY(card: HostCard, id: string): number | undefined {
  for (const section of card.sections) {
    const row = section.shown.findIndex((endpoint) => endpoint.id === id);
    if (row >= 0) return card.y + section.top + SIZE.segment + (row + 0.5) * SIZE.endpoint;
  }
  return undefined;
}
