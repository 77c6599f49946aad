/** A chart of received and sent traffic, whose legend shows the values under the pointer. */

import { useEffect, useRef, useState } from "react";
import uPlot from "uplot";
import type { Cluster, Item } from "../model/cluster.ts";
import { bitRate, count } from "../model/format.ts";
import { isSilent } from "../model/health.ts";
import { type Point, seriesKey } from "../model/traffic.ts";
import { useDisplay } from "../state/display.ts";
import { traffic, useLive } from "../state/live.ts";
import { MIN_SCALE } from "../ui/Traffic.tsx";
import { Section } from "./Sections.tsx";

const HEIGHT = 124;
const MIN_SPAN_SECONDS = 30;
/** A longer pause between samples, such as while the page was hidden, is drawn as a gap. */
const MAX_PAUSE_MS = 20_000;

/** Converts points to uPlot's columns: seconds relative to `now`, and bits so that the axis has round numbers. */
function toColumns(points: readonly Point[], now: number): uPlot.AlignedData {
  const rows = points.flatMap(({ time, rx, tx }, index) => {
    const row = { time, rx: rx * 8, tx: tx * 8 };
    return time - (points[index - 1]?.time ?? time) > MAX_PAUSE_MS
      ? [{ time: time - 1, rx: null, tx: null }, row]
      : row;
  });
  return [rows.map((row) => (row.time - now) / 1000), rows.map((row) => row.rx), rows.map((row) => row.tx)];
}

function chartOptions(element: HTMLElement, onHover: (time: number | undefined) => void): uPlot.Options {
  const style = getComputedStyle(element);
  const color = (name: string) => style.getPropertyValue(name);
  const axis = { stroke: color("--text-muted"), font: `11px ${style.fontFamily}`, ticks: { show: false } };
  const line = (name: string) => ({
    stroke: color(name),
    fill: `${color(name)}14`,
    width: 1.5,
    points: { show: false },
  });
  const age = (seconds: number) =>
    seconds === 0 ? "now" : seconds % 60 ? `${-seconds} s ago` : `${-seconds / 60} min ago`;
  return {
    width: element.clientWidth,
    height: HEIGHT,
    padding: [8, 12, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: {
      x: { time: false, range: (_, first) => [Math.min(first, -MIN_SPAN_SECONDS), 0] },
      y: { range: (_, _min, max) => [0, Math.max(max * 1.15, MIN_SCALE * 8)] },
    },
    series: [{}, line("--received"), line("--sent")],
    axes: [
      {
        ...axis,
        size: 28,
        gap: 11,
        space: 72,
        incrs: [15, 30, 60, 120, 300],
        grid: { show: false },
        values: (_, ticks) => ticks.map(age),
      },
      {
        ...axis,
        size: 70,
        space: 28,
        grid: { stroke: color("--border"), width: 1 },
        values: (_, ticks) => ticks.map((bits) => bitRate(bits / 8).replace(".0", "")),
      },
    ],
    hooks: { setCursor: [({ cursor, data }) => onHover(cursor.idx == null ? undefined : data[0][cursor.idx])] },
  };
}

function Chart({ series, absence }: { series: string; absence: string | undefined }) {
  const element = useRef<HTMLDivElement>(null);
  const chart = useRef<uPlot>(null);
  const [hovered, setHovered] = useState<number>();
  const theme = useDisplay((display) => display.theme);
  const sampled = useLive((live) => live.sampled);
  const error = useLive((live) => live.trafficError);

  useEffect(() => {
    const parent = element.current;
    if (!parent) return;
    const plot = (chart.current = new uPlot(chartOptions(parent, setHovered), [[], [], []], parent));
    const observer = new ResizeObserver(() => plot.setSize({ width: parent.clientWidth, height: HEIGHT }));
    observer.observe(parent);
    return () => {
      observer.disconnect();
      plot.destroy();
    };
  }, [theme]);
  useEffect(() => chart.current?.setData(toColumns(traffic.points(series), sampled)), [series, sampled, theme]);

  const points = traffic.points(series);
  const placeholder = error ? `Traffic is unavailable: ${error.message}` : (absence ?? "Waiting for samples…");
  const rates = points.find((point) => (point.time - sampled) / 1000 === hovered) ?? traffic.rates(series);
  return (
    <>
      <dl className="figures">
        <Figure label="Received" className="received" value={rates && bitRate(rates.rx)} />
        <Figure label="Sent" className="sent" value={rates && bitRate(rates.tx)} />
        <Figure label="Packets" value={rates && `${count(rates.packets)}/s`} />
        <Figure label="Dropped" value={rates && `${count(Math.ceil(rates.drops))}/s`} />
      </dl>
      <div className={points.length < 2 ? "chart waiting" : "chart"}>
        <div ref={element} role="img" aria-label="Chart of the traffic in the last five minutes" />
        {points.length < 2 && <p>{placeholder}</p>}
      </div>
    </>
  );
}

function Figure({ label, value, className }: { label: string; value: string | undefined; className?: string }) {
  return (
    <div className={className}>
      <dt>{label}</dt>
      <dd>{value ?? "–"}</dd>
    </div>
  );
}

/** Returns why an object has no traffic to show, if the reason is permanent. */
function absenceOf(item: Item, isLimited: boolean): string | undefined {
  if (item.kind === "network") return item.segments.length === 0 ? "No host uses this network." : undefined;
  const host = item.kind === "host" ? item : item.host;
  if (isSilent(host.data)) return "The host is not responding.";
  if (isLimited && !host.data.this) return "Unlock the page to see the traffic of other hosts.";
  return host.segments.length === 0 ? "This host has no containers." : undefined;
}

/** Shows the traffic of `item`, or of all containers. */
export function TrafficSection({ cluster, item }: { cluster: Cluster; item?: Item }) {
  // Without a token, the server reports only its own host's counters.
  const isLimited = cluster.topology.redacted && cluster.hosts.length > 1;
  const isSum = !item || item.kind === "network";
  return (
    <Section title={isLimited && isSum ? "Traffic on this host" : "Traffic"}>
      <Chart series={item?.id ?? seriesKey.cluster} absence={item && absenceOf(item, isLimited)} />
    </Section>
  );
}
