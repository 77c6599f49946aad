/** A host's card: its networks, their containers, and its NICs. */

import type { Node, NodeProps } from "@xyflow/react";
import { ChevronDown, ChevronRight, EthernetPort, Lock, Server, TriangleAlert, Unplug } from "lucide-react";
import type { Interface } from "../api/topology";
import { type EndpointItem, type HostItem, carrierLabel, healthLabel, isSilent } from "../model/cluster";
import { count, plural } from "../model/format";
import { seriesKey } from "../model/traffic";
import { select } from "../state/route";
import { HealthDot, linkState } from "../ui/Health";
import { Sparkline, Throughput } from "../ui/Traffic";
import { classes, networkColor } from "../ui/classes";
import { Stop } from "./Stop";
import { toggleFolded } from "./folding";
import { type HostCard, SIZE, type Section } from "./layout";
import { useIsDistant, useIsNearScreen } from "./viewport";

/** `marked` has the IDs of the selected object and of the ends of the `explain` path. */
export type Marked = (string | null | undefined)[];

export function HostNode({ data: { card, marked } }: NodeProps<Node<{ card: HostCard; marked: Marked }>>) {
  const { host, folded, sections, links } = card;
  const isDistant = useIsDistant();
  const isDetailed = useIsNearScreen(card) && !isDistant;
  const isSelected = marked.includes(host.id);
  // From a distance, one square is easy to miss, so the whole card shows a container's problem.
  const hasHiddenProblem = isDistant && host.endpoints.some((endpoint) => endpoint.findings.length > 0);
  const health = host.health === "ok" && hasHiddenProblem ? "warning" : host.health;
  const state = [`is-${health}`, isSelected && "selected", isSilent(host.data) && "silent"];
  return (
    <div className={classes("card", isDistant && "distant", ...state)} data-host={host.name}>
      <div className="card-header">
        <Stop item={host} marked={isSelected} className="card-title">
          <Server className="card-icon" />
          <span className="card-name">{host.name}</span>
          <span className="card-subtitle">
            <HealthDot health={host.health} />
            {host.health === "ok" ? (host.data.address ?? "Healthy") : healthLabel(host)}
          </span>
        </Stop>
        {isDetailed && <Sparkline series={host.id} />}
        {isDetailed && host.endpoints.length > 0 && (
          <button
            className="icon-button card-fold"
            data-stop
            tabIndex={-1}
            aria-expanded={!folded}
            aria-label={`Containers on ${host.name}`}
            title={folded ? "Unfold" : "Fold"}
            onClick={() => toggleFolded(host.id)}
          >
            {folded ? <ChevronRight /> : <ChevronDown />}
          </button>
        )}
      </div>
      {isDistant && <EndpointGrid card={card} marked={marked} />}
      {isDetailed && (
        <>
          {sections.map((section) => (
            <SegmentRows key={section.segment.network.id} section={section} folded={folded} marked={marked} />
          ))}
          {sections.length === 0 && <div className="segment-heading muted">No containers</div>}
          <Links host={host} links={links} />
        </>
      )}
    </div>
  );
}

function SegmentRows({ section, folded, marked }: { section: Section; folded: boolean; marked: Marked }) {
  const { segment, shown, more } = section;
  const { host, network, endpoints } = segment;
  const hasProblem =
    network.findings.some((finding) => finding.reported_by.includes(host.id)) ||
    (folded && endpoints.some((endpoint) => endpoint.findings.length > 0));
  return (
    <div className={classes("segment", networkColor(network), shown.length > 0 && "open")}>
      <div className="segment-heading">
        <span className="segment-name">{network.name}</span>
        {folded && <span className="segment-count">{count(endpoints.length)}</span>}
        {hasProblem && <TriangleAlert className="is-warning status-icon" role="img" aria-label="Has a problem" />}
        <span className="segment-carrier">
          {network.data.encrypted && <Lock />}
          {carrierLabel(segment)}
        </span>
        {folded && <Throughput series={seriesKey.segment(host.id, network.id)} />}
      </div>
      {shown.map((endpoint) => (
        <Stop key={endpoint.id} item={endpoint} marked={marked.includes(endpoint.id)} className="endpoint">
          <HealthDot health={endpoint.health} />
          <span className="endpoint-name">{endpoint.name}</span>
          <span className="endpoint-address">{endpoint.addresses[0]}</span>
          <Throughput series={endpoint.id} />
        </Stop>
      ))}
      {more > 0 && (
        <button className="endpoint more" data-stop tabIndex={-1} onClick={() => select(host)}>
          {plural(more, "more container")}
        </button>
      )}
    </div>
  );
}

function Links({ host, links }: { host: HostItem; links: Interface[] }) {
  const silent = isSilent(host.data);
  return (
    <div className="card-footer">
      {links.map((link) => (
        <div key={link.name} className="link-row">
          <EthernetPort />
          <span className="link-name">{link.name}</span>
          <span className={classes("link-detail", linkState(link).health !== "ok" && "is-warning status-text")}>
            {linkState(link).health === "ok" ? `MTU ${link.mtu}` : linkState(link).label}
          </span>
          <Throughput series={seriesKey.link(host.id, link.name)} />
        </div>
      ))}
      {links.length === 0 && (
        <div className="link-row">
          {silent && <Unplug />}
          {silent ? "Last known state" : plural(host.endpoints.length, "endpoint")}
        </div>
      )}
    </div>
  );
}

/** Draws each endpoint as a square, with one path per color so that thousands of them need few elements. */
function EndpointGrid({ card, marked }: { card: HostCard; marked: Marked }) {
  const endpoints = card.sections.flatMap((section) => section.segment.endpoints);
  const [width, height] = [SIZE.width - 40, card.height - 96];
  let columns = 10;
  while (Math.ceil(endpoints.length / columns) * (width / columns) > height) columns++;
  const pitch = width / columns;
  const colorOf = ({ id, health, network }: EndpointItem) =>
    marked.includes(id) ? "marked" : health === "ok" ? networkColor(network) : `is-${health}`;
  const paths = new Map<string, string>();
  endpoints.forEach((endpoint, index) => {
    const [x, y, side] = [(index % columns) * pitch + 2, Math.floor(index / columns) * pitch + 2, pitch * 0.6];
    paths.set(colorOf(endpoint), `${paths.get(colorOf(endpoint)) ?? ""}M${x} ${y}h${side}v${side}h${-side}z`);
  });
  return (
    <svg className="endpoint-grid" width={width} height={height} strokeWidth={pitch * 0.16} aria-hidden>
      {[...paths].map(([color, path]) => (
        <path key={color} className={color} d={path} />
      ))}
    </svg>
  );
}
