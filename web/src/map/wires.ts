/** Routes each group's wire along the lanes and rails of the layout. */

import type { Group } from "../model/groups.ts";
import { type Card, type Layout, type Point, SIZE, laneX, railY, uplinkY } from "./layout.ts";

const CORNER_RADIUS = 9;
/** The distance from the left edge of a router to its cable, which is below its icon. */
const CABLE_INSET = 21;

/** A point on the left edge of a card. */
export interface Port {
  card: Card;
  y: number;
}

export interface Wire {
  group: Group;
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

function routeWire(layout: Layout, group: Group, ports: Port[]): Wire {
  const lane = group.index;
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
  if (!first || !last) return { group, path: "", junctions: [], ports: [] };
  const twigs = [...others.map((port) => branch(layout, port, lane)), ...drops.map((port) => drop(layout, port, lane))];
  const junctions = twigs.flatMap((points) => points.slice(-1));
  const path = [connect(layout, first, last, lane), ...twigs].map((points) => roundedPath(points, junctions)).join("");
  return { group, path, junctions, ports: ports.map(pointOf) };
}

/** Connects each group to its hosts, and to its router. */
export function routeWires(layout: Layout): Wire[] {
  return layout.groups.map((card) => {
    const { group } = card;
    const hosts = layout.hosts.filter(({ host }) => group.hosts.has(host));
    const ports = hosts.map((host) => ({ card: host, y: uplinkY(host, group) }));
    const wire = routeWire(layout, group, [{ card, y: card.y + SIZE.group / 2 }, ...ports]);
    const router = layout.routers.find((candidate) => candidate.group === group);
    if (!router) return wire;
    const cable = [router.y + router.height, card.y].map((y) => ({ x: card.x + CABLE_INSET, y }));
    return { ...wire, path: wire.path + roundedPath(cable), ports: [...wire.ports, ...cable] };
  });
}
