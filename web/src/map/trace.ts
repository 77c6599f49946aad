/** Projects an `explain` report onto the map. */

import type { Party, Report, Step } from "../api/explain.ts";
import { type Label, placeLabel } from "./label.ts";
import { type Box, type Card, type Layout, type Point, SIZE, endpointY } from "./layout.ts";
import { type Port, connect, distance, toward } from "./wires.ts";

const OUTSIDE = { height: SIZE.header, spacing: SIZE.header + 20 };

/** The space that a marker and the line need. */
const RADIUS = { marker: 14, line: 2 };

/** The places along the line, from the source to the destination. Each step belongs to one. */
const STOPS = ["source", "sourceHost", "between", "destinationHost", "destination"] as const;
type Stop = (typeof STOPS)[number];

export interface Marker extends Point {
  steps: Step[];
  /** The step that decides the verdict, if it is here. */
  deciding?: Step;
  label: Label;
}

export interface Trace {
  /** The part of the line that the request traveled. */
  traveled: Point[];
  /** The part that it did not reach, or was not seen on. */
  remaining: Point[];
  markers: Marker[];
  /** Extra cards for a source or destination that is not on the map. */
  outside: (Card & { party: Party })[];
  bounds: Box;
  /** The surroundings of the point where the request stops. */
  end: Box;
}

/** Returns the step that decided a verdict other than reachable. */
export function decidingStep({ verdict, steps, summary }: Report): Step | undefined {
  if (verdict === "reachable") return undefined;
  const unknown = steps.filter((step) => step.status === "unknown");
  const failed = steps.find((step) => step.status === "failed");
  return failed ?? unknown.find((step) => step.summary === summary) ?? unknown[0];
}

function stopOf(step: Step, { source, destination }: Report): Stop {
  // A container on several networks has several endpoints, and a step can name any of them.
  const isInside = ({ container, host_id }: Party) =>
    step.container !== null && step.container === container && step.host_id === host_id;
  if (isInside(source)) return "source";
  if (isInside(destination)) return "destination";
  if (step.kind === "socket") return "destination";
  if (step.host_id === null || source.host_id === destination.host_id) return "between";
  if (step.host_id === source.host_id) return "sourceHost";
  return step.host_id === destination.host_id ? "destinationHost" : "between";
}

/** Cuts a line in two at `length` from its start. Both parts contain the point of the cut. */
function cut(points: Point[], length: number): [Point[], Point[]] {
  for (const [index, from] of points.entries()) {
    const to = points[index + 1];
    if (!to) break;
    if (length <= distance(from, to)) {
      const point = toward(from, to, length);
      return [
        [...points.slice(0, index + 1), point],
        [point, ...points.slice(index + 1)],
      ];
    }
    length -= distance(from, to);
  }
  return [points, []];
}

function boundsOf(boxes: Box[]): Box {
  const [x, y] = [Math.min(...boxes.map((box) => box.x)), Math.min(...boxes.map((box) => box.y))];
  const right = Math.max(...boxes.map((box) => box.x + box.width));
  return { x, y, width: right - x, height: Math.max(...boxes.map((box) => box.y + box.height)) - y };
}

const around = ({ x, y }: Point, radius: number): Box => ({
  x: x - radius,
  y: y - radius,
  width: 2 * radius,
  height: 2 * radius,
});

/** Returns the lane of the group that carries the whole path, or else the spare lane. */
function laneOf(layout: Layout, { source, destination }: Report): number {
  const groupOf = ({ network_id }: Party) =>
    layout.groups.find(({ group }) => group.networks.some(({ id }) => id === network_id))?.group;
  const [from, to] = [groupOf(source), groupOf(destination)];
  const only = from && to ? undefined : (from ?? to);
  // Traffic between an overlay and anything else goes through the host, not through the tunnel.
  const group = from === to ? from : only?.kind === "overlays" ? undefined : only;
  return group?.index ?? layout.lanes - 1;
}

export function traceReport(layout: Layout, report: Report): Trace {
  const outside: Trace["outside"] = [];
  const portOf = (party: Party): Port => {
    const host = layout.hosts.find((card) => card.host.id === party.host_id);
    if (host) return { card: host, y: endpointY(host, party.endpoint_id ?? "") ?? host.y + SIZE.header / 2 };
    const router = layout.routers.find(({ group }) => group.gateways.includes(party.address ?? ""));
    if (router) return { card: router, y: router.y + router.height / 2 };
    const y = -(outside.length + 1) * OUTSIDE.spacing;
    const card = { x: 0, y, width: SIZE.width, height: OUTSIDE.height, column: 0, rails: y, party };
    outside.push(card);
    return { card, y: y + OUTSIDE.height / 2 };
  };
  const [from, to] = [portOf(report.source), portOf(report.destination)];
  const line = connect(layout, from, to, laneOf(layout, report));
  const total = line.reduce((sum, point, index) => sum + distance(point, line[index - 1] ?? point), 0);
  // A host's stop is where the line passes the top of its card, unless that would crowd the other stops.
  const leaving = ({ card, y }: Port) => Math.min(y - card.y + SIZE.padding, total / 4);
  const lengths: Record<Stop, number> = {
    source: 0,
    sourceHost: leaving(from),
    between: total / 2,
    destinationHost: total - leaving(to),
    destination: total,
  };

  const deciding = decidingStep(report);
  const stops = STOPS.flatMap((stop) => {
    const steps = report.steps.filter((step) => stopOf(step, report) === stop);
    const point = cut(line, lengths[stop])[0].at(-1);
    return point && steps.length > 0 ? [{ ...point, steps, deciding: steps.find((step) => step === deciding) }] : [];
  });
  const legs = line.map((point, index) =>
    boundsOf([point, line[index - 1] ?? point].map((end) => around(end, RADIUS.line))),
  );
  const cards = [...layout.routers, ...layout.groups, ...layout.hosts, ...outside];
  const obstacles = [...stops.map((stop) => around(stop, RADIUS.marker)), ...legs, ...cards];
  const markers = stops.map((stop) => ({ ...stop, label: placeLabel(stop, obstacles) }));
  const reached = deciding?.direction === "request" ? lengths[stopOf(deciding, report)] : total;
  const [traveled, remaining] = cut(line, deciding || report.verdict === "reachable" ? reached : 0);
  const end = around(traveled.at(-1) ?? from.card, RADIUS.marker);
  const labels = markers.flatMap((marker) => (marker.deciding ? marker.label : []));
  const bounds = boundsOf([from.card, to.card, ...legs, ...labels]);
  return { traveled, remaining, markers, outside, bounds, end };
}
