/** The lines on the map: the wires of the LANs and the tunnels, and the path of an `explain` report. */

import { ViewportPortal, useViewportStore } from "@xyflow/react";
import { type CSSProperties, useMemo } from "react";
import type { Step } from "../api/explain.ts";
import type { Item } from "../model/cluster.ts";
import { stepTitle } from "../model/format.ts";
import { traffic, useLive } from "../state/live.ts";
import { StepIcon } from "../ui/Health.tsx";
import { classes, groupColor } from "../ui/classes.ts";
import type { Layout, Point } from "./layout.ts";
import type { Marker, Trace } from "./trace.ts";
import { type Wire, roundedPath, routeWires } from "./wires.ts";

/** Draws dots as zero-length lines with round caps. */
const dots = (points: Point[]) => points.map(({ x, y }) => `M${x} ${y}h0`).join("");

export function WireLayer({ layout, selected, muted }: { layout: Layout; selected: Item | undefined; muted: boolean }) {
  const wires = useMemo(() => routeWires(layout), [layout]);
  const focus = selected?.kind === "endpoint" ? selected.network : selected?.kind === "network" ? selected : undefined;
  return (
    <ViewportPortal>
      <svg className="lines" aria-hidden>
        {wires.map((wire) => (
          <WireLine
            key={wire.group.id}
            wire={wire}
            muted={muted || (!!focus && !wire.group.networks.includes(focus))}
          />
        ))}
      </svg>
    </ViewportPortal>
  );
}

/** Returns a width that grows with every 100-fold increase in traffic above 1 kB/s. */
const wireWidth = (bytesPerSecond: number) =>
  1.25 + 0.4 * [1e3, 1e5, 1e7].filter((threshold) => bytesPerSecond >= threshold).length;

function WireLine({ wire, muted }: { wire: Wire; muted: boolean }) {
  const { group, path, junctions, ports } = wire;
  const width = useLive(() => wireWidth(group.networks.reduce((sum, { id }) => sum + traffic.throughput(id), 0)));
  return (
    <g className={classes("wire", groupColor(group), muted && "dimmed")}>
      <path d={path} strokeWidth={width} className={classes(group.kind === "overlays" && "tunnel")} />
      <path d={dots([...junctions, ...ports])} strokeWidth={7} />
    </g>
  );
}

export function TraceLayer({ trace, highlighted }: { trace: Trace; highlighted: Step | null }) {
  // The path keeps its size on the screen when the map is zoomed out.
  const scale = useViewportStore((flow) => Math.max(1, 0.9 / flow.transform[2]));
  return (
    <ViewportPortal>
      <div className="trace" style={{ "--scale": scale } as CSSProperties} aria-hidden>
        <svg className="lines">
          <path className="trace-remaining" d={roundedPath(trace.remaining)} />
          <path className="trace-halo" d={roundedPath(trace.traveled)} />
          <path className="trace-traveled" d={roundedPath(trace.traveled)} pathLength={1} />
        </svg>
        {trace.markers.map((marker, index) => (
          <TraceMarker key={index} marker={marker} highlighted={highlighted} />
        ))}
      </div>
    </ViewportPortal>
  );
}

const SEVERITY = ["warning", "unknown", "ok", "not_reached"] as const;

function TraceMarker({ marker, highlighted }: { marker: Marker; highlighted: Step | null }) {
  const { x, y, steps, deciding, label } = marker;
  const worst = SEVERITY.find((status) => steps.some((step) => step.status === status)) ?? "unknown";
  const labeled = steps.find((step) => step === highlighted) ?? deciding;
  const status = labeled?.status ?? worst;
  return (
    <>
      {labeled && (
        <div className={`trace-callout step-${status}`}>
          <svg className="lines">
            <path d={roundedPath([marker, label.anchor])} />
          </svg>
          <span className={`trace-label ${label.align}`} style={{ left: label.anchor.x, top: label.anchor.y }}>
            {markerLabel(labeled)}
          </span>
        </div>
      )}
      <div className={classes("trace-marker", `step-${status}`, labeled && "labeled")} style={{ left: x, top: y }}>
        <StepIcon status={status} />
      </div>
    </>
  );
}

function markerLabel({ kind, status }: Step): string {
  if (status === "failed") return `Fails here: ${stepTitle(kind)}`;
  return status === "unknown" ? `Not verified: ${stepTitle(kind)}` : stepTitle(kind);
}
