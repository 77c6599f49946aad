/** Routes each network's wire along the lanes and rails of the layout. */

import type { NetworkItem } from "../model/cluster";
import { type Card, type Layout, type Point, SIZE, laneX, railY, sectionY } from "./layout";

const CORNER_RADIUS = 9;

/** A point on the left edge of a card. */
export interface Port {
  card: Card;
  y: number;
}

export interface Wire {
  network: NetworkItem;
  /** SVG path data. No part is drawn twice, so that dashes stay visible. */
  path: string;
  junctions: Point[];
  ports: Point[];
}

const pointOf = ({ card, y }: Port): Point => ({ x: card.x, y });

/** Returns the points from a port to its rail, or to its lane if the card is in the first column. */
function drop(layout: Layout, port: Port, lane: number): Point[] {
  const x = laneX(layout, port.card, lane);
  const rail = port.card.column === 0 ? [] : [{ x, y: railY(layout, port.card, lane) }];
  return [pointOf(port), { x, y: port.y }, ...rail];
}

/** Returns the points from a port to the lane of the first column. */
function branch(layout: Layout, port: Port, lane: number): Point[] {
  const spine = { x: laneX(layout, { ...port.card, x: 0 }, lane), y: railY(layout, port.card, lane) };
  return port.card.column === 0 ? drop(layout, port, lane) : [...drop(layout, port, lane), spine];
}

/** Returns the shortest route between two ports that stays on one lane number. */
export function connect(layout: Layout, from: Port, to: Port, lane: number): Point[] {
  const sharesRail = from.card.column > 0 && to.card.column > 0 && from.card.rails === to.card.rails;
  const half = (port: Port) => {
    if (from.card === to.card) return drop(layout, port, lane).slice(0, 2);
    return sharesRail ? drop(layout, port, lane) : branch(layout, port, lane);
  };
  return simplify([...half(from), ...half(to).reverse()]);
}

/** Removes the points at which a line does not turn. */
function simplify(points: Point[]): Point[] {
  const result: Point[] = [];
  for (const point of points) {
    const [a, b] = [result.at(-2), result.at(-1)];
    if (a && b && ((a.x === b.x && b.x === point.x) || (a.y === b.y && b.y === point.y))) result.pop();
    result.push(point);
  }
  return result;
}

export const distance = (a: Point, b: Point) => Math.hypot(a.x - b.x, a.y - b.y);

/** Returns the point at `length` from `from`, in the direction of `to`. */
export function toward(from: Point, to: Point, length: number): Point {
  const share = length / (distance(from, to) || 1);
  return { x: from.x + (to.x - from.x) * share, y: from.y + (to.y - from.y) * share };
}

/** Converts points to SVG path data. Corners are rounded unless they are in `sharp`. */
export function roundedPath(points: Point[], sharp: Point[] = []): string {
  const command = (point: Point, index: number) => {
    const [before, after] = [points[index - 1], points[index + 1]];
    if (!before) return `M${point.x} ${point.y}`;
    if (!after || sharp.some((other) => distance(other, point) === 0)) return `L${point.x} ${point.y}`;
    const radius = Math.min(CORNER_RADIUS, distance(before, point) / 2, distance(point, after) / 2);
    const [start, end] = [toward(point, before, radius), toward(point, after, radius)];
    return `L${start.x} ${start.y}Q${point.x} ${point.y} ${end.x} ${end.y}`;
  };
  return points.map(command).join("");
}

function routeWire(layout: Layout, network: NetworkItem, ports: Port[]): Wire {
  const lane = network.index;
  // The rightmost port on each rail draws the rail, and the others only drop onto it.
  const branches = new Map<number, Port>();
  const drops: Port[] = [];
  for (const port of [...ports].sort((a, b) => b.card.column - a.card.column)) {
    const joinsAt = port.card.column === 0 ? port.y : railY(layout, port.card, lane);
    if (branches.has(joinsAt)) drops.push(port);
    else branches.set(joinsAt, port);
  }
  // The trunk joins the outermost branches. If there is only one rail, it ends at the leftmost drop.
  const [first, ...others] = [...branches].sort(([a], [b]) => a - b).map(([, port]) => port);
  const last = others.pop() ?? drops.pop();
  if (!first || !last) return { network, path: "", junctions: [], ports: [] };
  const twigs = [...others.map((port) => branch(layout, port, lane)), ...drops.map((port) => drop(layout, port, lane))];
  const junctions = twigs.flatMap((points) => points.slice(-1));
  const path = [connect(layout, first, last, lane), ...twigs].map((points) => roundedPath(points, junctions)).join("");
  return { network, path, junctions, ports: ports.map(pointOf) };
}

export function routeWires(layout: Layout): Wire[] {
  const ports = new Map<NetworkItem, Port[]>();
  for (const card of layout.networks) ports.set(card.network, [{ card, y: card.y + SIZE.header / 2 }]);
  for (const card of layout.hosts) {
    for (const section of card.sections) ports.get(section.segment.network)?.push({ card, y: sectionY(card, section) });
  }
  return [...ports].map(([network, list]) => routeWire(layout, network, list));
}
